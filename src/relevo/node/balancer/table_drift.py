"""Distinguishes external changes to the data plane's table from the balancer's own changes to the desired table."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from relevo.model import ServiceKey
from relevo.model.service_table import AddService, EditService, Operation, ServiceState


def key_of(operation: Operation) -> ServiceKey:
    return operation.service.key if isinstance(operation, AddService | EditService) else operation.key


class DriftDetector:
    """Stores each service's state after the last reconciliation, as a hash because there may be 100 000 servers."""

    def __init__(self) -> None:
        self._hashes: dict[ServiceKey, int] = {}

    def record(self, observed: Iterable[ServiceState]) -> None:
        """Record the table after a reconciliation."""
        self._hashes = {state.service.key: _hash(state) for state in observed}

    def corrections(self, operations: Sequence[Operation], observed: Iterable[ServiceState]) -> list[Operation]:
        """Return the operations on services that were changed externally since the last reconciliation."""
        known = {key_of(operation) for operation in operations} & self._hashes.keys()
        states = (state for state in observed if state.service.key in known)
        drifted = known - {state.service.key for state in states if _hash(state) == self._hashes[state.service.key]}
        return [operation for operation in operations if key_of(operation) in drifted]


def _hash(state: ServiceState) -> int:
    return hash((state.service, frozenset(server.server for server in state.servers)))
