"""Presents the service table of a running daemon's data plane as if it were the kernel's IPVS table.

``DaemonTable`` implements ``table_backends.Table``, so that ipvsadm commands also work on the ``ebpf`` and ``proxy`` data planes.
It converts between kernel records and model types, and fails like the kernel: with ``OSError`` and an errno. Failures without an
errno (the daemon does not respond, or rejects the timeouts) raise ``ControlError``.

IPVS has no port ranges. A range is listed under its first port, and each of its ports identifies it in a command.
"""

from __future__ import annotations

import errno
import time
from collections.abc import Iterable, Mapping, Sequence
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from relevo.api import schema
from relevo.api.client import send_request
from relevo.errors import ControlError
from relevo.model import Endpoint, PlaneTimeouts, ServiceKey
from relevo.model.plane_state import SyncRole, Traffic, increase
from relevo.model.port_ranges import KeyIndex
from relevo.model.service_table import (
    AddServer,
    AddService,
    DeleteServer,
    DeleteService,
    EditServer,
    EditService,
    Operation,
    PlaneSettings,
    ServiceState,
)
from relevo.planes.ipvs import convert
from relevo.planes.refusals import Kind
from relevo.wire.ipvs_proc import ConnectionLine
from relevo.wire.netlink.ipvs_netlink import Command, Counters, Daemon, DaemonState, Destination, Info, Service, ServiceId

IPVS_VERSION: Final = 0x010201
"""1.2.1, the version of every kernel since 2005."""
MEASURE_S: Final = 1.0
"""The sampling interval for rates, which the data planes do not compute themselves."""
BATCH: Final = 100
"""The maximum number of operations per request; the size of a request is limited."""
_ROLES: Final = {SyncRole.MASTER: DaemonState.MASTER, SyncRole.BACKUP: DaemonState.BACKUP}
_ERRNOS: Final[Mapping[str, int]] = {
    Kind.SERVICE_EXISTS: errno.EEXIST,
    Kind.NO_SERVICE: errno.ESRCH,
    Kind.DESTINATION_EXISTS: errno.EEXIST,
    Kind.NO_DESTINATION: errno.ENOENT,
    Kind.UNDEFINED_SERVICE: errno.ESRCH,
    Kind.NO_SCHEDULER: errno.ENOENT,
    Kind.NO_SCTP: errno.EPROTONOSUPPORT,
}
"""The errno for each kind of data plane error; all other kinds map to EINVAL."""


class Change(NamedTuple):
    """An add, edit or delete command for a service, or for one of its destinations."""

    command: Command
    service: Service
    destination: Destination | None = None


class _Snapshot(NamedTuple):
    """A snapshot of the table. Services are indexed by identity, because a listing may look up thousands of them."""

    at: float
    settings: PlaneSettings
    services: dict[ServiceId, ServiceState]


