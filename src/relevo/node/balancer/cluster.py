"""The group of directors that are active together: it exchanges hellos, notices silent directors, and compares their tables.

Each director sends a ``Hello`` every second, with digests of its configuration and of its table. When a director comes or goes,
routers move connections to another one, which must choose the same real servers. So a director whose digest differs from the
majority's withdraws its BGP routes::

    d1   d2   d3   d4       withdraws
    A    A    A    B        d4
    A    A    B    B        none: it takes more than half of all directors, so a tie cannot make all withdraw
    A    A    B    -        d3: a director that announces no route has no vote
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterable, Sequence
from copy import copy
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from relevo.machines.events import Log
from relevo.machines.said import Hold, Incident, Symptom
from relevo.model import Configuration
from relevo.model.problems import Kind, Mishap
from relevo.model.reason import Reason
from relevo.model.table import Desired, ServiceState
from relevo.node.director.effects import DirectorChanged
from relevo.wire.hello import MAX_MASTERS, MAX_NAME, MAX_NAMED, MAX_TEXT, Departure, Hello, shortened

HELLO_S: Final = 1.0
"""Seconds between two hellos."""
SILENT_S: Final = 3.0
"""Seconds without a hello after which a director is reported as silent: about as long as a backup waits for its master."""
LOST_S: Final = 5.0
"""Seconds without a hello after which a director loses its vote."""
REMEMBERED_S: Final = 600.0
"""Seconds for which the last hello of a lost director is kept, to recognise replays of its hellos."""
FILE_PATIENCE_S: Final = 5.0
"""Seconds for which a different configuration is tolerated: directors are reloaded one after the other."""
TABLE_PATIENCE_S: Final = 30.0
"""Seconds for which a different table is tolerated, or longer with slow checks: directors notice a failure at different times."""


class Standing(msgspec.Struct, frozen=True, tag=True):
    """The health of a director: the level of its worst problem, the number of its problems, and the worst one as text."""

    level: str = ""
    problems: int = 0
    worst: str = ""
    why: Reason | None = None
    """The worst problem as a value."""


class Parting(msgspec.Struct, frozen=True, tag=True):
    """Why this node has stopped being master, so that its successor can name the cause in its alert."""

    left: tuple[tuple[bytes, Reason, float], ...] = ()
    """The virtual router ids that it has given up, with the reason and the time."""
    ending: Reason | None = None
    """Why its daemon is stopping, if it is."""


class HelloTaken(msgspec.Struct, frozen=True, tag=True):
    """The latest hello of the director at ``address``."""

    address: str
    hello: Hello


class SendHello(msgspec.Struct, frozen=True):
    """Send this hello to the other directors."""

    hello: Hello


Effect = Log | Hold | SendHello | DirectorChanged


class Peer(msgspec.Struct):
    """Another director's last hello. ``rate`` is its new connections a second."""

    hello: Hello
    heard_at: float
    rate: float = 0.0


