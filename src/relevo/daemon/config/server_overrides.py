"""The overrides of ``relevo server`` (drain, maint, weight). They survive reloads and, with ``--keep``, restarts.

    $ relevo server 192.0.2.1:80 10.0.0.3 drain --keep --reason "disk swap"

This stores the following in ``orders.json`` for the next run of the daemon:

    [{"service": "[192.0.2.1]:tcp:80", "server": "10.0.0.3:80", "mode": "drain", "keep": true, "reason": "disk swap", …}]

An override takes effect immediately. If the file cannot be written, the command reports that, and the write is retried. Later
releases must be able to read this file: fields of ``ServerOrder`` may be added with a default, but never renamed.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from itertools import islice
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.api import schema
from relevo.errors import ControlError, UnknownName
from relevo.fsm.events import Log
from relevo.fsm.reporting import Hold, Release, Say, hold_if
from relevo.fsm.server_health import MAX_WEIGHT
from relevo.host.files.atomic_write import write_at_once
from relevo.host.files.regular_file import without_waiting
from relevo.model import Configuration, Endpoint, ServerMode, ServerOrder, VirtualServer
from relevo.model.problems import Kind
from relevo.non_utf8 import in_one_line
from relevo.observe.service_names import is_named, is_same, plain, server_and_service
from relevo.severity import Severity

NAMED: Final = 20
"""Maximum number of services or servers that an error message lists."""
MAX_FILE: Final = 64 << 20
"""Maximum file size in bytes: enough for a hundred thousand overrides with long reasons."""
RETRY_S: Final = 5.0
"""Seconds before a failed write is retried."""

Later = Callable[[float, Callable[[], None]], None]
"""Schedules a function to be called after a delay in seconds."""


class ServerOrders:
    """The active overrides. ``changed`` receives all of them after each change; those with ``keep`` are stored in ``file``."""

    def __init__(self, file: Path, changed: Callable[[tuple[ServerOrder, ...]], None], say: Say, later: Later) -> None:
        self.present: tuple[ServerOrder, ...] = ()
        self._file = file
        self._changed = changed
        self._say = say
        self._later = later
        self._written: tuple[ServerOrder, ...] = ()  # the overrides that a restart would load
        self._write_error = ""  # why the last write failed; empty after a success
        self._retry_pending = False  # one timer is enough, however many writes fail
        self._unknown: list[msgspec.Raw] = []  # entries from a later release, preserved in case it runs here again

    def recover(self, configuration: Configuration) -> None:
        """Load the overrides that a previous run stored."""
        try:
            with open(self._file, "rb", opener=without_waiting) as file:
                entries = msgspec.json.decode(file.read(MAX_FILE), type=list[msgspec.Raw])
        except FileNotFoundError:
            return
        except (OSError, ValueError, RecursionError) as error:  # a ValidationError is a ValueError
            aside = self._file.with_suffix(".unread")  # move it aside, or the next override would overwrite it
            try:
                self._file.rename(aside)
            except OSError:
                aside = self._file
            self._say(Hold(Kind.ORDERS_LOST, str(self._file), f"{error}; its contents are in {aside}"))
            return
        kept = tuple(filter(None, map(self._read, entries)))
        self.present = _still_valid(configuration, kept)
        self._written = kept if configuration.virtual_servers else ()  # a VRRP-only daemon leaves the file unchanged
        self.save()
        for order in self.present:
            self._log(order, ", restored after the restart")

    def configure(self, configuration: Configuration) -> None:
        """Drop the overrides for servers that a reload removed."""
        self._use(_still_valid(configuration, self.present))

    def give(self, request: schema.Server, configuration: Configuration, by: str) -> list[ServerOrder]:
        """Apply an override from the administrator ``by`` to each server in a request, and return the overrides.

        If a name matches no server, raise ``UnknownName`` and change nothing.
        """
        reason = request.reason.strip()
        if len(reason) > schema.MAX_REASON:
            raise ControlError(f"the reason is too long: at most {schema.MAX_REASON} characters are allowed, got {len(reason)}")
        if not 0 <= request.weight <= MAX_WEIGHT:
            raise ControlError(f"invalid weight: expected 0 to {MAX_WEIGHT}")
        template = ServerOrder("", "", request.mode, request.weight, request.keep, by, time.time(), in_one_line(reason))
        orders = {(order.service, order.server): order for order in self.present}
        new_orders = []
        for service, endpoint in _servers_of(request, configuration):
            order = replace(template, service=service.name, server=str(endpoint), identity=_identity(service))
            new_orders.append(_merged(orders.get((order.service, order.server)), order))
        orders |= {(order.service, order.server): order for order in new_orders}
        # "ready" clears an override, and is not stored.
        self._use(tuple(order for order in orders.values() if order.mode is not ServerMode.READY))
        for order in new_orders:
            self._log(order)
        self._say(Release(Kind.ORDERS_LOST))  # the operator is managing the overrides again
        return new_orders

    def not_kept(self, orders: list[ServerOrder]) -> str:
        """Return the last write error if the file is out of date for any of these overrides, otherwise an empty string."""
        servers = {(order.service, order.server) for order in orders}
        differing = set(self._written).symmetric_difference(self._to_keep())
        return self._write_error if any((order.service, order.server) in servers for order in differing) else ""

    def save(self) -> None:
        """Write the file if it is out of date."""
        kept, write_error = self._to_keep(), ""
        try:
            if kept != self._written:
                self._write([*kept, *self._unknown])
                self._written = kept
        except OSError as error:
            write_error = f"{self._file}: {error.strerror}"
            if not self._retry_pending:
                self._retry_pending = True
                self._later(RETRY_S, self._retry)
        if write_error != self._write_error:
            self._write_error = write_error
            self._say(hold_if(Kind.STATE_NOT_KEPT, "state folder", write_error))

    def _retry(self) -> None:
        self._retry_pending = False
        self.save()

    def _write(self, entries: list[ServerOrder | msgspec.Raw]) -> None:
        if entries:
            write_at_once(self._file, msgspec.json.encode(entries), 0o600)
        else:
            self._file.unlink(missing_ok=True)

    def _read(self, entry: msgspec.Raw) -> ServerOrder | None:
        """Decode one entry of the file. Return ``None`` if this release does not recognise it."""
        try:
            order = msgspec.json.decode(entry, type=ServerOrder)
        except msgspec.ValidationError as error:
            self._unknown.append(msgspec.Raw(bytes(entry)))
            self._say(Hold(Kind.ORDERS_LOST, str(self._file), f"an unrecognised entry is ignored and left in the file: {error}"))
            return None
        return order if 0 <= order.weight <= MAX_WEIGHT else None

    def _use(self, orders: tuple[ServerOrder, ...]) -> None:
        if orders != self.present:
            self.present = orders
            self._changed(orders)
        self.save()

    def _to_keep(self) -> tuple[ServerOrder, ...]:
        return tuple(order for order in self.present if order.keep)

    def _log(self, order: ServerOrder, more: str = "") -> None:
        self._say(Log(f"relevo server: {order.server} of VS {order.service}: {order.told()}{more}", Severity.NOTICE))


def _merged(before: ServerOrder | None, order: ServerOrder) -> ServerOrder:
    """Return the effective override. A repetition keeps the author and time; one without a reason keeps the previous reason."""
    if before is None or str(before) != str(order):
        return order
    order = replace(order, reason=order.reason or before.reason)
    return before if (before.keep, before.reason) == (order.keep, order.reason) else order


def _servers_of(request: schema.Server, configuration: Configuration) -> list[tuple[VirtualServer, Endpoint]]:
    """Return the servers in a request, each with its service. Raise ``UnknownName`` if a name matches none."""
    services = _services_named(request.service, configuration)
    servers = [(service, server.endpoint) for service in services for server in service.real_servers]
    names = [_names_of_server(endpoint, service) for service, endpoint in servers]
    requested = {_bare(name) for name in request.server.split(",")}
    # All or nothing: otherwise a typo in the list would leave half a rack in service.
    if missing := requested.difference(*names):
        unchanged = "nothing was changed: " if missing != requested else ""
        unknown = _listed(name or "''" for name in sorted(missing))
        existing = _listed(endpoint for _, endpoint in servers)
        raise UnknownName(f"{unchanged}{request.service} has no real server {unknown}; available: {existing}")
    return [server for server, its_names in zip(servers, names, strict=True) if its_names & requested]


def _services_named(name: str, configuration: Configuration) -> list[VirtualServer]:
    """Return the service with exactly this name, or else all that match it in another notation, or raise ``UnknownName``."""
    declared = configuration.virtual_servers
    services = [service for service in declared if service.name == name]
    services = services or [service for service in declared if _is_meant(service, name)]
    if not services:
        raise UnknownName(f"unknown virtual server {name}; available: {_listed(service.endpoint for service in declared)}")
    return services


def _is_meant(service: VirtualServer, name: str) -> bool:
    """Whether a name matches a service: its name in the log, its group, or an address and port."""
    return name == "all" or is_named(is_same, name, service.name, service.group, *map(str, service.keys))


def _bare(name: str) -> str:
    """Strip the protocol and service that a server name copied from the log may include."""
    server, _service = server_and_service(name)
    _protocol, endpoint = plain(server)
    return endpoint


def _names_of_server(endpoint: Endpoint, service: VirtualServer) -> set[str]:
    """Return a server's names in the file and in ``status``, and its bare address, which matches all ports."""
    ports = () if endpoint.port else (key.endpoint.port for key in service.keys)
    return {str(endpoint), endpoint.address, *(str(Endpoint(endpoint.address, port)) for port in ports)}


def _listed(names: Iterable[object]) -> str:
    return " ".join(map(str, islice(names, NAMED))) or "none"


def _identity(service: VirtualServer) -> str:
    return "" if service.identity == service.name else service.identity


def _still_valid(configuration: Configuration, orders: tuple[ServerOrder, ...]) -> tuple[ServerOrder, ...]:
    """Return the overrides for servers that are configured or may be discovered again, with the current service names."""
    if not orders:
        return ()
    # An override without an identity is matched by name: its service has one address, or an older release stored it.
    services = {name: service for service in configuration.virtual_servers for name in (service.name, service.identity)}
    present = {(service.name, str(real.endpoint)) for service in configuration.virtual_servers for real in service.real_servers}
    valid = []
    for order in orders:
        service = services.get(order.identity or order.service)
        if service is not None and (service.discovery is not None or (service.name, order.server) in present):
            valid.append(replace(order, service=service.name, identity=_identity(service)))
    return tuple(valid)
