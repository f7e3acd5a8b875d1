"""The table of the data plane: what it must have, what it was refused, and how it synchronises connections.

The plane belongs to others as well. Services that this daemon has never declared stay, whoever has made them: an administrator by
``relevo ipvsadm``, or another program in the kernel's table.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from copy import copy
from typing import ClassVar, Final

from relevo.machines.events import Log
from relevo.machines.said import Symptom, hold_if
from relevo.model import Configuration, PlaneTimeouts, ServiceKey, Sysctl
from relevo.model.problems import Kind
from relevo.model.sysctls import DRAINS
from relevo.model.table import Desired, Operation, ServiceState, SyncRole, SyncTask
from relevo.node.balancer.effects import Effect, MatchTable
from relevo.node.balancer.inputs import Input, Masters, PlaneFailed, TableMatched
from relevo.node.balancer.manual import ManualChanges
from relevo.node.balancer.services import Services
from relevo.node.balancer.shields import ShieldWatch
from relevo.node.balancer.table import reconcile
from relevo.node.director.observation import PlaneReady

MAX_NAMED: Final = 3
"""Refusals of the plane that a condition names."""


class PlaneTable:
    """Compares the table with what the pools of ``services`` want of it."""

    INPUTS: ClassVar[tuple[type, ...]] = (Masters, TableMatched, PlaneFailed)

    def __init__(self, services: Services) -> None:
        self.masters: frozenset[str] = frozenset()
        """The VRRP instances that are master here: they decide the roles in connection synchronisation."""
        self.manual = ManualChanges()
        self.error = ""
        """Why the plane does not answer."""
        self.ready = False
        """Whether it has had the desired table once."""
        self._services = services
        self._ours: set[ServiceKey] | None = None  # of a shared table: what this daemon has ever declared; ``None`` at first
        self._problems: set[str] = set()
        self._refused = ""
        self._shields = ShieldWatch()
        self._timeouts: PlaneTimeouts | None = None  # those that the plane has
        self._sysctls: tuple[Sysctl, ...] = ()

    def copy(self, services: Services) -> PlaneTable:
        """Return a copy for a copy of the services, which can be configured without any effect on this one."""
        twin = copy(self)
        twin._services = services
        twin._ours = None if self._ours is None else set(self._ours)
        return twin

    # -- inputs ------------------------------------------------------------------------------------------------

    def receive(self, observed: Input, now: float) -> list[Effect]:
        """Process what has become of the table, and who is master."""
        match observed:
            case Masters(instances=instances):
                changed, self.masters = instances != self.masters, instances
                return [MatchTable()] if changed else []
            case PlaneFailed(reason=reason):
                new, self.error = reason != self.error, reason
                return [Symptom(reason, kind=Kind.PLANE_FAILED)] if new else []
            case TableMatched():
                return [*self._note_match(observed), *self._shields.follow(observed.observed, now)]
        raise AssertionError(observed)

    def _note_match(self, matched: TableMatched) -> list[Effect]:
        """Record a reconciliation. It is repeated every few seconds, and what goes wrong is logged once."""
        for operation in matched.operations:
            self.manual.forget(operation)
        effects: list[Effect] = [Log("the data plane answers again")] if self.error else []
        self.error = ""
        refused = [f"it refused {type(operation).__name__}: {reason}" for operation, reason in matched.refused]
        why = "; ".join(sorted(set(refused))[:MAX_NAMED])
        if why != self._refused:
            self._refused = why
            effects.append(hold_if(Kind.PLANE_LIMITED, "data plane", why, ask="relevo status --listing"))
        symptoms = {state.listening: Kind.SERVICE_DOWN for state in matched.observed if state.cannot_listen}
        if matched.problem:
            symptoms[f"connection synchronisation: {matched.problem}"] = Kind.SYNC_FAILS
        effects += [Symptom(text, kind=kind) for text, kind in sorted(symptoms.items()) if text not in self._problems]
        self._problems = set(symptoms)
        if not self.ready and not self._services.first_round.awaited:
            self.ready = True
            effects.append(PlaneReady())  # from now on this node may take virtual addresses
        return effects

    def deadline(self) -> float | None:
        """Nothing here happens by time: the worker looks at the table every few seconds."""
        return None

    def expire(self, now: float) -> list[Effect]:
        """Do nothing."""
        return []

    # -- the table ---------------------------------------------------------------------------------------------

    def desired(self) -> list[Desired]:
        """Return the desired table of the plane."""
        return [item for pool in self._services.pools.values() for item in pool.desired()]

    def operations(self, observed: Sequence[ServiceState], *, shared: bool) -> list[Operation]:
        """Return the operations from the observed to the desired table; other programs' services in a ``shared`` table stay.

        A service that waits for its checks stays as a former run left it.
        """
        desired = self.desired()
        ours = self.ours(observed, desired, shared=shared)
        if awaited := self._services.first_round.awaited:  # in neither table, so that nothing is done about them
            waiting = {key for name in awaited for key in self._services.pools[name].service.keys}
            desired = [item for item in desired if item.service.key not in waiting]
            ours = [state for state in ours if state.service.key not in waiting]
        return reconcile(desired, ours)

    def ours(self, observed: Iterable[ServiceState], desired: Sequence[Desired], *, shared: bool) -> list[ServiceState]:
        """Return the observed services that the present or a former configuration declares.

        With ``lvs_flush`` the first call returns all services, because keepalived clears the table at its start.
        """
        declared = {item.service.key for item in desired}
        if not shared:  # the plane is this daemon's alone: whatever is in it is ours, but for what was added by hand
            return [s for s in observed if s.service.key in declared or s.service.key not in self.manual.services]
        observed = list(observed)
        if self._ours is None:
            flushes = self._services.configuration.global_defs.lvs_flush
            self._ours = {state.service.key for state in observed} if flushes else set()
        self._ours |= declared
        return [state for state in observed if state.service.key in self._ours]

    def recall(self, removed: frozenset[ServiceKey]) -> None:
        """Take over from a balancer that died: a reload has removed these services since, and they are still in the table."""
        self._ours = set(removed)

    def removals(self, observed: Sequence[ServiceState], *, shared: bool) -> list[Operation]:
        """Return the operations that remove our services at a stop, or all services with ``lvs_flush_on_stop``."""
        everything = self._services.configuration.global_defs.lvs_flush_on_stop
        return reconcile([], observed if everything else self.ours(observed, (), shared=shared))

    # -- settings ----------------------------------------------------------------------------------------------

    def begin(self, configuration: Configuration) -> bool:
        """Note the time-outs of the first configuration, with which the plane was made; return whether this is the first."""
        first = self._timeouts is None
        if first:
            self._timeouts = configuration.global_defs.lvs_timeouts
        return first

    def wanted_timeouts(self, usual: PlaneTimeouts) -> PlaneTimeouts | None:
        """Return the time-outs to set, ``None`` if nothing changed since the last call or the plane's creation.

        ``usual`` are those that the plane has by itself.
        """
        declared, former = self._services.configuration.global_defs.lvs_timeouts, self._timeouts
        if former is None or declared == former:
            return None
        self._timeouts = declared
        return declared.in_place_of(former, usual)

    def wanted_sysctls(self) -> tuple[Sysctl, ...] | None:
        """Return the settings of IPVS, ``None`` if nothing changed since the last call."""
        declared = self._services.configuration.global_defs.lvs_sysctls
        if DRAINS.name not in {sysctl.name for sysctl in declared}:
            declared = (*declared, DRAINS)
        if declared == self._sysctls:
            return None
        self._sysctls = declared
        return declared

    def sync_task(self) -> SyncTask | None:
        """Return the roles and settings of synchronisation: master where the instance is master, else backup.

        Without an instance the node has both roles.
        """
        configuration = self._services.configuration
        daemon = configuration.global_defs.lvs_sync_daemon
        if daemon is None:
            return None
        numbers = {instance.name: instance.virtual_router_id for instance in configuration.vrrp_instances}
        roles = frozenset(SyncRole)
        if daemon.instance:
            roles = frozenset((SyncRole.MASTER if daemon.instance in self.masters else SyncRole.BACKUP,))
        settings = {sysctl.name: sysctl.values[0] for sysctl in configuration.global_defs.lvs_sysctls}
        usual_id = numbers.get(daemon.instance, 0)  # as in keepalived: both ends must have the same one
        return SyncTask(
            ports=settings.get("sync_ports", 1),
            roles=roles,
            interface=daemon.interface,
            sync_id=usual_id if daemon.sync_id is None else daemon.sync_id,
            max_length=daemon.max_length,
            group=daemon.group,
            port=daemon.port,
            ttl=daemon.ttl,
            peers=daemon.peers,
            key_file=daemon.key_file,
        )
