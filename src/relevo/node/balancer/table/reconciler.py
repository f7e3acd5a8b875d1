"""The reconciler: it receives the data plane's table, and returns the operations, the ended servers and the reports.

The worker runs a round after every change of a pool, and every few seconds::

    current = begin_round(observed table)                 compare, leave external changes alone, and divide into batches
    next_batch → data plane → record_batch                for each batch, unless a newer change interrupts the round
    end_batches(current)                                  is the reconciliation complete?
    finish_round(current, table now) → TableReconciled    the input for the rest of the balancer

Sending one operation for each event would be simpler, but the table would then stay wrong after a rejected operation, a crash or
an external change. A round derives the operations from the table, so the next one completes whatever this one has left undone.

Invariants:

1. A service that this daemon has never declared is not changed, unless ``lvs_flush`` is set or the table is Relevo's own.
2. A service that waits for its first checks is not changed, and none of its servers ends.
3. A rejected operation affects only its service. It is repeated by the next reconciliation, not by the next round of this one.
4. Only the node that has the VIP ends a service's connections. Those on a backup are copies, which the master may be forwarding.
   The exception is the backup's own clients, which IPVS balances there.
5. A server that returns in a later batch stays retained until then.
6. A ``single_writer`` service never has two servers, and this node releases its writer to the peers only after the last batch.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from copy import copy
from typing import ClassVar, NamedTuple

import msgspec

from relevo.fsm.events import Log
from relevo.fsm.reporting import Incident
from relevo.model import ServiceKey
from relevo.model.ended_connections import EndedServers
from relevo.model.path_check import is_active
from relevo.model.port_ranges import KeyIndex
from relevo.model.problem_kinds import IncidentKind
from relevo.model.reload import format_step
from relevo.model.service_table import DeleteServer, Desired, Operation, RetainedServers, ServerKey, ServiceState
from relevo.model.single_writer import WriterClaim
from relevo.model.sysctls import EXPIRE_NODEST_CONN
from relevo.node.balancer.connections.reset_policy import ServerEndings
from relevo.node.balancer.effects import Effect, ReconcileTable
from relevo.node.balancer.inputs import Input, PlaneFailed, RestoredState, TableReconciled
from relevo.node.balancer.service_pools import Services
from relevo.node.balancer.table.describe_operations import table_steps
from relevo.node.balancer.table.external_changes import DeletedServices, DriftDetector, ExternalChanges
from relevo.node.balancer.table.ipvsadm_changes import ManualChanges
from relevo.node.balancer.table.operations import OperationBatches, key_of, reconcile
from relevo.node.balancer.table.plane_table import MAX_NAMED, causes_by_service, listen_errors
from relevo.node.vrrp.effects import InstanceHandover, LocalAddresses


class ObservedTable(NamedTuple):
    """The data plane's table. ``shared`` and ``sysctls`` are from its ``Capabilities``."""

    services: Sequence[ServiceState]
    shared: bool
    sysctls: frozenset[str] = frozenset()
    oversized: Mapping[ServiceKey, str] = {}
    """The services that do not fit into the data plane, with the reasons."""
    is_resizing: bool = False


class Batch(NamedTuple):
    """The arguments of ``Plane.apply``."""

    operations: Sequence[Operation]
    retained: RetainedServers
    ended: EndedServers


class Round(msgspec.Struct, kw_only=True):
    """The decisions for one observed table, and their progress. Only the reconciler changes the fields."""

    table: ObservedTable
    differences: list[Operation]
    operations: list[Operation]
    """The ``differences`` without those that leave external changes in place."""
    reports: list[Effect]
    retained: RetainedServers
    ending: dict[ServerKey, str]
    """See ``ServerEndings.ending_with``."""
    batches: deque[list[Operation]]
    """The batches that have not been passed to the data plane."""
    claims: tuple[WriterClaim, ...] | None
    """The writers to publish at the end; ``None`` if the round was interrupted."""
    applied: list[Operation] = []
    has_changed: bool = False
    # ``end_batches`` sets the others.
    local_clients: EndedServers = {}
    """The servers whose connections with this backup's own clients end."""
    rejected: list[tuple[Operation, str]] = []
    is_complete: bool = False


