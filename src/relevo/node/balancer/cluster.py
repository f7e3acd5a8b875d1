"""Directors that work at the same time: who is there, and whether all have the same virtual servers and the same table.

Routers move connections when a director comes or goes. The next director must choose the same server for them, so one whose table
differs from that of most must announce nothing::

    d1   d2   d3   d4       announces nothing
    A    A    A    B        d4
    A    A    B    B        nobody: more than half of all must agree, so that no two can make everybody withdraw
    A    A    B    none     d3: who announces nothing has no say
"""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterable, Sequence
from copy import copy
from typing import Final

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
"""Seconds between two messages."""
LOST_S: Final = 5.0
"""Seconds without a message after which a director counts no more."""
FILE_PATIENCE_S: Final = 5.0
"""Seconds that other virtual servers are tolerated: all directors read a new file one after the other."""
TABLE_PATIENCE_S: Final = 30.0
"""Seconds that another table is, and longer if checks are slow: those of one director notice a failure sooner than another's."""
REMEMBERED_S: Final = 600.0
"""Seconds for which messages of a director that fell silent stay old: who recorded them could send them again."""
SILENT_S: Final = 3.0
"""Seconds without a message after which a director is told to be silent: about as long as a backup waits for its master."""


class Standing(msgspec.Struct, frozen=True, tag=True):
    """How a director is: the level of its worst problem, their number, and the worst one in words."""

    level: str = ""
    problems: int = 0
    worst: str = ""
    why: Reason | None = None
    """The worst one as a value."""


class Parting(msgspec.Struct, frozen=True, tag=True):
    """What this node has ``left``: VRIDs, why, and when. ``ending`` is why its daemon ends."""

    left: tuple[tuple[bytes, Reason, float], ...] = ()
    ending: Reason | None = None


class SendHello(msgspec.Struct, frozen=True):
    """Send this to the other directors."""

    hello: Hello


Effect = Log | Hold | SendHello | DirectorChanged


class Peer(msgspec.Struct):
    """Another director, as it was heard last. ``rate`` counts its new connections a second."""

    hello: Hello
    heard_at: float
    rate: float = 0.0


def digest(entries: Iterable[Desired]) -> str:
    """Return what two tables have in common only if they send every client to the same server.

    The order of servers and weights that grow are left out: they change less than a hundredth of a hash table.
    """
    described = sorted(
        (
            str(entry.service.key),
            entry.service.scheduler,
            *sorted(entry.service.scheduler_flags),
            *sorted(f"{server.endpoint} {server.forwarding}" for server in entry.servers if server.weight),
        )
        for entry in entries
    )
    return hashlib.blake2b(msgspec.msgpack.encode(described), digest_size=4).hexdigest()


def declared_digest(configuration: Configuration) -> str:
    """Return a digest of what a file declares of its virtual servers, as far as clients notice it.

    Discovered servers are not in it: each director hears of them at a time of its own.
    """
    described = sorted(
        (
            service.name,
            service.scheduler,
            service.persistence_timeout_s,
            *sorted(service.scheduler_flags),
            *sorted(f"{s.endpoint} {s.weight} {s.forwarding}" for s in service.possible_servers if not s.source),
            *(map(str, service.discovery.sources) if service.discovery is not None else ()),
        )
        for service in configuration.virtual_servers
    )
    return hashlib.blake2b(msgspec.msgpack.encode(described), digest_size=4).hexdigest()


def slowest_notice_s(configuration: Configuration) -> float:
    """Return the seconds after which every check has noticed a server that is silent."""
    servers = (server for service in configuration.virtual_servers for server in service.possible_servers)
    return max((check.timing.silent_s(check.limit_s) for server in servers for check in server.checks), default=0.0)


