"""Tracks the data plane's errors, and decides its settings: timeouts, sysctls and the role in connection sync."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import ClassVar, Final

from relevo.fsm.events import Log
from relevo.fsm.reporting import ProblemLog, raise_or_clear
from relevo.model import Configuration, PlaneTimeouts, ServiceKey, Sysctl, VrrpInstance
from relevo.model.extensions import Extension, allowed_extensions
from relevo.model.plane_state import SyncRole
from relevo.model.problem_kinds import Kind
from relevo.model.service_table import Operation, ServiceState, SyncTask
from relevo.model.sysctls import EXPIRE_QUIESCENT
from relevo.node.balancer.effects import Effect, ReconcileTable
from relevo.node.balancer.flood_reports import FloodProtectionMonitor
from relevo.node.balancer.inputs import Input, MasterInstances, PlaneFailed, TableReconciled
from relevo.node.balancer.service_pools import Services
from relevo.node.balancer.table.operations import key_of
from relevo.node.component import Component
from relevo.node.vrrp.inputs import PlaneReady

MAX_NAMED: Final = 3
"""Maximum number of services that a problem lists for each cause."""


class PlaneTable(Component[Effect]):
    """The balancer component that processes the result of each reconciliation."""

    INPUTS: ClassVar[tuple[type, ...]] = (MasterInstances, TableReconciled, PlaneFailed)

    def __init__(self, services: Services) -> None:
        self.masters: frozenset[str] = frozenset()
        """The VRRP instances that are master on this node. They determine the roles in connection sync."""
        self.error = ""
        """Why the data plane does not respond; empty if it does."""
        self.ready = False
        """Whether the desired table has been applied to the data plane at least once."""
        self.rejected: dict[ServiceKey, str] = {}
        """The services of which the data plane has rejected an operation, each with the cause."""
        self._services = services
        self._problems: set[str] = set()  # already logged
        self._refused = ""  # already reported
        self._flood_monitor = FloodProtectionMonitor()
        self._timeouts: PlaneTimeouts | None = None  # as last set in the data plane
        self._sysctls: tuple[Sysctl, ...] = ()  # likewise
        self._allowed: tuple[Configuration, frozenset[Extension]] | None = None  # a cache: it inspects every server

    # -- inputs ------------------------------------------------------------------------------------------------

    def receive(self, observed: Input, now: float) -> list[Effect]:
        match observed:
            case MasterInstances(instances=instances):
                if instances == self.masters:
                    return []
                self.masters = instances
                return [ReconcileTable()]
            case PlaneFailed(reason=reason):
                if reason == self.error:
                    return []
                self.error = reason
                return [ProblemLog(reason, kind=Kind.PLANE_FAILED)]
            case TableReconciled():
                return [*self._record_reconciliation(observed), *self._flood_monitor.update(observed.observed, now)]
        raise AssertionError(observed)

    def _record_reconciliation(self, reconciled: TableReconciled) -> list[Effect]:
        """Process a finished reconciliation. Each problem is reported only when it is new."""
        effects: list[Effect] = [Log("The data plane is responding again")] if self.error else []
        self.error = ""
        if reconciled.pending:
            return effects
        self.rejected = causes_by_service(reconciled.refused)
        refusals = "; ".join(describe_rejections(self.rejected)[:MAX_NAMED])
        if refusals != self._refused:
            self._refused = refusals
            command = "relevo status --listing"
            effects.append(raise_or_clear(Kind.PLANE_LIMITED, "data plane", refusals, suggested_command=command))
        problems = dict.fromkeys(describe_rejections(listen_errors(reconciled.observed)), Kind.SERVICE_DOWN)
        if reconciled.problem:
            problems[f"connection sync failed: {reconciled.problem}"] = Kind.SYNC_FAILS
        effects += [ProblemLog(text, kind=kind) for text, kind in sorted(problems.items()) if text not in self._problems]
        self._problems = set(problems)
        if not self.ready and not any(map(self._services.is_starting, self._services.pools)):
            self.ready = True
            effects.append(PlaneReady())  # from now on this node may take over VIPs
        return effects

    def error_of(self, key: ServiceKey, state: ServiceState | None) -> str:
        """Return why a service, whose ``state`` in the data plane is given, cannot serve any client; empty if it can."""
        if state is not None and state.servers:
            return state.listen_error
        return self.rejected.get(key, "")

    def needs_interface(self, name: str) -> bool:
        """Whether an interface carries the VIPs of an instance with virtual servers."""
        return any(name in interfaces_of(each, adverts=False) for each in self._services.configuration.instances_with_services())

    # -- settings ----------------------------------------------------------------------------------------------

    def begin(self, configuration: Configuration) -> bool:
        """Return whether this is the first configuration; if so, record its timeouts, with which the data plane was created."""
        first = self._timeouts is None
        if first:
            self._timeouts = configuration.global_defs.lvs_timeouts
        return first

    def pending_timeouts(self, defaults: PlaneTimeouts) -> PlaneTimeouts | None:
        """Return the timeouts to set now; ``None`` if they are already set. ``defaults`` are the data plane's defaults."""
        declared, previous = self._services.configuration.global_defs.lvs_timeouts, self._timeouts
        if previous is None or declared == previous:
            return None
        self._timeouts = declared
        return declared.replacing(previous, defaults)

    def ipvs_extensions(self) -> frozenset[Extension]:
        """Return the extensions that the configuration allows on ``ipvs``, and the one that ``relevo server`` can request."""
        configuration = self._services.configuration
        if self._allowed is None or self._allowed[0] is not configuration:
            self._allowed = configuration, frozenset(allowed_extensions(configuration, "ipvs"))
        _, allowed = self._allowed
        persistent = (pool for pool in self._services.pools.values() if pool.service.persistence_timeout_s)
        if any(health.is_drained_by_command for pool in persistent for health in pool.servers.values()):
            return allowed | {Extension.PERSISTENT_DRAIN}
        return allowed

    def pending_sysctls(self, *, shared: bool) -> tuple[Sysctl, ...] | None:
        """Return the IPVS sysctls to set now; ``None`` if they are unchanged since the last call.

        In a table of Relevo's own, persistent clients leave a server with weight 0 by default. The sysctl of a ``shared`` table
        would also move the clients of other programs.
        """
        declared = self._services.configuration.global_defs.lvs_sysctls
        if not shared and all(sysctl.name != EXPIRE_QUIESCENT.name for sysctl in declared):
            declared = (*declared, EXPIRE_QUIESCENT)
        if declared == self._sysctls:
            return None
        self._sysctls = declared
        return declared

    def sync_task(self) -> SyncTask | None:
        """Return the settings of connection synchronisation; ``None`` if there is no ``lvs_sync_daemon``.

        The role follows the state of the VRRP instance that it names. Without an instance the node has both roles.
        """
        configuration = self._services.configuration
        daemon = configuration.global_defs.lvs_sync_daemon
        if daemon is None:
            return None
        router_ids = {instance.name: instance.virtual_router_id for instance in configuration.vrrp_instances}
        roles = frozenset(SyncRole)
        if daemon.instance:
            roles = frozenset((SyncRole.MASTER if daemon.instance in self.masters else SyncRole.BACKUP,))
        settings = {sysctl.name: sysctl.values[0] for sysctl in configuration.global_defs.lvs_sysctls}
        default_id = router_ids.get(daemon.instance, 0)  # as in keepalived: both nodes must use the same ID
        sources = configuration.synced_source_addresses()
        services = (service for service in configuration.virtual_servers if sources.intersection(service.local_addresses))
        has_marks = any(key.mark for service in configuration.virtual_servers for key in service.keys)  # they can have any VIP
        serving = configuration.vrrp_instances if has_marks else configuration.instances_with_services()
        return SyncTask(
            ports=settings.get("sync_ports", 1),
            roles=roles,
            interface=daemon.interface,
            sync_id=default_id if daemon.sync_id is None else daemon.sync_id,
            accepts_any_id=daemon.accepts_any_id,
            max_length=daemon.max_length,
            group=daemon.group,
            port=daemon.port,
            ttl=daemon.ttl,
            peers=daemon.peers,
            key_file=daemon.key_file,
            secondary_key_file=configuration.global_defs.secondary_key_file,
            masters=self.masters,
            is_backup=any(instance.name not in self.masters for instance in serving),
            vrrp_interfaces=frozenset(name for instance in configuration.vrrp_instances for name in interfaces_of(instance)),
            fullnat_sources=sources,
            fullnat_servers=frozenset(server.endpoint for service in services for server in service.real_servers),
        )


