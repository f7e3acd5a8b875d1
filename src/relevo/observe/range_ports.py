"""Lists the ports of a port range, for programs that look up a service by its port.

The ``ebpf`` data plane has one service for a range, and so has the snapshot. The JSON and the metrics add an entry for each port,
as on the other data planes. These entries have the state of the range but no traffic, so a sum over all services stays correct.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any, Final

from msgspec.structs import asdict, replace

from relevo.model.plane_state import Traffic
from relevo.model.port_ranges import MAX_EXPANDED_PORTS
from relevo.model.service_names import NamedPort, served_ports, server_and_service, title
from relevo.model.snapshot import ServerSnapshot, ServiceSnapshot, Snapshot

_NO_TRAFFIC: Final[dict[str, Any]] = asdict(Traffic()) | {"rates": None, "usage": None}
_NO_SERVER_COUNTERS: Final[dict[str, Any]] = (
    _NO_TRAFFIC
    | dict.fromkeys(("active", "inactive", "persistent", "failed_checks", "state_changes", "downtime_s"), 0)
    | dict.fromkeys(("half_open", "handshakes", "share", "expected_share"))
)


class RangePorts:
    """The ports of the ranges among all ``services`` of a node, for a request that has the filters ``names``.

    A range has no entries for its ports if a filter has its name or one of its ports, because the range itself is the answer. It
    has none either if its virtual server has more ports than any data plane has ever listed.
    """

    def __init__(self, services: Sequence[ServiceSnapshot], *names: str) -> None:
        self._services = services
        self._names = [part for name in names for part in server_and_service(name) if part]
        self._named_ports = [NamedPort(name, services) for name in self._names]
        self._port_counts: Counter[str] = Counter()
        for service in services:
            self._port_counts[service.name] += service.last_port - service.first_port + 1

    def ports(self, service: ServiceSnapshot) -> list[int]:
        """Return the ports of a range that get an entry, including the first one; none for any other service."""
        if not service.last_port or self._port_counts[service.name] > MAX_EXPANDED_PORTS or self._is_named(service):
            return []
        return [port for first, last in served_ports(service, self._services) for port in range(first, last + 1)]

    def entries(self, service: ServiceSnapshot) -> Iterator[ServiceSnapshot]:
        """Yield a single-port service for each of ``ports``."""
        if not (ports := self.ports(service)):
            return
        single = replace(service, first_port=0, last_port=0, port_range=title(service), refused={}, flood_protection=None)
        single = replace(single, recent_attempts=None, success_rate=None, **_NO_TRAFFIC)
        servers = [replace(server, **_NO_SERVER_COUNTERS) for server in service.servers]
        for port in ports:
            yield replace(single, port=port, servers=tuple(_at_port(server, port) for server in servers))

    def _is_named(self, service: ServiceSnapshot) -> bool:
        ports = f":{service.first_port}-{service.last_port}"
        return any(name.endswith(ports) for name in self._names) or any(named.selects(service) for named in self._named_ports)


def with_range_ports(selected: Snapshot, whole: Snapshot, name: str = "") -> Snapshot:
    """Return the selection for ``name`` with an entry for each port of its ranges. The range itself has the first port."""
    if not any(service.last_port for service in selected.balancer.services):
        return selected
    ranges = RangePorts(whole.balancer.services, name)
    services: list[ServiceSnapshot] = []
    for service in selected.balancer.services:
        services += (service, *(entry for entry in ranges.entries(service) if entry.port != service.port))
    return replace(selected, balancer=replace(selected.balancer, services=tuple(services)))


def _at_port(server: ServerSnapshot, port: int) -> ServerSnapshot:
    return server if server.port else replace(server, port=port)
