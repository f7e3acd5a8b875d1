"""Decides what happens to the changes that other programs make in the data plane's table.

Restoring every difference is correct for a table of Relevo's own. In IPVS it would undo the scripts that were written for
keepalived, which writes an entry only when that entry changes. The reconciler therefore filters its operations:

    ``DeletedServices``   a deleted service returns only while this node serves its clients
    ``ExternalChanges``   any other change stays until the desired state of that entry changes
    ``DriftDetector``     identifies the remaining operations that undo an external change, so that they are reported
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from relevo.fsm.events import Log
from relevo.model import Configuration, Endpoint, ServiceKey
from relevo.model.extensions import Extension
from relevo.model.path_check import is_active
from relevo.model.service_table import (
    AddServer,
    AddService,
    DeleteServer,
    DeleteService,
    Desired,
    EditServer,
    Operation,
    ServiceEntry,
    ServiceState,
)
from relevo.model.vrrp_state import VrrpState
from relevo.node.balancer.table.operations import key_of
from relevo.node.balancer.table.plane_table import name_services
from relevo.node.vrrp.effects import InstanceHandover

SCRIPTS_S: Final = 2.0
"""Seconds that the notify scripts of a new master have to restore the services."""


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


_Entry = tuple[ServiceKey, Endpoint | None]
"""Identifies a server of a service, or with ``None`` the settings of the service."""


class ExternalChanges:
    """Leaves other programs' changes in a shared table, as keepalived does: ``ipvsadm -e … -w 0`` drains a server.

    An entry is written only if its desired state has changed, or if its service is missing (``DeletedServices``).
    """

    def __init__(self) -> None:
        self._desired: dict[ServiceKey, Desired] = {}  # of the previous round
        self._unapplied: set[_Entry] = set()
        self._omitted: set[Operation] = set()

    def select(self, operations: Sequence[Operation], desired: Iterable[Desired]) -> tuple[list[Operation], list[Operation]]:
        """Return the operations to apply, and those that are omitted for the first time.

        All operations on a service that is not in ``desired`` are applied.
        """
        previous, self._desired = self._desired, {item.service.key: item for item in desired}
        rebuilt = {key_of(operation) for operation in operations if isinstance(operation, AddService | DeleteService)}
        existing = (set(map(key_of, operations)) - rebuilt) & previous.keys() & self._desired.keys()
        due = self._unapplied.union(*(_changed_entries(previous[key], self._desired[key]) for key in existing))
        own: list[Operation] = []
        omitted: list[Operation] = []
        for operation in operations:
            (own if key_of(operation) not in existing or _entry_of(operation) in due else omitted).append(operation)
        known, self._omitted = self._omitted, set(omitted)
        self.record_unapplied(own)  # the round may fail or be interrupted
        return own, [operation for operation in omitted if operation not in known]

    def record_unapplied(self, operations: Iterable[Operation]) -> None:
        """Record the selected operations that the next round must repeat."""
        self._unapplied = set(map(_entry_of, operations))


def _entry_of(operation: Operation) -> _Entry:
    if isinstance(operation, AddServer | EditServer):
        return operation.key, operation.server.endpoint
    return key_of(operation), operation.endpoint if isinstance(operation, DeleteServer) else None


def _changed_entries(old: Desired, new: Desired) -> set[_Entry]:
    key = new.service.key
    servers: set[_Entry] = {(key, server.endpoint) for server in set(old.servers) ^ set(new.servers)}
    return servers if old.service == new.service else {*servers, (key, None)}


def _hash(state: ServiceState) -> int:
    return hash((state.service, frozenset(server.server for server in state.servers)))


class DeletedServices:
    """Decides when a configured service returns that another program has deleted from a shared table.

    Two nodes that are also the DR servers often clear the table of the backup in a notify script, because it would otherwise send
    the master's packets back. Restoring that table would break those connections. A node therefore restores only the services
    whose VIP it holds or that have no VRRP instance, and the others when it becomes master. A notify script may restore them
    itself, and its ``ipvsadm -R`` fails if they exist, so it runs first.

    Invariant: a service that has never been in the table is always added.
    """

    def __init__(self) -> None:
        self.withheld: set[ServiceKey] = set()
        """The deleted services that are not restored for now."""
        self._configuration = Configuration()
        self._local: frozenset[str] | None = None  # the VIPs on this node; ``None`` without VRRP
        self._releasing: frozenset[str] = frozenset()  # the local VIPs that a peer is about to take over
        self._deferred_until: dict[str, float] = {}  # the new local VIPs, while the notify scripts run
        self._installed: set[ServiceKey] = set()  # the configured services that have been in the table

    def start(self, configuration: Configuration, *, is_replacement: bool) -> None:
        self._configuration = configuration
        if is_replacement and Extension.SERVICE_RESTORATION.is_allowed(configuration):
            # The previous balancer process has probably added them. If it has not, a takeover does.
            self._installed = self._keys() - self._served_here(self._keys())

    def set_local(self, local: frozenset[str], now: float) -> None:
        if self.withheld and self._configuration.notifies_takeovers():
            for vip in local.difference(self._local or ()):
                self._deferred_until.setdefault(vip, now + SCRIPTS_S)
        self._local = local
        self._releasing &= local

    def deadline(self) -> float | None:
        return min(self._deferred_until.values(), default=None)

    def expire(self, now: float) -> bool:
        """Return whether the time of some notify scripts has ended."""
        previous = self._deferred_until
        self._deferred_until = {vip: until for vip, until in previous.items() if now < until}
        return self._deferred_until != previous

    def record_handover(self, handover: InstanceHandover) -> None:
        """In a planned failover, the scripts for BACKUP start while the node still has the VIPs."""
        instances = (each for each in self._configuration.vrrp_instances if each.name == handover.name)
        vips = {vip.address for instance in instances for vip in instance.all_addresses}
        self._releasing = self._releasing - vips if handover.target == VrrpState.MASTER else self._releasing | vips

    def record_table(self, observed: Iterable[ServiceState]) -> None:
        self._installed.update(state.service.key for state in observed)
        self._installed &= self._keys()

    def select(self, operations: Sequence[Operation], configuration: Configuration) -> tuple[list[Operation], list[Log]]:
        """Return the operations without those on withheld services, and the log lines for what has changed."""
        self._configuration = configuration
        deleted = {key_of(operation) for operation in operations if isinstance(operation, AddService)} & self._installed
        restores = Extension.SERVICE_RESTORATION.is_allowed(configuration)
        restored = self._served_here(deleted) if restores else set()
        previous, self.withheld = self.withheld, deleted - restored
        lines = []
        if new := sorted(self.withheld - previous, key=str):
            consequence = "this node restores them when it becomes master" if restores else "they stay absent (extensions off)"
            lines.append(Log(f"Another program has deleted services from IPVS ({name_services(new)}): {consequence}"))
        if returning := sorted(restored & previous, key=str):
            lines.append(Log(f"Restoring the services that another program had deleted from IPVS ({name_services(returning)})"))
        return [operation for operation in operations if key_of(operation) not in self.withheld], lines

    def outages(self) -> Iterator[tuple[Operation, str]]:
        """Yield the withheld services whose clients reach this node, as rejected operations, so that the status shows them."""
        for key in sorted(self._served_here(self.withheld), key=str):
            yield AddService(ServiceEntry(key=key)), "another program has deleted it, and extensions is off: restart Relevo"

    def _keys(self) -> set[ServiceKey]:
        return {key for service in self._configuration.virtual_servers for key in service.keys}

    def _served_here(self, keys: Iterable[ServiceKey]) -> set[ServiceKey]:
        held = None if self._local is None else self._local.difference(self._releasing, self._deferred_until)
        floating = self._configuration.virtual_addresses()
        return {key for key in keys if is_active(key, held, floating)}