class Cluster(msgspec.Struct):
    """This director's view of the group. Other directors are known by their addresses."""

    host: str = ""
    started_at: float = 0.0
    """In Unix seconds."""
    router_id: str = ""
    peers: dict[str, Peer] = {}
    services: str = ""
    """The ``declared_digest`` of this director's configuration."""
    table: str = ""
    """The ``digest`` of its table."""
    connections: int = 0
    rate: float = 0.0
    """New connections a second."""
    silent: dict[str, tuple[str, float]] = {}
    """The expected directors that send no hellos, each with its name, if known, and the start of its silence."""
    standing: Standing = Standing()
    parting: Parting = Parting()
    refused: Counter[str] = msgspec.field(default_factory=Counter)
    """The number of refused hellos, by reason."""
    _lost: dict[str, Peer] = {}  # see ``REMEMBERED_S``
    _announces_differing: bool = False
    _beats: bool = False
    _reported: set[str] = set()  # the silent directors that have been reported
    _refusal_due: dict[str, float] = {}  # when a director's bad hellos may be reported again
    _number: int = 0  # of the last hello sent
    _next_at: float | None = None  # of the next hello; ``None`` without ``directors``
    _connections_before: int = 0  # at the last hello
    _file: _Vote = msgspec.field(default_factory=lambda: _Vote("other virtual servers in their file", FILE_PATIENCE_S))
    _tables: _Vote = msgspec.field(default_factory=lambda: _Vote("another table of servers", TABLE_PATIENCE_S))

    @property
    def name(self) -> str:
        """The name by which the other directors know this one."""
        return self.router_id or self.host

    def copy(self) -> Cluster:
        """Return a copy for ``relevo plan``, which can be reconfigured without affecting this object."""
        return replace(
            self,
            peers=dict(self.peers),
            silent=dict(self.silent),
            _lost=dict(self._lost),
            _reported=set(self._reported),
            _file=copy(self._file),
            _tables=copy(self._tables),
        )

    def configure(self, configuration: Configuration, now: float) -> None:
        """Use this configuration."""
        self.router_id = configuration.global_defs.router_id
        self._announces_differing = configuration.bgp is not None and configuration.bgp.announce_differing
        self._beats = bool(configuration.vrrp_instances)
        addresses = configuration.directors.addresses
        self.silent = {address: state for address, state in self.silent.items() if address in addresses}
        self.peers = {address: peer for address, peer in self.peers.items() if address in addresses}
        self._reported.intersection_update(addresses)
        if not addresses:
            self._next_at = None
            return
        self.services = declared_digest(configuration)
        self._tables.patience_s = max(TABLE_PATIENCE_S, slowest_notice_s(configuration) + FILE_PATIENCE_S)
        self._next_at = now if self._next_at is None else self._next_at

    def await_others(self, addresses: Iterable[str], now: float) -> None:
        """Expect hellos from these addresses: the configured directors other than this one."""
        self.silent |= {address: ("", now) for address in addresses if address not in self.peers}

    def observe(self, observed: Iterable[ServiceState]) -> None:
        """Update the digest and the connection count from the data plane's table."""
        if self._next_at is None:
            return
        states = list(observed)
        self.table = digest(Desired(state.service, tuple(server.server for server in state.servers)) for state in states)
        self.connections = sum(state.traffic.connections for state in states)

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        return self._next_at

    def expire(self, announced: Sequence[str], now: float, masters: Iterable[str] = ()) -> list[Effect]:
        """Send the periodic hello, with this node's routes and master instances, and notice directors that have gone silent."""
        if self._next_at is None or self._next_at > now:
            return []
        self._next_at = max(self._next_at + HELLO_S, now)  # a process that was suspended does not make up for missed hellos
        self._number += 1
        self.rate = max(0, self.connections - self._connections_before) / HELLO_S
        self._connections_before = self.connections
        return [*self._report_silent(now), *self._forget_lost(now), SendHello(self._hello(announced, masters, now))]

    def part(self, parting: Parting, announced: Sequence[str], masters: Iterable[str], now: float) -> list[SendHello]:
        """Send a changed ``Parting`` at once: the successor takes over within the skew time, and then sends its alert."""
        changed = parting != self.parting
        self.parting = parting
        if self._next_at is None or not changed:
            return []
        self._number += 1
        return [SendHello(self._hello(announced, masters, now))]

    def _report_silent(self, now: float) -> list[DirectorChanged]:
        """Report, once, each director that has sent no hello for ``SILENT_S``."""
        for address, peer in self.peers.items():
            if now - peer.heard_at > SILENT_S:
                self.silent[address] = (peer.hello.name, peer.heard_at)
        reports = []
        for address, (name, since) in self.silent.items():
            if now - since > SILENT_S and address not in self._reported:
                self._reported.add(address)
                reports.append(DirectorChanged(address, name, heard=False))
        return reports

    def _forget_lost(self, now: float) -> list[Log]:
        """Move the directors that have sent no hello for ``LOST_S`` from ``peers`` to ``_lost``."""
        self._lost = {address: peer for address, peer in self._lost.items() if now - peer.heard_at <= REMEMBERED_S}
        lost = {address: peer for address, peer in self.peers.items() if now - peer.heard_at > LOST_S}
        for address in lost:
            del self.peers[address]
        self._lost |= lost
        return [
            Symptom(f"director {peer.hello.name} ({address}) is not heard any more", kind=Kind.DIRECTOR_SILENT)
            for address, peer in lost.items()
        ]

    def _hello(self, announced: Sequence[str], masters: Iterable[str], now: float) -> Hello:
        """Return the next hello, with texts and lists cut to the limits of the format."""
        return Hello(
            name=self.name,
            started_at=self.started_at,
            number=self._number,
            services=self.services,
            table=self.table,
            routes=len(announced),
            announced=tuple(announced[:MAX_NAMED]),
            connections=self.connections,
            level=self.standing.level,
            problems=self.standing.problems,
            worst=shortened(self.standing.worst, MAX_TEXT),
            masters=tuple(shortened(name, MAX_NAME) for name in sorted(masters)[:MAX_MASTERS]),
            why=self.standing.why,  # ``worst`` has the same as text, for releases that do not know this field
            departures=tuple(Departure(routers, why, now - at) for routers, why, at in self.parting.left),
            ending=self.parting.ending,
            beats=self._beats,
        )

    def hear(self, address: str, message: Hello | str, now: float) -> list[Effect]:
        """Process a hello. A string in its place is the reason why it could not be decoded."""
        if isinstance(message, str):
            return self._refuse(address, message, now)
        previous = self.peers.get(address) or self._lost.get(address)
        # Refuse replays. The start time is compared first, because a restarted daemon counts from 1 again.
        if previous is not None and (message.started_at, message.number) <= (previous.hello.started_at, previous.hello.number):
            self.refused["old"] += 1
            return []
        effects: list[Effect] = [*self._store(address, message, now)]
        if address in self.silent:
            del self.silent[address]
            if address in self._reported:
                self._reported.remove(address)
                effects.append(DirectorChanged(address, message.name, heard=True))
        return effects

    def _refuse(self, address: str, why: str, now: float) -> list[Effect]:
        """Count a hello that could not be decoded. If its sender is reported as silent, this is the cause: often a wrong key."""
        self.refused[why] += 1
        if address in self._reported and now >= self._refusal_due.get(address, now):
            self._refusal_due[address] = now + HELLO_S  # rate-limited: any host can send such packets by the thousand
            name = self.silent[address][0] if address in self.silent else ""
            return [Hold(Kind.DIRECTOR_SILENT, f"director {name or address}", f"it is not understood: {why}", lasts_s=SILENT_S)]
        return [Incident(f"director {address} is not understood: {why}", kind=Mishap.LEFT_OUT)] if self.refused[why] == 1 else []

    def _store(self, address: str, hello: Hello, now: float) -> list[Log]:
        """Store a valid hello; log a new director, or a change of its configuration."""
        previous = self.peers.get(address)
        if previous is None:
            self._lost.pop(address, None)
            self.peers[address] = Peer(hello, now)
            return [Log(f"director {hello.name} ({address}) is there")]
        elapsed = now - previous.heard_at
        rate = max(0, hello.connections - previous.hello.connections) / elapsed if elapsed > 0 else previous.rate
        self.peers[address] = Peer(hello, now, rate)
        if hello.services == previous.hello.services:
            return []
        verdict = "the same virtual servers as this one" if hello.services == self.services else "other virtual servers"
        return [Log(f"director {hello.name} ({address}) reads another file now, with {verdict}")]

    def differing(self, now: float) -> str:
        """Return why this node must withdraw its routes; empty if it need not. Only directors with routes have a vote."""
        others = [peer.hello for peer in self.peers.values() if peer.hello.routes and peer.hello.table]
        file = self._file.judge(self.services, [hello.services for hello in others], now)
        # A different configuration also makes a different table. It has the shorter patience, so the message names the cause.
        reason = file or self._tables.judge(self.table, [hello.table for hello in others], now)
        return "" if self._announces_differing else reason


