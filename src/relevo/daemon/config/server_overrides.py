"""The orders of ``relevo server`` (drain, maint, weight). They outlast reloads, and with ``--keep`` restarts too.

    $ relevo server 192.0.2.1:80 10.0.0.3 drain --keep --reason "disk swap"

``orders.json`` then has, for the next run of the daemon:

    [{"service": "[192.0.2.1]:tcp:80", "server": "10.0.0.3:80", "mode": "drain", "keep": true, "reason": "disk swap", …}]

An order takes effect at once. If the file cannot be written, the administrator is told, and the write is retried.
Later releases must read this file: a field of ``ServerOrder`` may be added with a default, none may be renamed.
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
"""An error message lists at most so many services or servers."""
MAX_FILE: Final = 64 << 20
"""Longest file that is read, in bytes: a hundred thousand orders with long reasons."""
RETRY_S: Final = 5.0
"""Seconds until a file that could not be written is tried again."""

Later = Callable[[float, Callable[[], None]], None]
"""Has a function called after some seconds."""


class ServerOrders:
    """The orders in force. ``changed`` is called with all of them after each change; those with ``keep`` are also in ``file``."""

    def __init__(self, file: Path, changed: Callable[[tuple[ServerOrder, ...]], None], say: Say, later: Later) -> None:
        self.present: tuple[ServerOrder, ...] = ()
        self._file = file
        self._changed = changed
        self._say = say
        self._later = later
        self._written: tuple[ServerOrder, ...] = ()  # what a restart would find
        self._write_error = ""  # why the last write failed; empty after a success
        self._retry_pending = False  # a timer runs: one is enough, however many writes fail
        self._unknown: list[msgspec.Raw] = []  # entries of a later release, which may run here again: they stay in the file

    def recover(self, configuration: Configuration) -> None:
        """Load the orders that a former run has kept."""
        try:
            with open(self._file, "rb", opener=without_waiting) as file:
                entries = msgspec.json.decode(file.read(MAX_FILE), type=list[msgspec.Raw])
        except FileNotFoundError:
            return
        except (OSError, ValueError, RecursionError) as error:  # a ValidationError is a ValueError
            aside = self._file.with_suffix(".unread")  # the next order would overwrite it
            try:
                self._file.rename(aside)
            except OSError:
                aside = self._file
            self._say(Hold(Kind.ORDERS_LOST, str(self._file), f"{error}; what it has is in {aside}"))
            return
        kept = tuple(filter(None, map(self._read, entries)))
        self.present = _still_valid(configuration, kept)
        self._written = kept if configuration.virtual_servers else ()  # a daemon for VRRP alone leaves the file as it is
        self.save()
        for order in self.present:
            self._log(order, ", as before the restart")

    def configure(self, configuration: Configuration) -> None:
        """Drop the orders for servers that a reload removed."""
        self._use(_still_valid(configuration, self.present))

    def give(self, request: schema.Server, configuration: Configuration, by: str) -> list[ServerOrder]:
        """Give the order of administrator ``by`` to each server of a request, and return those orders.

        ``UnknownName`` if a name matches no server; then no server gets it.
        """
        reason = request.reason.strip()
        if len(reason) > schema.MAX_REASON:
            raise ControlError(f"a reason has at most {schema.MAX_REASON} characters, not {len(reason)}")
        if not 0 <= request.weight <= MAX_WEIGHT:
            raise ControlError(f"a weight is 0 to {MAX_WEIGHT}")
        template = ServerOrder("", "", request.mode, request.weight, request.keep, by, time.time(), in_one_line(reason))
        orders = {(order.service, order.server): order for order in self.present}
        new_orders = []
        for service, endpoint in _servers_of(request, configuration):
            order = replace(template, service=service.name, server=str(endpoint), identity=_identity(service))
            new_orders.append(_merged(orders.get((order.service, order.server)), order))
        orders |= {(order.service, order.server): order for order in new_orders}
        # "ready" is the end of an order, and is not kept as one.
        self._use(tuple(order for order in orders.values() if order.mode is not ServerMode.READY))
        for order in new_orders:
            self._log(order)
        self._say(Release(Kind.ORDERS_LOST))  # somebody looks after the servers again
        return new_orders

    def not_kept(self, orders: list[ServerOrder]) -> str:
        """Return the error of the last write if the file is out of date for the server of one of these orders, else nothing."""
        servers = {(order.service, order.server) for order in orders}
        differing = set(self._written).symmetric_difference(self._to_keep())
        return self._write_error if any((order.service, order.server) in servers for order in differing) else ""

    def save(self) -> None:
        """Write the file, if it does not have what is to be kept."""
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
        """Return an order of the file; ``None`` for one that this release does not know."""
        try:
            order = msgspec.json.decode(entry, type=ServerOrder)
        except msgspec.ValidationError as error:
            self._unknown.append(msgspec.Raw(bytes(entry)))
            self._say(Hold(Kind.ORDERS_LOST, str(self._file), f"an entry is not known, and stays there: {error}"))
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
    """Return the order that counts. A mere repetition keeps author and time; one without a reason keeps the former reason."""
    if before is None or str(before) != str(order):
        return order
    order = replace(order, reason=order.reason or before.reason)
    return before if (before.keep, before.reason) == (order.keep, order.reason) else order


def _servers_of(request: schema.Server, configuration: Configuration) -> list[tuple[VirtualServer, Endpoint]]:
    """Return the servers that a request names, each with its service; ``UnknownName`` if a name matches none."""
    services = _services_named(request.service, configuration)
    servers = [(service, server.endpoint) for service in services for server in service.real_servers]
    names = [_names_of_server(endpoint, service) for service, endpoint in servers]
    requested = {_bare(name) for name in request.server.split(",")}
    # All or none: a misprint in the middle would leave half of a rack in service.
    if missing := requested.difference(*names):
        unchanged = "nothing is changed: " if missing != requested else ""
        unknown = _listed(name or "''" for name in sorted(missing))
        existing = _listed(endpoint for _, endpoint in servers)
        raise UnknownName(f"{unchanged}{request.service} has no server {unknown}; it has {existing}")
    return [server for server, its_names in zip(servers, names, strict=True) if its_names & requested]


def _services_named(name: str, configuration: Configuration) -> list[VirtualServer]:
    """Return the service with exactly this name, else all that have it in another spelling; ``UnknownName`` without any."""
    declared = configuration.virtual_servers
    services = [service for service in declared if service.name == name]
    services = services or [service for service in declared if _is_meant(service, name)]
    if not services:
        raise UnknownName(f"there is no virtual server {name}; there is {_listed(service.endpoint for service in declared)}")
    return services


def _is_meant(service: VirtualServer, name: str) -> bool:
    """Whether an administrator means this service by a name: that of the log, of its group, or an address and port."""
    return name == "all" or is_named(is_same, name, service.name, service.group, *map(str, service.keys))


def _bare(name: str) -> str:
    """Return a server without protocol and service, which it may have if its name was copied from a log."""
    server, _service = server_and_service(name)
    _protocol, endpoint = plain(server)
    return endpoint


def _names_of_server(endpoint: Endpoint, service: VirtualServer) -> set[str]:
    """Return a server as the file and ``status`` have it, and its address, which stands for all ports."""
    ports = () if endpoint.port else (key.endpoint.port for key in service.keys)
    return {str(endpoint), endpoint.address, *(str(Endpoint(endpoint.address, port)) for port in ports)}


def _listed(names: Iterable[object]) -> str:
    return " ".join(map(str, islice(names, NAMED))) or "none"


def _identity(service: VirtualServer) -> str:
    return "" if service.identity == service.name else service.identity


def _still_valid(configuration: Configuration, orders: tuple[ServerOrder, ...]) -> tuple[ServerOrder, ...]:
    """Return the orders for servers that the configuration has, or that may be discovered again, with today's names."""
    if not orders:
        return ()
    # An order without an identity goes by the name: that of an address, or one from the state of a release without identities.
    services = {name: service for service in configuration.virtual_servers for name in (service.name, service.identity)}
    present = {(service.name, str(real.endpoint)) for service in configuration.virtual_servers for real in service.real_servers}
    valid = []
    for order in orders:
        service = services.get(order.identity or order.service)
        if service is not None and (service.discovery is not None or (service.name, order.server) in present):
            valid.append(replace(order, service=service.name, identity=_identity(service)))
    return tuple(valid)