class Reconciler:
    """The balancer component that reconciles the data plane's table with the pools of ``services``."""

    INPUTS: ClassVar[tuple[type, ...]] = (RestoredState, LocalAddresses, InstanceHandover, PlaneFailed)

    def __init__(self, services: Services) -> None:
        self.manual = ManualChanges()
        self.failing: Mapping[ServiceKey, str] = {}
        """The services that the last complete reconciliation could not apply, with the causes."""
        self._services = services
        self._is_replacement = False
        self._owned: set[ServiceKey] | None = None  # for a shared table: all services ever declared; initially ``None``
        self._deleted = DeletedServices()
        self._external = ExternalChanges()
        self._drift = DriftDetector()
        self._batches = OperationBatches()
        self._retained: RetainedServers | None = None  # as last applied; ``None`` at first: a proxy may have a previous worker's
        self._endings = ServerEndings()
        self._backup_endings = ServerEndings()  # of the services whose VIP is on another node

    def copy(self, services: Services) -> Reconciler:
        """Return a reconciler for ``relevo plan``, which owns the same services as this one."""
        clone = Reconciler(services)
        clone.manual.services = set(self.manual.services)
        clone._owned = copy(self._owned)
        return clone

    def adopt(self, removed: frozenset[ServiceKey]) -> None:
        """After a crash of the balancer: adopt the services that a reload has removed, but that may still be in the table."""
        self._owned = set(removed)

    def start(self) -> None:
        """Call this when the services have their first configuration."""
        self._deleted.start(self._services.configuration, is_replacement=self._is_replacement)

    def receive(self, observed: Input, now: float) -> list[Effect]:
        match observed:
            case RestoredState():
                self._is_replacement = True
            case LocalAddresses(addresses=addresses):
                self._deleted.set_local(addresses, now)
            case InstanceHandover():
                self._deleted.record_handover(observed)
            case PlaneFailed():
                self._drift.record(())  # some operations may have been applied, so the table's state is unknown
                self._batches = OperationBatches()
        return []

    def deadline(self) -> float | None:
        return self._deleted.deadline()

    def expire(self, now: float) -> list[Effect]:
        return [ReconcileTable()] if self._deleted.expire(now) else []

    # -- a round -----------------------------------------------------------------------------------------------

    def begin_round(self, table: ObservedTable) -> Round:
        observed = table.services
        differences = self.differences(observed, shared=table.shared)
        operations, reports = self._handle_external_changes(differences, table)
        batches = self._batches.divide(operations, observed, self._services.pools.values(), table.oversized)
        retained = self.retained(table.sysctls)
        self._update_endings(self._endings, observed, retained, has_vip=True)
        ending = self._endings.ending_with(operation for batch in batches for operation in batch)
        if not batches and (ending or retained != self._retained):
            batches = [[]]
        return Round(
            table=table,
            differences=differences,
            operations=operations,
            reports=reports,
            retained=retained,
            ending=ending,
            batches=deque(batches),
            claims=self._services.claims(),
        )

    def next_batch(self, current: Round) -> Batch:
        operations = current.batches.popleft()
        retained = current.retained
        if current.batches and self._retained:  # invariant 5
            retained |= self._retained
        return Batch(operations, retained, self._endings.take(operations, retained))

    def record_batch(self, current: Round, batch: Batch, rejected: Iterable[tuple[Operation, str]]) -> None:
        """Record that the data plane has applied a batch, except for the ``rejected`` operations."""
        self._batches.record(rejected)
        self._retained = batch.retained
        current.applied += batch.operations
        current.has_changed = True

    def end_batches(self, current: Round) -> None:
        """The round is incomplete if batches are left, or if rejected operations may succeed after the running resize."""
        table = current.table
        if table.shared:
            retained = self._retained or frozenset()
            self._update_endings(self._backup_endings, table.services, retained, has_vip=False)
            current.local_clients = self._backup_endings.take(current.applied, retained)
        current.rejected = self._batches.rejections(current.operations, table.oversized)
        if table.is_resizing:
            self._batches.retry_refused()
        if current.batches:
            current.claims = None
            return
        current.is_complete = not (table.is_resizing and current.rejected)

    def finish_round(self, current: Round, observed: Sequence[ServiceState]) -> TableReconciled:
        """``observed`` is the table after the round if that is complete and has changed it, and otherwise the one before."""
        for operation in current.applied:
            self.manual.forget(operation)
        if current.table.shared:
            self._deleted.record_table(observed)
        failures = (*current.rejected, *self._deleted.outages())
        if not current.is_complete:
            self._drift.record(())
            pending = frozenset(map(key_of, current.operations))
            return TableReconciled(tuple(observed), tuple(current.applied), failures, pending=pending)
        self._drift.record(observed)
        self._external.record_unapplied(operation for operation, _ in current.rejected)
        self._batches = OperationBatches()
        oversized = {} if current.table.is_resizing else current.table.oversized
        self.failing = {**listen_errors(observed), **causes_by_service(current.rejected), **oversized}
        return TableReconciled(tuple(observed), tuple(current.applied), failures)

    def _handle_external_changes(self, operations: list[Operation], table: ObservedTable) -> tuple[list[Operation], list[Effect]]:
        """Return the operations to apply, and the reports about the changes of other programs."""
        observed = table.services
        reports: list[Effect] = []
        restoring = operations
        if table.shared:
            operations, lines = self._deleted.select(operations, self._services.configuration)
            reports += lines
            enforced = self.single_writer_keys()  # another program must not add a second server
            unchangeable = enforced | self._deleted.withheld
            changeable = (item for item in self._desired_now() if item.service.key not in unchangeable)
            operations, omitted = self._external.select(operations, changeable)
            if omitted:
                steps = _summarise(omitted, observed)
                reports.append(Log(f"Keeping a table that was changed externally; the configured state would need: {steps}"))
            # The remaining operations on an existing service are due to this balancer's own changes.
            present = {state.service.key for state in observed} - enforced
            restoring = [operation for operation in operations if key_of(operation) not in present]
        if steps := _summarise(self._drift.corrections(restoring, observed), observed):
            text = f"the data plane's table was changed externally, restoring the configured state: {steps}"
            reports.append(Incident(text, kind=IncidentKind.RESTORED))
        return operations, reports

    def _update_endings(
        self, endings: ServerEndings, observed: Sequence[ServiceState], retained: RetainedServers, *, has_vip: bool
    ) -> None:
        local, floating = self._services.local_vips, self._services.configuration.virtual_addresses()
        endings.update(self._services.started_pools(), observed, retained, lambda key: is_active(key, local, floating) is has_vip)

    # -- the desired table, and its differences from the observed one --------------------------------------------

    def desired(self) -> list[Desired]:
        return [item for pool in self._services.pools.values() for item in pool.desired()]

    def _desired_now(self) -> list[Desired]:
        """Return the desired entries, except those of services that wait for their first checks."""
        awaited = self._services.initial_checks.pending
        return [item for name, pool in self._services.pools.items() if name not in awaited for item in pool.desired()]

    def differences(self, observed: Sequence[ServiceState], *, shared: bool) -> list[Operation]:
        """Return the operations that turn the observed table into the desired one. ``shared``: other programs use it too."""
        desired = self.desired()
        owned = self._own(observed, desired, shared=shared)
        # A service that waits for its first checks keeps its state from the previous run: exclude it from the comparison.
        if awaited := self._services.initial_checks.pending:
            waiting = {key for name in awaited for key in self._services.pools[name].service.keys}
            desired = self._desired_now()
            declared, index = {item.service.key for item in desired}, KeyIndex(waiting)
            # That includes the services that it will replace, if its port range has changed.
            waiting |= {key for state in owned if (key := state.service.key) not in declared and index.overlapping(key)}
            owned = [state for state in owned if state.service.key not in waiting]
        operations = reconcile(desired, owned)
        if keys := self.single_writer_keys():  # a former writer leaves all members of a group before the new one enters any
            operations.sort(key=lambda operation: not (isinstance(operation, DeleteServer) and operation.key in keys))
        return operations

    def single_writer_keys(self) -> set[ServiceKey]:
        return {key for selection in self._services.writers.values() for key in selection.pool.service.keys}

    def retained(self, sysctls: frozenset[str]) -> RetainedServers:
        """Return the retained servers. ``sysctls`` are those that the data plane supports."""
        if EXPIRE_NODEST_CONN.name in sysctls and EXPIRE_NODEST_CONN in self._services.configuration.global_defs.lvs_sysctls:
            return frozenset()
        return self._services.retention.retained(self._services.pools, self._services.checks.runners)

    def _own(self, observed: Sequence[ServiceState], desired: Sequence[Desired], *, shared: bool) -> list[ServiceState]:
        """Return the observed services that this daemon may change or remove.

        With ``lvs_flush``, all services of the first call are owned, because keepalived clears the table at its start.
        """
        declared = {item.service.key for item in desired}
        if not shared:  # all services are owned, except the manually added ones
            self.manual.services -= declared  # from now on they are removed with their configuration blocks
            return [state for state in observed if state.service.key not in self.manual.services]
        if self._owned is None:
            flushes = self._services.configuration.global_defs.lvs_flush
            self._owned = {state.service.key for state in observed} if flushes else set()
        self._owned |= declared
        return [state for state in observed if state.service.key in self._owned]

    def unmanaged(self, keys: Iterable[ServiceKey], *, shared: bool) -> list[ServiceKey]:
        """Return the observed services that this daemon does not manage."""
        if shared:
            return [] if self._owned is None else [key for key in keys if key not in self._owned]
        return [key for key in keys if key in self.manual.services and self._services.pool_of(key) is None]

    def removals(self, observed: Sequence[ServiceState]) -> list[Operation]:
        """Return the deletions of this daemon's services from a shared table at exit; with ``lvs_flush_on_stop``, all."""
        everything = self._services.configuration.global_defs.lvs_flush_on_stop
        return reconcile([], observed if everything else self._own(observed, (), shared=True))


def _summarise(operations: Sequence[Operation], observed: Sequence[ServiceState]) -> str:
    steps = list(table_steps(operations, observed))
    more = [f"and {len(steps) - MAX_NAMED} more"] if len(steps) > MAX_NAMED else []
    return "; ".join([*map(format_step, steps[:MAX_NAMED]), *more])
