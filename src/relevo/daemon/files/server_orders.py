"""The orders of ``relevo server`` (drain, maint, weight). They outlast reloads, and with ``--keep`` restarts too.

    $ relevo server 192.0.2.1:80 10.0.0.3 drain --keep --reason "disk swap"

``orders.json`` then has, for the next run of the daemon:

    [{"service": "[192.0.2.1]:tcp:80", "server": "10.0.0.3:80", "mode": "drain", "keep": true, "reason": "disk swap", …}]

An order counts at once, also when the disk refuses it. Whoever gave it is told so, and it is written when the disk takes it.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.api import schema
from relevo.errors import ControlError, UnknownName
from relevo.host.files.files import write_at_once
from relevo.host.files.regular_file import without_waiting
from relevo.machines.events import Log
from relevo.machines.said import Hold, Release, Say, hold_if
from relevo.machines.server_health import MAX_WEIGHT
from relevo.model import Configuration, Endpoint, ServerMode, ServerOrder, VirtualServer
from relevo.model.problems import Kind
from relevo.observe.names import is_same, plain, server_and_service
from relevo.octets import in_one_line
from relevo.severity import Severity

NAMED: Final = 20
"""Services or servers in an error."""
MAX_FILE: Final = 64 << 20
"""Longest file that is read, in bytes: a hundred thousand orders with long reasons."""
AGAIN_S: Final = 5.0
"""Seconds until a file that could not be written is tried again."""

Later = Callable[[float, Callable[[], None]], None]
"""Has a function called after some seconds."""


class ServerOrders:
    """The orders that count; ``changed`` is called with them. Those for later runs of the daemon are in ``file``."""

    def __init__(self, file: Path, changed: Callable[[tuple[ServerOrder, ...]], None], say: Say, later: Later) -> None:
        self.present: tuple[ServerOrder, ...] = ()
        self._file = file
        self._changed = changed
        self._say = say
        self._later = later
        self._written: tuple[ServerOrder, ...] = ()  # what a restart would find
        self._refusal = ""  # why the last write failed; empty after a success
        self._tries_again = False  # a timer runs: one is enough, however many writes fail
        self._unknown: list[msgspec.Raw] = []  # entries of a later release, which may run here again: they stay in the file

    def recover(self, configuration: Configuration) -> None:
        """Take over what a former run was told to keep."""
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
        kept = tuple(order for entry in entries if (order := self._read(entry)) is not None)
        self.present = _still_valid(configuration, kept)
        self._written = kept if configuration.virtual_servers else ()  # a daemon for VRRP alone leaves the file as it is
        self.save()
        for order in self.present:
            self._log(order, ", as before the restart")

    def _log(self, order: ServerOrder, more: str = "") -> None:
        self._say(Log(f"relevo server: {order.server} of VS {order.service}: {order.told()}{more}", Severity.NOTICE))

    def _read(self, entry: msgspec.Raw) -> ServerOrder | None:
        """Return an order of the file; ``None`` for one that this release does not know."""
        try:
            order = msgspec.json.decode(entry, type=ServerOrder)
        except msgspec.ValidationError as error:
            self._unknown.append(msgspec.Raw(bytes(entry)))
            self._say(Hold(Kind.ORDERS_LOST, str(self._file), f"an entry is not known, and stays there: {error}"))
            return None
        return order if 0 <= order.weight <= MAX_WEIGHT else None

    def configure(self, configuration: Configuration) -> None:
        """Forget what was said of servers that a reload removed."""
        self._use(_still_valid(configuration, self.present))

    def give(self, request: schema.Server, configuration: Configuration, by: str) -> list[ServerOrder]:
        """Give the order of administrator ``by`` to each server of a request, and return those orders.

        ``UnknownName`` if a name matches no server; then no server gets it.
        """
        reason = request.reason.strip()
        if len(reason) > schema.MAX_REASON:
            raise ControlError(f"a reason has at most {schema.MAX_REASON} characters, not {len(reason)}")
        template = ServerOrder("", "", request.mode, request.weight, request.keep, by, time.time(), in_one_line(reason))
        orders = {(order.service, order.server): order for order in self.present}
        given = []
        for service, endpoint in _servers_of(request, configuration):
            order = replace(template, service=service.name, server=str(endpoint), identity=_identity(service))
            given.append(_after(orders.get((order.service, order.server)), order))
        orders |= {(order.service, order.server): order for order in given}
        # "ready" is the end of an order, and is not kept as one.
        self._use(tuple(order for order in orders.values() if order.mode is not ServerMode.READY))
        for order in given:
            self._log(order)
        self._say(Release(Kind.ORDERS_LOST))  # somebody looks after the servers again
        return given

    def not_kept(self, given: list[ServerOrder]) -> str:
        """Return why a restart would now find something else of these servers than their orders ask for; else nothing."""
        servers = {(order.service, order.server) for order in given}
        differing = set(self._written).symmetric_difference(self._to_keep())
        return self._refusal if any((order.service, order.server) in servers for order in differing) else ""

    def _use(self, orders: tuple[ServerOrder, ...]) -> None:
        if orders != self.present:
            self.present = orders
            self._changed(orders)
        self.save()

    def _to_keep(self) -> tuple[ServerOrder, ...]:
        return tuple(order for order in self.present if order.keep)

    def save(self) -> None:
        """Write the file, if it does not have what is to be kept."""
        kept, refusal = self._to_keep(), ""
        try:
            if kept != self._written:
                self._write([*kept, *self._unknown])
                self._written = kept
        except OSError as error:
            refusal = f"{self._file}: {error.strerror}"
            if not self._tries_again:
                self._tries_again = True
                self._later(AGAIN_S, self._save_again)
        if refusal != self._refusal:
            self._refusal = refusal
            self._say(hold_if(Kind.STATE_NOT_KEPT, "state folder", refusal))

    def _save_again(self) -> None:
        self._tries_again = False
        self.save()

    def _write(self, entries: list[ServerOrder | msgspec.Raw]) -> None:
        if entries:
            write_at_once(self._file, msgspec.json.encode(entries), 0o600)
        else:
            self._file.unlink(missing_ok=True)


def _after(before: ServerOrder | None, order: ServerOrder) -> ServerOrder:
    """Return the order that counts. A mere repetition keeps author and time; one without a reason keeps the former reason."""
    if before is None or str(before) != str(order):
        return order
    order = replace(order, reason=order.reason or before.reason)
    return before if (before.keep, before.reason) == (order.keep, order.reason) else order


def _servers_of(request: schema.Server, configuration: Configuration) -> list[tuple[VirtualServer, Endpoint]]:
    """Return the servers that are meant, each with its service; ``UnknownName`` if one of the names is nobody's."""
    if not 0 <= request.weight <= MAX_WEIGHT:
        raise ControlError(f"a weight is 0 to {MAX_WEIGHT}")
    services = [service for service in configuration.virtual_servers if service.name == request.service]
    services = services or [service for service in configuration.virtual_servers if _is_meant(service, request.service)]
    if not services:
        known = " ".join(str(service.endpoint) for service in configuration.virtual_servers[:NAMED]) or "none"
        raise UnknownName(f"there is no virtual server {request.service}; there is {known}")
    servers = [
        (service, server.endpoint, _names_of_server(server.endpoint, service))
        for service in services
        for server in service.real_servers
    ]
    requested = {_bare(name) for name in request.server.split(",")}
    # All or none: a misprint in the middle would leave half of a rack in service.
    if missing := requested.difference(*(names for _, _, names in servers)):
        unchanged = "nothing is changed: " if missing != requested else ""
        others = " ".join(str(endpoint) for _, endpoint, _ in servers[:NAMED]) or "none"
        raise UnknownName(f"{unchanged}{request.service} has no server {_some(missing)}; it has {others}")
    return [(service, endpoint) for service, endpoint, names in servers if names & requested]


