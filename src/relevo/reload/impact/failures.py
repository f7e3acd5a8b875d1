"""The failures that a reload would cause, according to its trials. A failure that already exists does not count.

outages         working services that would stop working   ``relevo plan`` exits with status 7
failed_trials   servers that fail a trial                  ``relevo reload --verify`` also refuses these
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from relevo.fsm.check import Result
from relevo.model import Check, Configuration, Endpoint, RealServer, ServiceKey, VirtualServer
from relevo.model.path_check import PathResult, PathStatus
from relevo.model.reason import ReasonKind
from relevo.model.server_states import Failure, ServiceStatus
from relevo.model.services import has_backups
from relevo.model.snapshot import ServerSnapshot, ServiceSnapshot, Snapshot
from relevo.reload.impact.checks import ChangedCheck, assess_in_pool
from relevo.reload.impact.paths import ChangedPath

ServerName = tuple[str, Endpoint]
"""The name of a service, and a real server as the configuration declares it."""


def is_working(service: ServiceSnapshot) -> bool:
    return service.state is ServiceStatus.UP and service.servers_up > 0


class WorkingServices:
    """The services that work before a reload. Those that are still configured must work afterwards.

    Neither the name nor the key alone identifies such a service. A service that moves into a group gets the group's name, but its
    clients still use the same address and port. A group whose ports change keeps only its name.
    """

    def __init__(self, before: Snapshot) -> None:
        working = [service for service in before.balancer.services if is_working(service)]
        self._names = {service.name for service in working}
        self._keys = {service.key for service in working}

    def includes(self, name: str, keys: Iterable[ServiceKey]) -> bool:
        return name in self._names or not self._keys.isdisjoint(keys)


def servers_by_name(snapshot: Snapshot) -> dict[ServerName, ServerSnapshot]:
    """Return the real servers. Each is also listed with port 0, because the configuration may omit the port."""
    return {
        (service.name, Endpoint(server.address, port)): server
        for service in snapshot.balancer.services
        for server in service.real_servers
        for port in (server.port, 0)
    }


class ServersOutOfService:
    """The servers that were down or disabled before a reload, and may therefore fail afterwards."""

    def __init__(self, before: Snapshot) -> None:
        self._servers = servers_by_name(before)
        in_service = {server.address for server in self._servers.values() if _is_in_service(server)}
        self._hosts = {server.address for server in self._servers.values()} - in_service

    def includes(self, name: ServerName) -> bool:
        """A new server counts if its host has servers, and all of them are out of service."""
        if server := self._servers.get(name):
            return not _is_in_service(server)
        _, endpoint = name
        return endpoint.address in self._hosts


def _is_in_service(server: ServerSnapshot) -> bool:
    return server.up and not server.is_disabled


class PredictedFailures:
    """Combines the state of the node before a reload with the results of the trials."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.failed_trials: list[str] = []
        self._servers = servers_by_name(snapshot)
        self._working = WorkingServices(snapshot)
        self._out_of_service = ServersOutOfService(snapshot)
        self._tolerated: dict[str, str] = {}  # by service, the first failure of a new server on a host that is down
        # With ``ha_suspend``, a node without the VIP need not reach the servers.
        self._suspended = {name for (name, _), server in self._servers.items() if any(each.suspended for each in server.checks)}
        self._rechecked: set[ServerName] = set()
        self._failing: set[ServerName] = set()
        self._unreachable: set[ServerName] = set()

    def add_checks(self, changed: Iterable[ChangedCheck], results: Mapping[Check, Result | None]) -> None:
        skipped: set[ServerName] = set()
        broken, passing = set[str](), set[str]()
        for service, server, check in changed:
            name = service.name, server.endpoint
            self._rechecked.add(name)
            result = results.get(check)
            _, reason = assess_in_pool(server, check, results)
            if reason.kind == ReasonKind.TRIAL_SKIPPED:
                skipped.add(name)
            elif reason.kind == ReasonKind.CHECK_PASSES:
                passing.add(service.name)
            if result is None or reason.kind != ReasonKind.CHECK_FAILS or service.name in self._suspended:
                continue
            self._failing.add(name)
            if not service.single_writer and result.failure is not Failure.WRONG_ROLE:  # a replica is meant to fail
                self._add_failed_trial(name, f"{check.name}: {result.reason}")
                broken.add(service.name)
        # A large service has more checks than a plan may run, so its trials are a sample.
        all_failed = broken - passing
        self._failing.update((service, server) for service, server in skipped if service in all_failed)

    def add_paths(self, results: Mapping[ChangedPath, PathResult]) -> None:
        for path, result in results.items():
            name = path.service, path.server
            if result.status is PathStatus.FAILED and name not in self._unreachable and path.service not in self._suspended:
                self._unreachable.add(name)
                self._add_failed_trial(name, f"the path check: {result.reason}")

    def require_quorum(self, new: Configuration) -> None:
        """After all trials, count the failure of a host that is down if its service cannot do without it."""
        for service in new.virtual_servers:
            if service.name in self._tolerated and self._missing_capacity(service):
                self.failed_trials.append(self._tolerated[service.name])

    def outages(self, previous: Configuration, new: Configuration) -> Iterator[str]:
        """Describe each working service that would stop working. A removed service is not an outage."""
        before = {service.name: service for service in previous.virtual_servers}
        rechecked = {service for service, _ in self._rechecked}
        # With BGP, clients reach an address that no VRRP instance has.
        removed_vips = frozenset() if new.bgp else previous.virtual_addresses() - new.virtual_addresses()
        for service in new.virtual_servers:
            if not self._working.includes(service.name, service.keys):
                continue
            is_changed = service != before.get(service.name) or service.name in rechecked
            if lost := removed_vips & {key.endpoint.address for key in service.keys}:
                yield f"{service.label} would stop working: no vrrp_instance has its address {min(lost)}"
            elif is_changed and (cause := self._missing_capacity(service)):
                yield f"{service.label} would stop working: {cause}"

    def _add_failed_trial(self, name: ServerName, trial: str) -> None:
        service, server = name
        failure = f"{server} of {service} fails {trial}"
        if not self._out_of_service.includes(name):
            self.failed_trials.append(failure)
        elif name not in self._servers:
            self._tolerated.setdefault(service, failure)

    def _missing_capacity(self, service: VirtualServer) -> str:
        if service.discovery is not None and not service.real_servers:  # a new source has not been queried yet
            return ""
        weights = [(server, self._weight(service, server)) for server in service.real_servers]
        total = sum(weight for _, weight in weights)
        if not total:
            return "no real server could receive connections"
        if service.blocks or has_backups(server for server, weight in weights if weight):  # one quorum does not decide
            return ""
        if total < service.quorum - service.hysteresis:
            return f"the total weight {total} is below the quorum {service.quorum}"
        return ""

    def _weight(self, service: VirtualServer, server: RealServer) -> int:
        """Return the weight of a server after the reload. A check whose result is unknown is assumed to pass."""
        name = service.name, server.endpoint
        if name in self._unreachable:
            return 0
        if name in self._failing and not service.max_unavailable:
            return 0
        current = self._servers.get(name)
        if current is None:
            return server.weight
        if current.is_disabled:
            return 0
        is_down = not current.up and not current.fail_open
        if is_down and name not in self._rechecked and len(server.checks) == len(current.checks):
            return 0
        if current.weight != current.declared_weight:  # an override or a check may have raised it
            return max(server.weight, current.weight)
        return server.weight
