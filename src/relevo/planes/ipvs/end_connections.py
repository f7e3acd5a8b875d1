"""Finds the connections of ended servers in the kernel's table, and deletes their entries where that affects no other server.

IPVS keeps the entries of a removed server, and drops their packets until the server returns. It has no command to delete an
entry. With ``expire_nodest_conn``, the removal of any server deletes the entries of all removed servers (since Linux 5.9).

Invariant: that deletion happens only after the entries have been listed, and only if no other removed server has an open
connection, unless the administrator has set the sysctl. Entries that stay expire after their timeout.
"""

from __future__ import annotations

import contextlib
import os
import re
import time
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.ended_connections import EndedConnection, EndedServers
from relevo.model.service_table import Connection, ServerEntry, ServerKey, ServiceEntry, ServiceState
from relevo.model.sysctls import EXPIRE_NODEST_CONN
from relevo.planes.ipvs import convert
from relevo.planes.ipvs.kernel import SYSCTLS, KernelIpvs
from relevo.wire import ipvs_netlink as wire
from relevo.wire.ipvs_netlink import Command

CLOSED_STATES: Final = frozenset(("TIME_WAIT", "CLOSE", "CLOSED", "UDP"))
"""Deleting such an entry ends no connection. A UDP flow moves to another server."""
DELETION_S: Final = 0.05
"""The wait for the kernel's deletion, which starts after one timer tick. No other server may be removed meanwhile."""
DELETES_SINCE: Final = (5, 9)
_TEMPORARY: Final = Endpoint("198.19.255.254", 9)
"""The service and server whose removal starts the deletion. No host has this address (RFC 2544)."""


class Target(NamedTuple):
    """The part of a connection that identifies its service and its server."""

    protocol: Protocol
    virtual: Endpoint
    server: Endpoint


def clients_by_target(connections: Iterable[Connection]) -> dict[Target, list[Endpoint]]:
    """Return the clients of the open connections."""
    clients: dict[Target, list[Endpoint]] = {}
    for each in connections:
        if not each.template and each.state not in CLOSED_STATES:
            clients.setdefault(Target(each.protocol, each.virtual, each.server), []).append(each.client)
    return clients


class EntryRemover:
    """All calls need the lock of the table."""

    def __init__(self) -> None:
        self._has_cleared_sysctl = False
        self._ended: set[ServerKey] = set()  # their remaining entries may be deleted with those of a later server

    def keep_entries(self) -> None:
        """Keep the entries of removed servers until ``restore_sysctl``, even if the administrator has set the sysctl."""
        with contextlib.suppress(OSError):
            if _is_sysctl_set():
                _write_sysctl(0)
                self._has_cleared_sysctl = True

    def restore_sysctl(self) -> None:
        if self._has_cleared_sysctl:
            self._has_cleared_sysctl = False
            _write_sysctl(1)

    def forget(self, server: ServerKey) -> None:
        """Record that a server is in the table again."""
        self._ended.discard(server)

    def end(
        self,
        kernel: KernelIpvs,
        ended: EndedServers,
        clients: dict[Target, list[Endpoint]],
        table: Sequence[ServiceState],
        *,
        has_unlisted: bool,
    ) -> list[EndedConnection]:
        """Return the connections of ``ended``. With ``has_unlisted``, more servers have ended since ``clients`` was read."""
        services = {state.service.key for state in table}
        marks = [key for key in services if key.mark]
        present = {(state.service.key, each.server.endpoint) for state in table for each in state.servers}
        self._ended.update(ended.keys() - present)
        found: dict[Target, ServerEntry] = {}
        affects_others = False
        for target in clients:
            owners = set(_possible_owners(target, services, marks))
            if owners & present:
                continue
            if not owners & self._ended:
                affects_others = True
            elif target.protocol is Protocol.TCP and (servers := owners & ended.keys()):
                found[target] = ended[servers.pop()]
        is_deleted = False
        if not has_unlisted:
            if self._has_cleared_sysctl or not affects_others:
                is_deleted = _delete_entries(kernel)
            self.restore_sysctl()
        return [
            _connection(client, target, entry, is_deleted=is_deleted)
            for target, entry in found.items()
            for client in clients[target]
        ]


def _possible_owners(target: Target, services: Collection[ServiceKey], marks: Sequence[ServiceKey]) -> Iterator[ServerKey]:
    """Yield the servers to which a connection may belong. The kernel does not list its firewall mark."""
    exact = ServiceKey(target.protocol, target.virtual)
    any_port = ServiceKey(target.protocol, Endpoint(target.virtual.address, 0))
    if exact in services:
        keys: Sequence[ServiceKey] = [exact]
    elif any_port in services:
        keys = [any_port]
    else:
        keys = marks
    for key in keys:
        yield key, target.server
        yield key, Endpoint(target.server.address, 0)


def _connection(client: Endpoint, target: Target, entry: ServerEntry, *, is_deleted: bool) -> EndedConnection:
    return EndedConnection(
        client=client,
        virtual=target.virtual,
        source=client,
        destination=target.server if entry.forwarding is Forwarding.NAT else target.virtual,
        server=target.server.address,
        forwarding=entry.forwarding,
        tunnel=entry.tunnel,
        drops_client=not is_deleted,
    )


def _delete_entries(kernel: KernelIpvs) -> bool:
    """Delete the entries of all removed servers; return whether the kernel can do that."""
    version = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))
    if version < DELETES_SINCE:
        return False
    service = convert.service_of(ServiceEntry(key=ServiceKey(Protocol.TCP, _TEMPORARY), scheduler="none"))
    server = convert.destination_of(ServerEntry(endpoint=_TEMPORARY, weight=0, forwarding=Forwarding.DR))
    commands = [
        (Command.NEW_SERVICE, wire.encode_service(service)),
        (Command.NEW_DEST, wire.encode_destination(service.identity, server)),
        (Command.DEL_SERVICE, wire.encode_service_key(service.identity)),
    ]
    try:
        was_set = _is_sysctl_set()
        _write_sysctl(1)
    except OSError:  # a container's sysctls are read-only
        return False
    try:
        errors = kernel.change(commands)
    finally:
        _write_sysctl(int(was_set))
    time.sleep(DELETION_S)
    return not any(errors)


def _is_sysctl_set() -> bool:
    return (SYSCTLS / EXPIRE_NODEST_CONN.name).read_text(encoding="ascii").strip() != "0"


def _write_sysctl(value: int) -> None:
    (SYSCTLS / EXPIRE_NODEST_CONN.name).write_text(str(value), encoding="ascii")
