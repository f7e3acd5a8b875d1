"""The overrides of ``relevo server`` (drain, maint, weight). They survive reloads and, with ``--keep``, restarts.

    $ relevo server 192.0.2.1:80 10.0.0.3 drain --keep --reason "disk swap"

This stores the following in ``orders.json`` for the next run of the daemon:

    [{"service": "[192.0.2.1]:tcp:80", "server": "10.0.0.3:80", "mode": "drain", "keep": true, "reason": "disk swap", …}]

An override takes effect immediately. If the file cannot be written, the command reports that, and the write is retried. Later
releases must be able to read this file: fields of ``ServerOverride`` may be added with a default, but never renamed.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.api import schema
from relevo.daemon.state_store import StateStore
from relevo.errors import ControlError, UnknownName
from relevo.fsm.events import Log
from relevo.fsm.reporting import ClearProblem, RaiseProblem, Reporter
from relevo.fsm.server_health import MAX_WEIGHT
from relevo.host.files.state_file import StateName
from relevo.model import Configuration, Endpoint, ServerMode, ServerOverride, VirtualServer
from relevo.model.cluster_commands import AgedOverride, CommandStamp
from relevo.model.problem_kinds import Kind
from relevo.model.service_names import normalise, server_and_service, split_port
from relevo.model.snapshot import ServiceSnapshot
from relevo.non_utf8 import escape_line
from relevo.observe.resolve_names import ServerIndex, declared_services, resolve_services
from relevo.severity import Severity
from relevo.wire.damaged_json import intact_objects

MAX_LISTED: Final = 20
"""Maximum number of services or servers that an error message lists."""
STAMP_LIFETIME_S: Final = 60.0
"""Seconds for which the last command for a server is remembered. The command of a peer is rejected as late much sooner."""
MAX_CLEARED: Final = 10_000
"""Number of servers whose last ``ready`` command is remembered. Discovered servers could otherwise accumulate."""

Listener = Callable[[tuple[ServerOverride, ...]], None]


class ServerOverrides:
    """The active overrides. ``changed`` receives all of them after each change; those with ``keep`` are stored in ``state``.

    ``set_ready`` receives the servers of each ``ready`` command, which may change no override.
    """

    def __init__(self, state: StateStore, changed: Listener, report: Reporter, set_ready: Listener = lambda _: None) -> None:
        self.active: tuple[ServerOverride, ...] = ()
        self._state = state
        self._changed = changed
        self._set_ready = set_ready
        self._report = report
        self._stored: tuple[ServerOverride, ...] = ()  # the overrides that were last passed to the state store
        self._written: tuple[ServerOverride, ...] = ()  # the overrides in the file, while a write is pending
        self._unknown: list[msgspec.Raw] = []  # entries from a later release, preserved in case it runs here again
        self._stamps: dict[tuple[str, str], CommandStamp] = {}  # of the last command, by service and server
        self._cleared: dict[tuple[str, str], ServerOverride] = {}  # the servers whose last command was ``ready``

    def recover(self, configuration: Configuration) -> None:
        """Load the overrides that a previous run stored."""
        entries = self._state.load(StateName.OVERRIDES, _decode_entries, _intact_entries, self._report_loss)
        kept = tuple(filter(None, map(self._read, entries or ())))
        self.active = _still_valid(configuration, kept)
        self._stored = kept if configuration.virtual_servers else ()  # a VRRP-only daemon leaves the file unchanged
        self._written = self._stored
        self._save()
        for override in self.active:
            self._log(override, ", restored after the restart")

    def configure(self, configuration: Configuration) -> None:
        """Drop the overrides for servers that a reload removed."""
        self._use(_still_valid(configuration, self.active))

    def select(self, request: schema.Server, configuration: Configuration) -> list[ServerOverride]:
        """Return an override for each server that a request names, without applying it. Raise ``UnknownName`` like ``apply``."""
        selected = _servers_of(request, configuration)
        return [
            ServerOverride(service.name, str(server), request.mode, identity=_identity(service)) for service, server in selected
        ]

    def apply(
        self, request: schema.Server, configuration: Configuration, by: str, stamp: CommandStamp | None = None
    ) -> list[ServerOverride]:
        """Apply and return the overrides that the user ``by`` requests. On ``ControlError``, nothing is changed.

        Only a command for all nodes has a ``stamp``, which tells when it was given.
        """
        reason = request.reason.strip()
        if len(reason) > schema.MAX_REASON:
            raise ControlError(f"the reason is too long: at most {schema.MAX_REASON} characters are allowed, got {len(reason)}")
        if not 0 <= request.weight <= MAX_WEIGHT:
            raise ControlError(f"invalid weight: expected 0 to {MAX_WEIGHT}")
        selected, at = self.select(request, configuration), time.time()
        self._record_command(selected, stamp or CommandStamp(time.monotonic()))
        overrides = {_key(override): override for override in self.active}
        new_overrides = []
        for server in selected:
            override = replace(server, weight=request.weight, keep=request.keep, by=by, at=at, reason=escape_line(reason))
            override = replace(override, all_nodes=stamp is not None)
            new_overrides.append(_merged(overrides.get(_key(override)), override))
        self._execute(new_overrides)
        if request.mode is ServerMode.READY:
            self._set_ready(tuple(new_overrides))
        for override in new_overrides:
            self._log(override)
        self._report(ClearProblem(Kind.OVERRIDES_LOST))  # the operator is managing the overrides again
        return new_overrides

    def for_all_nodes(self, after: tuple[str, str]) -> list[AgedOverride]:
        """Return the commands for all nodes that are in effect, sorted. They include ``ready``, which a peer may have missed."""
        commands, now = self._last_commands(), time.time()
        following = (commands[key] for key in sorted(commands) if key > after)
        return [AgedOverride(command, now - (command.at or 0.0)) for command in following if command.all_nodes]

    def adopt(self, offered: Iterable[AgedOverride], configuration: Configuration, peer: str) -> None:
        """Apply a peer's result of ``for_all_nodes``. For each server, the later command wins."""
        commands, now = self._last_commands(), time.time()
        valid = (aged for aged in offered if 0 <= aged.override.weight <= MAX_WEIGHT and math.isfinite(aged.age_s))
        adopted = []
        for theirs in _still_valid(configuration, tuple(_received(aged, now) for aged in valid)):
            ours = commands.get(_key(theirs))
            if ours is None or (ours.at or 0.0) < (theirs.at or 0.0):
                adopted.append(theirs)
                if str(theirs) != str(ours or ServerMode.READY):
                    self._log(theirs, f", obtained from {peer}")
        self._execute(adopted)

    def _last_commands(self) -> dict[tuple[str, str], ServerOverride]:
        return self._cleared | {_key(override): override for override in self.active}

    def _execute(self, commands: list[ServerOverride]) -> None:
        """Make these the last commands of their servers. A server is never both in ``active`` and in ``_cleared``."""
        active = {_key(override): override for override in self.active}
        for command in commands:
            key = _key(command)
            self._cleared.pop(key, None)
            if command.mode is ServerMode.READY:
                active.pop(key, None)
                self._cleared[key] = command
            else:
                active[key] = command
        for key in list(self._cleared)[:-MAX_CLEARED]:
            del self._cleared[key]
        self._use(tuple(active.values()))

    def _record_command(self, overrides: list[ServerOverride], stamp: CommandStamp) -> None:
        """Record a command as the last one for its servers. Raise ``ControlError`` if it would undo a later command."""
        keys = [_key(override) for override in overrides]
        for service, server in keys:
            if stamp.precedes(self._stamps.get((service, server), stamp)):
                raise ControlError(f"nothing was changed: a later command has set {server} of {service}")
        recent = {key: last for key, last in self._stamps.items() if last.given_at > stamp.given_at - STAMP_LIFETIME_S}
        self._stamps = recent | dict.fromkeys(keys, stamp)

    async def write_error_for(self, overrides: list[ServerOverride]) -> str:
        """Wait for the disk. Return why the file is out of date for any of these overrides, or an empty string."""
        servers = {_key(override) for override in overrides}
        differing = set(self._written).symmetric_difference(self._to_keep())
        if not any(_key(override) in servers for override in differing):
            return ""
        await self._state.wait()
        return self._state.write_error(StateName.OVERRIDES)

    def _save(self) -> None:
        if (kept := self._to_keep()) == self._stored:
            return
        if not self._state.write_error(StateName.OVERRIDES):
            self._written = self._stored
        self._stored, entries = kept, [*kept, *self._unknown]
        # A file that only lacks new overrides is still correct for its servers.
        invalidates = not set(self._written) <= set(kept)
        self._state.write(StateName.OVERRIDES, msgspec.json.encode(entries) if entries else None, invalidates=invalidates)

    def _report_loss(self, reason: str) -> None:
        self._report(RaiseProblem(Kind.OVERRIDES_LOST, str(self._state.directory / StateName.OVERRIDES), reason))

    def _read(self, entry: msgspec.Raw) -> ServerOverride | None:
        """Decode one entry of the file. Return ``None`` if this release does not recognise it."""
        try:
            override = msgspec.json.decode(entry, type=ServerOverride)
        except msgspec.ValidationError as error:
            self._unknown.append(msgspec.Raw(bytes(entry)))
            self._report_loss(f"an unrecognised entry is ignored and left in the file: {error}")
            return None
        return override if 0 <= override.weight <= MAX_WEIGHT else None

    def _use(self, overrides: tuple[ServerOverride, ...]) -> None:
        if overrides != self.active:
            self.active = overrides
            self._changed(overrides)
        self._save()

    def _to_keep(self) -> tuple[ServerOverride, ...]:
        return tuple(override for override in self.active if override.keep)

    def _log(self, override: ServerOverride, suffix: str = "") -> None:
        self._report(
            Log(f"relevo server: {override.server} of VS {override.service}: {override.describe()}{suffix}", Severity.NOTICE)
        )