class _Vote(msgspec.Struct):
    """Compares one digest of this director with those of the others."""

    subject: str
    """What the majority has, for the message."""
    patience_s: float
    since: float | None = None
    """Since when this director has been outvoted."""

    def judge(self, own_digest: str, others: list[str], now: float) -> str:
        """Return a message if a majority has had another digest for ``patience_s``; otherwise an empty string."""
        commonest, count = Counter(others).most_common(1)[0] if others else (own_digest, 0)
        directors = len(others) + 1
        outvoted = bool(own_digest) and commonest != own_digest and 2 * count > directors
        if not outvoted:
            self.since = None
            return ""
        if self.since is None:
            self.since = now
        return f"{count} of {directors} directors have {self.subject}" if now - self.since >= self.patience_s else ""


def digest(entries: Iterable[Desired]) -> str:
    """Return a digest of a table. Two tables with the same digest send clients to the same servers.

    The order of the servers and their exact weights are left out: they change less than a hundredth of a hash table.
    """
    rows = []
    for entry in entries:
        servers = sorted(f"{server.endpoint} {server.forwarding}" for server in entry.servers if server.weight)
        rows.append((str(entry.service.key), entry.service.scheduler, *sorted(entry.service.scheduler_flags), *servers))
    return _hash(rows)


def declared_digest(configuration: Configuration) -> str:
    """Return a digest of the configured virtual servers, as far as their settings affect clients.

    Discovered servers are left out, because each director learns of them at a different time.
    """
    rows = []
    for service in configuration.virtual_servers:
        settings = (service.name, service.scheduler, service.persistence_timeout_s, *sorted(service.scheduler_flags))
        servers = [f"{real.endpoint} {real.weight} {real.forwarding}" for real in service.possible_servers if not real.source]
        sources = service.discovery.sources if service.discovery is not None else ()
        rows.append((*settings, *sorted(servers), *map(str, sources)))
    return _hash(rows)


def _hash(rows: Iterable[tuple[Any, ...]]) -> str:
    """Directors of different releases compare these digests: neither the rows nor this encoding may change."""
    return hashlib.blake2b(msgspec.msgpack.encode(sorted(rows)), digest_size=4).hexdigest()


def slowest_notice_s(configuration: Configuration) -> float:
    """Return the longest time that any check needs to notice a server that does not answer."""
    checks = (check for server in configuration.possible_servers() for check in server.checks)
    return max((check.timing.silent_s(check.limit_s) for check in checks), default=0.0)