class DaemonTable:
    """The data plane table of a running daemon, accessed through its control socket. It is cached until the next change."""

    def __init__(self, run_dir: Path) -> None:
        self._run_dir = run_dir
        self._current: _Snapshot | None = None
        self._previous: _Snapshot | None = None
        self._keys: KeyIndex | None = None  # read once: only a reload can add a range

    # -- requests ----------------------------------------------------------------------------------------------

    def _request(self, request: schema.Table) -> schema.TableAnswer:
        """Send a request and cache the returned table; raise ``ControlError`` if the data plane rejects the timeouts."""
        reply = send_request(self._run_dir, request)
        if reply.problem:
            raise ControlError(reply.problem)
        self._current = None
        if reply.table is not None:
            services = {convert.identity_of(state.service.key): state for state in reply.table.services}
            self._current = _Snapshot(time.monotonic(), reply.table.settings, services)
        return reply

    def _read(self) -> _Snapshot:
        if self._current is None:
            self._request(schema.Table())
        assert self._current is not None
        return self._current

    # -- reading -----------------------------------------------------------------------------------------------

    def info(self) -> Info:
        """Return the IPVS version and the size of the data plane's connection table."""
        return Info(IPVS_VERSION, self._read().settings.table_size)

    def measure(self) -> None:
        """Read the table twice, a second apart; rates are the differences."""
        self._previous = self._read()
        time.sleep(MEASURE_S)
        self._request(schema.Table())

    def services(self) -> list[Service]:
        return [self.service(identity) for identity in self._read().services]

    def port_ranges(self) -> dict[ServiceId, range]:
        return {identity: key.ports for identity, state in self._read().services.items() if (key := state.service.key).last_port}

    def service(self, identity: ServiceId) -> Service:
        state, previous = self._state(identity), self._previous_state(identity)
        counters = self._counters(state.traffic, previous.traffic if previous else None)
        return msgspec.structs.replace(convert.service_of(state.service), identity=identity, counters=counters)

    def destinations(self, identity: ServiceId) -> list[Destination]:
        state, previous = self._state(identity), self._previous_state(identity)
        traffic = {server.server.endpoint: server.traffic for server in previous.servers} if previous else {}
        return [
            msgspec.structs.replace(
                convert.destination_of(server.server),
                port=server.server.endpoint.port or (identity.port if state.service.key.last_port else 0),
                active=server.active,
                inactive=server.inactive,
                persistent=server.persistent,
                counters=self._counters(server.traffic, traffic.get(server.server.endpoint)),
            )
            for server in reversed(state.servers)  # like the kernel: ``--nosort`` shows the newest first
        ]

    def _state(self, identity: ServiceId) -> ServiceState:
        state = self._read().services.get(self._listed(identity))
        if state is None:
            raise OSError(errno.ESRCH, "no such service")
        return state

    def _previous_state(self, identity: ServiceId) -> ServiceState | None:
        """Return the service from the first sample of ``measure``."""
        return self._previous.services.get(self._listed(identity)) if self._previous else None

    def _listed(self, identity: ServiceId) -> ServiceId:
        """Return the identity under which the service for ``identity`` is listed."""
        key = convert.key_of(identity)
        return identity if key is None else convert.identity_of(self._serving(key))

    def _serving(self, key: ServiceKey) -> ServiceKey:
        """Return the range that serves the port of ``key``, or else ``key``."""
        if self._keys is None:
            self._keys = KeyIndex(state.service.key for state in self._read().services.values())
        return next(iter(self._keys.single_ports(key) or self._keys.ranges(key)), key)

    def _counters(self, current: Traffic, previous: Traffic | None) -> Counters:
        """Convert ``Traffic`` to the kernel's counters of the same names. After ``measure``, the rates are included."""
        values = msgspec.structs.asdict(current)
        if previous and self._previous and (new := increase(previous, current)):
            seconds = self._read().at - self._previous.at
            values |= {f"{name}_rate": round(getattr(new, name) / seconds) for name in values}
        return Counters(**values)

    def connections(self) -> Iterable[ConnectionLine]:
        for connection in send_request(self._run_dir, schema.Connections()).connections:
            # As in /proc/net/ip_vs_conn, the template of a firewall mark service shows the mark as an address.
            virtual = str(IPv4Address(connection.mark)) if connection.mark else connection.virtual.address
            yield ConnectionLine(
                "IP" if connection.mark else connection.protocol.value,
                connection.client.address,
                connection.client.port,
                virtual,
                connection.virtual.port,
                connection.server.address,
                connection.server.port,
                connection.state,
                int(connection.expires_s or 0),
            )

    def timeouts(self) -> PlaneTimeouts:
        return self._read().settings.timeouts

    def daemons(self) -> list[Daemon]:
        """Return one sync daemon for each connection sync role of this node."""
        state = send_request(self._run_dir, schema.Sync()).state
        if state is None:
            return []
        return [Daemon(state=_ROLES[role], interface=state.interface, sync_id=state.sync_id) for role in state.roles]

    # -- changing ----------------------------------------------------------------------------------------------

    def change(self, changes: Sequence[Change]) -> list[int]:
        """Apply at most ``BATCH`` changes in one request; return the errno of each, 0 for success.

        A service that is added here persists, although it is not in the configuration.
        """
        errors = [0] * len(changes)
        operations: dict[int, Operation] = {}  # by index: a change that no data plane supports is not sent
        for index, change in enumerate(changes):
            try:
                operations[index] = self._operation(change)
            except OSError as error:
                errors[index] = error.errno or errno.EINVAL
        if operations:
            reply = self._request(schema.Table(operations=list(operations.values()), show=False))
            for index, reason, kind in zip(operations, reply.refused, reply.kinds, strict=True):
                errors[index] = _ERRNOS.get(kind, errno.EINVAL) if reason else 0
        return errors

    def _operation(self, change: Change) -> Operation:
        command, service, destination = change
        key = self._key(service.identity)
        if key.last_port and command == Command.DEL_SERVICE and service.identity.port != key.endpoint.port:
            raise OSError(errno.EOPNOTSUPP, "a single port cannot be deleted from a range")
        if destination is not None:
            if key.last_port and destination.port == service.identity.port and not self._has_server(key, destination):
                destination = msgspec.structs.replace(destination, port=0)  # it receives the client's port
            if command == Command.DEL_DEST:
                return DeleteServer(key, Endpoint(destination.address, destination.port))
            return (AddServer if command == Command.NEW_DEST else EditServer)(key, convert.server_of(destination))
        if command == Command.DEL_SERVICE:
            return DeleteService(key)
        if service.engine:
            raise OSError(errno.ENOENT, "the daemon's data plane does not support persistence engines")
        return (AddService if command == Command.NEW_SERVICE else EditService)(convert.entry_of(service, key))

    def _has_server(self, key: ServiceKey, destination: Destination) -> bool:
        servers = self._state(convert.identity_of(key)).servers
        return any(state.server.endpoint == Endpoint(destination.address, destination.port) for state in servers)

    def _key(self, identity: ServiceId) -> ServiceKey:
        key = convert.key_of(identity)
        if key is None:
            raise OSError(errno.EPROTONOSUPPORT, "unsupported protocol")
        return self._serving(key)

    def set_timeouts(self, timeouts: PlaneTimeouts) -> None:
        self._request(schema.Table(timeouts=timeouts, show=False))

    def zero(self, identity: ServiceId | None) -> None:
        if identity is None:
            self._request(schema.Table(zero_all=True))
            return
        self._state(identity)  # the daemon would not report a missing service
        self._request(schema.Table(zero=self._key(identity)))

    def flush(self) -> None:
        """Remove every service. The daemon then restores the configured ones."""
        keys = [state.service.key for state in self._read().services.values()]
        failures = []
        for first in range(0, len(keys), BATCH):
            batch = keys[first : first + BATCH]
            reply = self._request(schema.Table(operations=[DeleteService(key) for key in batch], show=False))
            for key, reason, kind in zip(batch, reply.refused, reply.kinds, strict=True):
                if reason and kind != Kind.NO_SERVICE:
                    failures.append(f"cannot remove {key}: {reason}")
        if failures:
            raise ControlError("\n".join(failures))

    def start_daemon(self, daemon: Daemon) -> None:
        raise OSError(errno.EOPNOTSUPP, "add lvs_sync_daemon to the configuration")

    def stop_daemon(self, daemon: Daemon) -> None:
        raise OSError(errno.EOPNOTSUPP, "remove lvs_sync_daemon from the configuration")
