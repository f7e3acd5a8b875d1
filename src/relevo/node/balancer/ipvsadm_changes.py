"""What an administrator has changed in the data plane's table by ``relevo ipvsadm``, since the balancer began.

- A service that was added by hand is not in the configuration, and reconciliation must leave it alone.
- ``--zero`` resets the counters. A plane only counts up, so the present counters are stored, and subtracted from later readings.
"""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from relevo.model import Endpoint, ServiceKey
from relevo.model.service_table import AddService, DeleteServer, DeleteService, Operation, ServiceState, Traffic

Place = tuple[ServiceKey, Endpoint | None]
"""Whose counters: those of a server of a service, or with ``None`` those of the service itself."""


class ManualChanges(msgspec.Struct):
    """The ``services`` that were added by hand, and the counters as they were at the last zeroing."""

    services: set[ServiceKey] = set()
    _zeros: dict[Place, Traffic] = {}

    def note(self, operation: Operation, refused: str) -> None:
        """Record a manual operation; ``refused`` is the plane's reason, empty if it succeeded."""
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
        """Return the table with counters relative to the last zeroing."""
        return [self._service_since_zero(state) for state in observed] if self._zeros else observed

    def _service_since_zero(self, state: ServiceState) -> ServiceState:
        key = state.service.key
        servers = (
            replace(server, traffic=self._since(server.traffic, (key, server.server.endpoint))) for server in state.servers
        )
        return replace(state, traffic=self._since(state.traffic, (key, None)), servers=tuple(servers))

    def _since(self, traffic: Traffic, place: Place) -> Traffic:
        zero = self._zeros.get(place)
        if zero is None:
            return traffic
        # At least 0: a server that left and came back has counted anew.
        return Traffic(**{name: max(0, getattr(traffic, name) - getattr(zero, name)) for name in Traffic.__struct_fields__})
