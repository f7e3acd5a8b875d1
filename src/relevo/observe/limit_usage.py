"""The use of limits by real servers, services and the node, with the highest values that were read."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterable, Mapping

from relevo.model import Endpoint, ServiceKey
from relevo.model.service_table import ServerState, ServiceState
from relevo.model.snapshot import Usage


class UsageMeter:
    """Keeps the peaks. The limits and the current amounts come from the data plane."""

    def __init__(self) -> None:
        self.node: dict[str, Usage] = {}
        """The use of the data plane's resources at the last reading."""
        self._services: dict[ServiceKey, int] = {}
        self._servers: dict[ServiceKey, dict[Endpoint, int]] = {}

    def sample(
        self,
        observed: Iterable[ServiceState],
        resources: Mapping[str, tuple[int, int | None]],
        configured: Callable[[ServiceKey], Container[Endpoint]],
    ) -> None:
        """Record a reading. A server that has left the data plane keeps its peak for as long as it is ``configured``."""
        services, servers = {}, {}
        for state in observed:
            key = state.service.key
            previous, current, total = self._servers.get(key, {}), {}, 0
            for server in state.servers:
                held, endpoint = _held(server), server.server.endpoint
                current[endpoint] = max(held, previous.get(endpoint, 0))
                total += held
            if not previous.keys() <= current.keys():
                kept = configured(key)
                current |= {endpoint: peak for endpoint, peak in previous.items() if endpoint not in current and endpoint in kept}
            services[key], servers[key] = max(total, self._services.get(key, 0)), current
        self._services, self._servers = services, servers
        peaks = {name: usage.peak for name, usage in self.node.items()}
        self.node = {name: _usage(used, peaks.get(name, 0), limit) for name, (used, limit) in resources.items()}

    def server(self, key: ServiceKey, state: ServerState) -> Usage:
        peak = self._servers.get(key, {}).get(state.server.endpoint, 0)
        return _usage(_held(state), peak, state.server.upper_threshold or None)

    def service(self, state: ServiceState) -> Usage:
        """Return the total of the servers. A server with weight 0 adds no free capacity, so its limit is its current use."""
        used, draining, thresholds = 0, 0, []
        for server in state.servers:
            held = _held(server)
            used += held
            if server.server.weight:
                thresholds.append(server.server.upper_threshold)
            else:
                draining += held
        limit = sum(thresholds) + draining if thresholds and all(thresholds) else None
        return _usage(used, self._services.get(state.service.key, 0), limit)


def _held(state: ServerState) -> int:
    """Return the connections that the data plane compares with ``uthreshold``."""
    return state.active + state.inactive - state.answered


def _usage(used: int, peak: int, limit: int | None) -> Usage:
    return Usage(used=used, peak=max(used, peak), limit=limit)