class _Difference(msgspec.Struct):
    """One of the digests: since when most others agree on another one."""

    what: str
    patience_s: float
    since: float | None = None

    def judge(self, own: str, others: list[str], now: float) -> str:
        """Return in words that most others have something else, once they have had it for long enough."""
        common, count = Counter(others).most_common(1)[0] if others else (own, 0)
        directors = len(others) + 1
        differs = bool(own) and common != own and 2 * count > directors
        if not differs:
            self.since = None
            return ""
        self.since = now if self.since is None else self.since
        return f"{count} of {directors} directors have {self.what}" if now - self.since >= self.patience_s else ""


class Cluster(msgspec.Struct):
    """All directors that are heard, by address. This one runs on ``host`` since ``started_at`` (Unix seconds)."""

    host: str = ""
    started_at: float = 0.0
    router_id: str = ""
    peers: dict[str, Peer] = msgspec.field(default_factory=dict)
    services: str = ""
    table: str = ""
    connections: int = 0
    rate: float = 0.0
    """New connections a second."""
    silent: dict[str, tuple[str, float]] = msgspec.field(default_factory=dict)
    """Directors that should be heard: each with its name, if that is known, and since when it is silent."""
    standing: Standing = Standing()
    parting: Parting = Parting()
    refused: Counter[str] = msgspec.field(default_factory=Counter)
    _lost: dict[str, Peer] = msgspec.field(default_factory=dict)  # former peers, whose messages stay old
    _announces_differing: bool = False
    _told: set[str] = msgspec.field(default_factory=set)  # silent directors that were told of
    _refusal_due: dict[str, float] = msgspec.field(default_factory=dict)  # when it is said again that one is not understood
    _number: int = 0
    _next_at: float | None = None
    _counted: int = 0  # connections at the last message
    _file: _Difference = msgspec.field(
        default_factory=lambda: _Difference("other virtual servers in their file", FILE_PATIENCE_S)
    )
    _tables: _Difference = msgspec.field(default_factory=lambda: _Difference("another table of servers", TABLE_PATIENCE_S))

    @property
    def name(self) -> str:
        """What the others call this director."""
        return self.router_id or self.host

    def copy(self) -> Cluster:
        """Return a copy that can be configured without any effect on this one."""
        return replace(
            self,
            peers=dict(self.peers),
            silent=dict(self.silent),
            _lost=dict(self._lost),
            _told=set(self._told),
            _file=copy(self._file),
            _tables=copy(self._tables),
        )

    def configure(self, configuration: Configuration, now: float) -> None:
        """Use this configuration."""
        self.router_id = configuration.global_defs.router_id
        self._announces_differing = configuration.bgp is not None and configuration.bgp.announce_differing
        addresses = configuration.directors.addresses
        self.silent = {address: state for address, state in self.silent.items() if address in addresses}
        if not addresses:
            self._next_at = None
            self.peers.clear()
            return
        self.services = declared_digest(configuration)
        self._tables.patience_s = max(TABLE_PATIENCE_S, slowest_notice_s(configuration) + FILE_PATIENCE_S)
        self._next_at = now if self._next_at is None else self._next_at

    def await_others(self, addresses: Iterable[str], now: float) -> None:
        """Expect to hear these directors: those of the file but this one."""
        self.silent |= {address: ("", now) for address in addresses if address not in self.peers}

    def observe(self, observed: Iterable[ServiceState]) -> None:
        """Take the table of the data plane."""
        if self._next_at is None:
            return
        states = list(observed)
        self.table = digest(Desired(state.service, tuple(server.server for server in state.servers)) for state in states)
        self.connections = sum(state.traffic.connections for state in states)

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        return self._next_at

    def expire(self, announced: Sequence[str], now: float, masters: Iterable[str] = ()) -> list[Effect]:
        """Say hello when it is time, with the routes and instances that this node has, and forget who has not."""
        if self._next_at is None or self._next_at > now:
            return []
        self._next_at = max(self._next_at + HELLO_S, now)  # a process that was stopped says one hello, and not all that it missed
        self._number += 1
        self.rate, self._counted = max(0, self.connections - self._counted) / HELLO_S, self.connections
        return [*self._tell_of_silent(now), *self._forget_lost(now), SendHello(self._hello(announced, masters, now))]

    def part(self, parting: Parting, announced: Sequence[str], masters: Iterable[str], now: float) -> list[SendHello]:
        """Say at once why this node leaves: its successor takes over within a skew time, and sends an alert."""
        is_news, self.parting = parting != self.parting, parting
        if self._next_at is None or not is_news:
            return []
        self._number += 1
        return [SendHello(self._hello(announced, masters, now))]

    def _tell_of_silent(self, now: float) -> list[DirectorChanged]:
        """Tell of each director that has just been silent for long enough, or that was never heard."""
        peers = self.peers.items()
        self.silent |= {address: (peer.hello.name, peer.heard_at) for address, peer in peers if now - peer.heard_at > SILENT_S}
        silent = [(address, name) for address, (name, since) in self.silent.items() if now - since > SILENT_S]
        news = [DirectorChanged(address, name, heard=False) for address, name in silent if address not in self._told]
        self._told.update(change.address for change in news)
        return news

    def _forget_lost(self, now: float) -> list[Log]:
        """Forget the directors that count no more, but for the numbers of their last messages."""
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
        """Return the next message, cut to what it has room for."""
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
            why=self.standing.why,  # beside the words, for releases that read no values
            departures=tuple(Departure(routers, why, now - at) for routers, why, at in self.parting.left),
            ending=self.parting.ending,
        )

    def hear(self, address: str, message: Hello | str, now: float) -> list[Effect]:
        """Take what another director says, or why that is refused. One message after another counts, and none twice."""
        if isinstance(message, str):
            return self._refuse(address, message, now)
        former = self.peers.get(address) or self._lost.get(address)
        # The start comes first: a daemon that was started again counts from 1.
        if former is not None and (message.started_at, message.number) <= (former.hello.started_at, former.hello.number):
            self.refused["old"] += 1
            return []
        effects: list[Effect] = [*self._take(address, message, now)]
        if address in self.silent:
            del self.silent[address]
            if address in self._told:
                self._told.remove(address)
                effects.append(DirectorChanged(address, message.name, heard=True))
        return effects

    def _refuse(self, address: str, why: str, now: float) -> list[Effect]:
        """Count a message that is not understood. Of a director that is silent otherwise, that is the cause: another key."""
        self.refused[why] += 1
        if address in self._told and now >= self._refusal_due.get(address, now):
            self._refusal_due[address] = now + HELLO_S  # anybody can send such messages by the thousand
            name = self.silent[address][0] if address in self.silent else ""
            return [Hold(Kind.DIRECTOR_SILENT, f"director {name or address}", f"it is not understood: {why}", lasts_s=SILENT_S)]
        return [Incident(f"director {address} is not understood: {why}", kind=Mishap.LEFT_OUT)] if self.refused[why] == 1 else []

    def _take(self, address: str, hello: Hello, now: float) -> list[Log]:
        """Keep a new message; return what has changed since the last one."""
        former = self.peers.get(address)
        if former is None:
            self._lost.pop(address, None)
            self.peers[address] = Peer(hello, now)
            return [Log(f"director {hello.name} ({address}) is there")]
        passed = now - former.heard_at
        rate = max(0, hello.connections - former.hello.connections) / passed if passed > 0 else former.rate
        self.peers[address] = Peer(hello, now, rate)
        if hello.services == former.hello.services:
            return []
        verdict = "the same virtual servers as this one" if hello.services == self.services else "other virtual servers"
        return [Log(f"director {hello.name} ({address}) reads another file now, with {verdict}")]

    def differing(self, now: float) -> str:
        """Return why this node is to announce nothing; empty if it may. Only who announces something has a say."""
        others = [peer.hello for peer in self.peers.values() if peer.hello.routes and peer.hello.table]
        file = self._file.judge(self.services, [hello.services for hello in others], now)
        # Another file makes another table: the shorter patience decides first, and names the cause.
        reason = file or self._tables.judge(self.table, [hello.table for hello in others], now)
        return "" if self._announces_differing else reason