def _key(override: ServerOverride) -> tuple[str, str]:
    return override.service, override.server


def _received(aged: AgedOverride, now: float) -> ServerOverride:
    """Return a peer's override with its time on this node's clock, and with texts that fit on one line of the log."""
    override, at = aged.override, now - min(max(aged.age_s, 0.0), now)
    return replace(override, at=at, by=escape_line(override.by), reason=escape_line(override.reason))


def _decode_entries(content: bytes) -> list[msgspec.Raw]:
    content.decode()  # ``Raw`` accepts invalid UTF-8
    return msgspec.json.decode(content, type=list[msgspec.Raw])


def _intact_entries(content: bytes) -> list[msgspec.Raw]:
    return [msgspec.Raw(msgspec.json.encode(override)) for _, override in intact_objects(content, ServerOverride)]


def _merged(before: ServerOverride | None, override: ServerOverride) -> ServerOverride:
    """Return the effective override. A repetition keeps the author and time; one without a reason keeps the previous reason."""
    if before is None or str(before) != str(override):
        return override
    override = replace(override, reason=override.reason or before.reason, all_nodes=override.all_nodes or before.all_nodes)
    return before if replace(override, by=before.by, at=before.at, weight=before.weight) == before else override


def _servers_of(request: schema.Server, configuration: Configuration) -> list[tuple[VirtualServer, Endpoint]]:
    """Return the servers in a request, each with its service. Raise ``UnknownName`` if a name matches none."""
    members = _services_named(request.service, configuration)
    index, pools = ServerIndex(members), {member.name for member in members}
    found = {name: _servers_named(name, index) for name in map(_bare, request.server.split(","))}
    services = (service for service in configuration.virtual_servers if service.name in pools)
    servers = [(service, real) for service in services for real in service.real_servers]
    # All or nothing: otherwise a typo in the list would leave half a rack in service.
    if missing := sorted(name for name in found if not found[name]):
        unchanged = "nothing was changed: " if len(missing) < len(found) else ""
        unknown = _listed(name or "''" for name in missing)
        existing = _listed(real.display_name or real.endpoint for _, real in servers)
        raise UnknownName(f"{unchanged}{request.service} has no real server {unknown}; available: {existing}")
    chosen = {server for named in found.values() for server in named}
    return [(service, real.endpoint) for service, real in servers if (service.name, str(real.endpoint)) in chosen]


