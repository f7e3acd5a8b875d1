"""The connection sync of the IPVS data plane: keeps the kernel's daemons and sysctls in step with the ``Handover``."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from relevo.errors import PlaneError
from relevo.model.extensions import Extension
from relevo.model.plane_state import SyncRole, SyncState
from relevo.model.service_table import ServiceState, SyncTask
from relevo.planes.interface import PlaneEvent
from relevo.planes.ipvs import listing
from relevo.planes.ipvs.handover import sync_daemons
from relevo.planes.ipvs.handover.coordinator import Handover
from relevo.planes.ipvs.handover.reset_filter import ResetFilter
from relevo.planes.ipvs.kernel import KernelIpvs, WithKernel
from relevo.planes.ipvs.optional_part import Context, OptionalPart
from relevo.planes.ipvs.sysctls import IpvsSysctls, Purpose


class KernelSync(OptionalPart):
    """Without ``Extension.HANDOVER``, only the kernel's daemons run, in the roles that keepalived gives them."""

    subject = "connection sync"

    def __init__(
        self, with_kernel: WithKernel, sysctls: IpvsSysctls, context: Context, report: Callable[[PlaneEvent], None]
    ) -> None:
        self.task: SyncTask | None = None
        self.reset_filter = ResetFilter(context, report)
        self.handover = Handover(self.reset_filter, report, self._update_kernel)
        self._with_kernel = with_kernel
        self._sysctls = sysctls
        self._context = context
        self._problem = ""

    @property
    def _hands_over(self) -> bool:
        return self.task is not None and Extension.HANDOVER in self._context.extensions

    async def configure(self, task: SyncTask | None) -> str:
        """Return the error, or an empty string. Until a task has been set, running daemons are left alone."""
        if task is not None or self.task is not None:
            self.task = task
            self.handover.configure(task if self._hands_over else None)  # first, because stopping a daemon takes time
            await self._update_kernel()
        return self._problem

    async def _update_kernel(self) -> None:
        """A failure is only returned by ``configure``, because the round that has called it must still change the table."""
        try:
            self._problem = await self._with_kernel(self._reconcile_daemons)
        except PlaneError as error:
            self._problem = str(error)

    def _reconcile_daemons(self, kernel: KernelIpvs) -> str:
        self._sysctls.require(Purpose.SYNC, is_required=self._hands_over)
        self._sysctls.require(Purpose.SLOW_TRANSFER, is_required=self.handover.sender.is_slow)
        extra_roles = []
        if self._hands_over and self.handover.needs_backup_daemon:
            extra_roles.append(SyncRole.BACKUP)
        if self._hands_over and self.handover.needs_master_daemon:
            extra_roles.append(SyncRole.MASTER)
        return sync_daemons.reconcile_daemons(kernel, self.task, extra_roles)

    def describe(self, table: list[ServiceState]) -> list[ServiceState]:
        """Remember the services, because the listing of the connections lacks their marks and methods."""
        if self._hands_over:
            own = self.reset_filter.services = self._context.own(table)
            foreign = {state.service.key for state in table} - self._context.configured
            self.handover.sender.services = self.handover.sender.services._replace(own=own, foreign=foreign)
        return table

    def follow(self, kernel: KernelIpvs, table: Sequence[ServiceState]) -> None:
        if self._hands_over:
            self.handover.sender.services = self.handover.sender.services._replace(tcp_timeout_s=kernel.timeouts().tcp_s)

    async def state(self, *, counted: bool) -> SyncState | None:
        state = await self._with_kernel(lambda kernel: sync_daemons.state(kernel, self.task, self._problem))
        if state is None or not counted:
            return state
        origins = await listing.count_origins()
        return replace(state, local=origins["LOCAL"], received=origins["SYNC"])

    async def close(self) -> None:
        """Stop the handover. The kernel's daemons keep running."""
        self.handover.configure(None)
        await self.reset_filter.close()
        self._sysctls.require(Purpose.SLOW_TRANSFER, is_required=False)