def causes_by_service(refused: Sequence[tuple[Operation, str]]) -> dict[ServiceKey, str]:
    """Return the reason for each service's first rejected operation. Later ones may be only its consequences."""
    causes: dict[ServiceKey, str] = {}
    for operation, reason in refused:
        causes.setdefault(key_of(operation), reason)
    return causes


def describe_rejections(causes: Mapping[ServiceKey, str]) -> list[str]:
    """Return a line for each cause: ``TCP 192.0.2.1:80, TCP 192.0.2.1:81, TCP 192.0.2.1:82 and 7 more: cause``."""
    by_cause: dict[str, list[ServiceKey]] = {}
    for key, cause in causes.items():
        by_cause.setdefault(cause, []).append(key)
    return [f"{name_services(keys)}: {cause}" for cause, keys in by_cause.items()]


def name_services(keys: Sequence[ServiceKey]) -> str:
    more = f" and {len(keys) - MAX_NAMED} more" if len(keys) > MAX_NAMED else ""
    return ", ".join(map(str, keys[:MAX_NAMED])) + more


def listen_errors(observed: Iterable[ServiceState]) -> dict[ServiceKey, str]:
    """Return the services in the data plane that cannot accept connections, with the causes."""
    return {state.service.key: state.listen_error for state in observed if state.cannot_listen}


def interfaces_of(instance: VrrpInstance, *, adverts: bool = True) -> set[str]:
    """Return the interfaces of an instance's VIPs and ``adverts``. The traffic of a virtual link also passes its base."""
    devices = {virtual.device or instance.interface for virtual in instance.all_addresses}
    if adverts:
        devices.add(instance.interface)
    return devices - {link.name for link in instance.virtual_links} | {link.base for link in instance.virtual_links}