def _services_named(name: str, configuration: Configuration) -> list[ServiceSnapshot]:
    """Return all members of the named services, or raise ``UnknownName``. The exact name in the log selects only one service."""
    declared = declared_services(configuration)
    named = [member for member in declared if name in ("all", member.name)] or resolve_services(declared, name)
    if not named:
        available = _listed(service.display_name or service.keys[0].socket_address for service in configuration.virtual_servers)
        raise UnknownName(f"unknown virtual server {name}; available: {available}")
    pools = {member.name for member in named}
    return [member for member in declared if member.name in pools]


def _servers_named(name: str, index: ServerIndex) -> list[tuple[str, str]]:
    """Return the service name and the configured endpoint of each matching server."""
    servers = [(member.name, real.endpoint) for member, real in index.resolve(name)]
    # Elsewhere port 0 matches every port. An override must affect only a server without a port.
    return [server for server in servers if server[1] == name] if name.endswith(":0") and split_port(name)[0] else servers


def _bare(name: str) -> str:
    """Strip the protocol and service that a server name copied from the log may include."""
    server, _service = server_and_service(name)
    _protocol, endpoint = normalise(server)
    return endpoint


def _listed(names: Iterable[object]) -> str:
    return " ".join(map(str, islice(names, MAX_LISTED))) or "none"


def _identity(service: VirtualServer) -> str:
    return "" if service.identity == service.name else service.identity


def _still_valid(configuration: Configuration, overrides: tuple[ServerOverride, ...]) -> tuple[ServerOverride, ...]:
    """Return the overrides for servers that are configured or may be discovered again, with the current service names."""
    if not overrides:
        return ()
    # An override without an identity is matched by name: its service has one address, or an older release stored it.
    services = {name: service for service in configuration.virtual_servers for name in (service.name, service.identity)}
    present = {(service.name, str(real.endpoint)) for service in configuration.virtual_servers for real in service.real_servers}
    valid = []
    for override in overrides:
        service = services.get(override.identity or override.service)
        if service is not None and (service.discovery is not None or (service.name, override.server) in present):
            valid.append(replace(override, service=service.name, identity=_identity(service)))
    return tuple(valid)
