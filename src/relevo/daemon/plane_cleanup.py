"""Records the daemon's changes to the kernel, and removes the leftovers (``planes.leftovers``) that no worker removes.

at the start   those of the previous daemon, except for the objects that this daemon adopts
at the stop    those of the balancer process, if it was dead or had to be killed
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from relevo.daemon.balancer.ipc_messages import PlaneReleased
from relevo.daemon.component import Component, Daemon
from relevo.daemon.select_plane import run_in_child
from relevo.daemon.worker_component import ProcessStarted
from relevo.errors import PlaneError
from relevo.fsm.reporting import Incident, raise_or_clear
from relevo.host.files.disk_thread import STALLED, DiskThread
from relevo.host.files.state_file import StateName
from relevo.host.network import original_settings, sysctl
from relevo.model import Configuration
from relevo.model.problem_kinds import IncidentKind, Kind
from relevo.model.process import PlaneAtStop
from relevo.node.vrrp.effects import LocalAddresses
from relevo.node.vrrp.inputs import PlaneReady
from relevo.planes import leftovers, registry
from relevo.planes.leftover_records import IpvsRecord, VrrpRecord, read_ipvs_record, write_ipvs_record, write_vrrp_record
from relevo.severity import Severity

if TYPE_CHECKING:
    from relevo.planes.ebpf.loader.pins import PinDirectory

_HINT: Final = "it may still intercept clients: stop the daemon, and run relevo stop as root"


class PlaneCleanup(Component):
    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._runtime = daemon.options.runtime
        self._has_lost_records = False
        self._plane = ""  # the data plane that this daemon has used last
        self._is_released = False
        self._pins: PinDirectory | None = None
        self._placed: frozenset[tuple[int, str, int]] = frozenset()
        # Each failover changes this record, and the run directory is not always a tmpfs.
        self._vip_record: VrrpRecord | None = None
        self._vip_writer = DiskThread(lambda: self._write_vip_record, self._report_vip_error)
        self._vip_error: OSError | None = None

    async def open(self) -> None:
        """Restore the sysctls of a killed supervisor. The components set those again that they need."""
        record = original_settings.record_path(self._runtime, original_settings.SUPERVISOR)
        try:
            # A container may have a new run directory.
            self._has_lost_records = not record.exists() and self.daemon.state.exists(StateName.MARKER)
            original_settings.open_record(record)
            sysctl.restore_recorded()
        except OSError as error:
            self._report_record_error(error)

    async def remove_previous(self, configuration: Configuration) -> None:
        """Call this after the data plane has been selected and loaded, and before its worker starts."""
        selected = self.daemon.plane.name if configuration.virtual_servers else ""
        for plane in registry.KERNEL_PLANES:
            problem = ""
            try:
                if plane != selected:
                    await self._remove_other(plane, configuration)
                elif registry.is_kernel_table(plane):
                    await self._remove_unconfigured(_record_of(configuration))
            except (PlaneError, OSError) as error:
                problem = f"cannot remove the previous {plane} data plane ({error}); {_HINT}"
            self.report(raise_or_clear(Kind.NOT_IN_EFFECT, f"removal of data plane {plane}", problem))
        self._has_lost_records = False

    async def _remove_other(self, plane: str, configuration: Configuration) -> None:
        if self._has_lost_records and registry.is_kernel_table(plane):
            configured = _record_of(configuration)  # on ipvs, this daemon would take these over too
            if leftovers.has_ipvs_services(configured):
                write_ipvs_record(self._runtime, configured)
        if leftovers.exist(self._runtime, plane):
            await _run(partial(leftovers.remove, self._runtime, plane))
            self.daemon.log(f"Removed the {plane} data plane of the previous daemon", Severity.NOTICE)

    async def _remove_unconfigured(self, configured: IpvsRecord) -> None:
        if read_ipvs_record(self._runtime) - configured:
            await _run(partial(leftovers.remove_from_ipvs, self._runtime, configured))
            self.daemon.log("Removed the previous daemon's IPVS entries that are no longer configured", Severity.NOTICE)

    def configure(self, configuration: Configuration) -> None:
        """Record the objects before the balancer receives them. Earlier ones stay recorded: it may not remove them."""
        self._record_vips(configuration)
        if not configuration.virtual_servers:
            return
        self._plane = self.daemon.plane.name
        if registry.needs_loading(self._plane) and self._pins is None:
            from relevo.planes.ebpf.loader.pins import PinDirectory

            self._pins = PinDirectory(registry.pin_directory(self._runtime))
            self._pins.follow()
        if registry.is_kernel_table(self._plane):
            try:
                write_ipvs_record(self._runtime, read_ipvs_record(self._runtime) | _record_of(configuration))
            except OSError as error:
                self._report_record_error(error)

    def start(self) -> None:
        self._vip_writer.start()

    def receive(self, event: object) -> None:
        match event:
            case ProcessStarted(name="balancer"):
                self._is_released = False
            case PlaneReady() if self._pins is not None:
                self._pins.follow()
            case LocalAddresses(placed=placed):
                self._placed = placed
                self._record_vips(self.daemon.configuration)
            case PlaneReleased():
                self._is_released = True
                if self.daemon.stopping or not self.daemon.configuration.virtual_servers:
                    self._forget_removed_services()

    async def shutdown(self) -> None:
        original_settings.close_record()
        self._record_vips(self.daemon.configuration, has_stopped=True)
        await self._vip_writer.wait()
        if self._pins is not None:
            self._pins.release()
        if self._is_released or self.daemon.at_stop is PlaneAtStop.KEEP or self._plane not in registry.KERNEL_PLANES:
            return
        keep = self.daemon.at_stop is PlaneAtStop.KEEP_CONNECTIONS
        try:
            await _run(partial(leftovers.remove, self._runtime, self._plane, keep_connections=keep))
        except (PlaneError, OSError) as error:
            self.report(Incident(f"cannot remove the {self._plane} data plane: {error}", kind=IncidentKind.AT_STOP))

    def _record_vips(self, configuration: Configuration, *, has_stopped: bool = False) -> None:
        """After a stop, the record stays only if VIPs have stayed, as with ``--dont-release-vrrp``."""
        record = VrrpRecord.of(configuration, self._placed)
        is_needed = record.addresses if has_stopped else configuration.vrrp_instances
        self._vip_record = record if is_needed else None
        self._vip_writer.request()

    def _write_vip_record(self) -> None:
        self._vip_error = None
        try:
            write_vrrp_record(self._runtime, self._vip_record)
        except OSError as error:
            self._vip_error = error

    def _report_vip_error(self) -> None:
        if error := STALLED if self._vip_writer.is_stalled else self._vip_error:
            self._report_record_error(error)

    def _forget_removed_services(self) -> None:
        """Delete the record, because another program may create the same services next."""
        try:
            if registry.is_kernel_table(self._plane) and not leftovers.has_ipvs_services(read_ipvs_record(self._runtime)):
                write_ipvs_record(self._runtime, IpvsRecord())
        except (PlaneError, OSError) as error:
            self._report_record_error(error)

    def _report_record_error(self, error: Exception | str) -> None:
        text = f"cannot record the changes to the kernel in {self._runtime}, so they may remain after a crash: {error}"
        self.report(Incident(text, kind=IncidentKind.NOT_WRITTEN))


def _record_of(configuration: Configuration) -> IpvsRecord:
    return IpvsRecord.of(registry.adapt("ipvs", configuration))


async def _run(removal: Callable[[], None]) -> None:
    """Use a child process, so that the removal has a time limit and leaves no threads or modules in the supervisor."""
    if error := await run_in_child(removal, "removing"):
        raise PlaneError(error)