def _bare(name: str) -> str:
    """Return a server without protocol and service, which it may have if its name was copied from a log."""
    server, _service = server_and_service(name)
    _protocol, endpoint = plain(server)
    return endpoint


def _is_meant(service: VirtualServer, name: str) -> bool:
    """Whether an administrator means this service by a name: that of the log, of its group, or an address and port."""
    if name == "all":
        return True
    names = (service.name, service.group, *map(str, service.keys))
    return any(is_same(name, known) for known in names if known)


def _names_of_server(endpoint: Endpoint, service: VirtualServer) -> set[str]:
    """Return a server as the file and ``status`` have it, and its address, which stands for all ports."""
    ports = () if endpoint.port else (key.endpoint.port for key in service.keys)
    return {str(endpoint), endpoint.address, *(str(Endpoint(endpoint.address, port)) for port in ports)}


def _some(names: set[str]) -> str:
    return " ".join(name or "''" for name in sorted(names)[:NAMED])


def _identity(service: VirtualServer) -> str:
    return "" if service.identity == service.name else service.identity


def _still_valid(configuration: Configuration, orders: tuple[ServerOrder, ...]) -> tuple[ServerOrder, ...]:
    """Return the orders for servers that the configuration has, or that may be discovered again, with today's names."""
    if not orders:
        return ()
    # An order without an identity goes by the name: that of an address, or one from the state of a release without identities.
    services = {known: service for service in configuration.virtual_servers for known in (service.name, service.identity)}
    present = {(service.name, str(real.endpoint)) for service in configuration.virtual_servers for real in service.real_servers}
    valid = []
    for order in orders:
        service = services.get(order.identity or order.service)
        if service is not None and (service.discovery is not None or (service.name, order.server) in present):
            valid.append(replace(order, service=service.name, identity=_identity(service)))
    return tuple(valid)
