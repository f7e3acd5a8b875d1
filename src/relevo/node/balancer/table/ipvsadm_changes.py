"""Tracks manual changes to the data plane's table made with ``relevo ipvsadm`` since the balancer started.

- A manually added service is not in the configuration, and reconciliation must not touch it.
- ``--zero`` resets the counters. A data plane's counters only increase, so their current values are stored and subtracted from
  later readings.
"""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from relevo.model import Endpoint, ServiceKey
from relevo.model.plane_state import Traffic
from relevo.model.service_table import AddService, DeleteServer, DeleteService, Operation, ServiceState

CounterKey = tuple[ServiceKey, Endpoint | None]
"""Identifies the counters of a server of a service, or with ``None`` those of the service itself."""


class ManualChanges(msgspec.Struct):
    """The manually added ``services``, and the counter values at the last reset."""

    services: set[ServiceKey] = set()
    _zeros: dict[CounterKey, Traffic] = {}

    def record(self, operation: Operation, refused: str) -> None:
        """Record a manual operation; ``refused`` is the data plane's error, empty if it succeeded."""
        if refused:
            return
        if isinstance(operation, AddService):
            self.services.add(operation.service.key)
        elif isinstance(operation, DeleteService):
            self.services.discard(operation.key)
        self.forget(operation)

    def forget(self, operation: Operation) -> None:
        """Delete the stored counters of a removed service or server: if it is added again, it counts from 0."""
        if isinstance(operation, DeleteService):
            self._zeros = {(key, server): zero for (key, server), zero in self._zeros.items() if key != operation.key}
        elif isinstance(operation, DeleteServer):
            self._zeros.pop((operation.key, operation.endpoint), None)

    def zero(self, observed: list[ServiceState], key: ServiceKey | None) -> None:
        """Start the counters of a service, or of all services, at 0 now."""
        for state in observed:
            if key in (None, state.service.key):
                self._zeros[state.service.key, None] = state.traffic
                for server in state.servers:
                    self._zeros[state.service.key, server.server.endpoint] = server.traffic

    def since_zero(self, observed: list[ServiceState]) -> list[ServiceState]:
        return [self._service_since_zero(state) for state in observed] if self._zeros else observed

    def _service_since_zero(self, state: ServiceState) -> ServiceState:
        key = state.service.key
        servers = (
            replace(server, traffic=self._since(server.traffic, (key, server.server.endpoint))) for server in state.servers
        )
        return replace(state, traffic=self._since(state.traffic, (key, None)), servers=tuple(servers))

    def _since(self, traffic: Traffic, counter_key: CounterKey) -> Traffic:
        zero = self._zeros.get(counter_key)
        if zero is None:
            return traffic
        # At least 0: the counters of a server that was removed and added again have restarted.
        return Traffic(**{name: max(0, getattr(traffic, name) - getattr(zero, name)) for name in Traffic.__struct_fields__})
