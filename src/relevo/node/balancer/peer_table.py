"""The peer table, built from hellos: which peers are up, which are silent, and which hellos were rejected.

    time since its last hello    the peer
    ``SILENT_S``                 is reported as silent (``PeerChanged``), once
    ``LOST_S``                   is removed from ``peers``, and so loses its vote
    ``REPLAY_MEMORY_S``          is forgotten; until then a replay of one of its hellos is rejected

A configured peer that has never sent a hello is silent from the moment at which it is passed to ``expect_peers``.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable
from typing import Final, NamedTuple

import msgspec

from relevo.fsm.events import Log
from relevo.fsm.reporting import Incident, ProblemLog, RaiseProblem
from relevo.model.problem_kinds import IncidentKind, Kind
from relevo.node.vrrp.effects import PeerChanged
from relevo.wire.hello import Hello

HELLO_INTERVAL_S: Final = 1.0
SILENT_S: Final = 3.0
"""About as long as a backup waits for its master."""
LOST_S: Final = 5.0
REPLAY_MEMORY_S: Final = 600.0

Effect = Log | RaiseProblem | PeerChanged


class Peer(NamedTuple):
    """A peer's last hello. ``rate`` is its number of new connections per second."""

    hello: Hello
    received_at: float
    rate: float = 0.0


class SilentPeer(NamedTuple):
    """A peer that sends no hellos. Its ``name`` is empty if it has never sent one."""

    name: str
    since: float


class PeerTable(msgspec.Struct):
    """The peers, by address."""

    peers: dict[str, Peer] = {}
    silent: dict[str, SilentPeer] = {}
    refused: Counter[str] = msgspec.field(default_factory=Counter)
    """The number of rejected hellos, by reason."""
    _lost: dict[str, Peer] = {}
    _reported: set[str] = set()  # the ``silent`` peers that have been reported
    _next_report_at: dict[str, float] = {}  # when a peer's invalid hellos may be reported again

    def limited_to(self, addresses: Collection[str]) -> PeerTable:
        """Return a new peer table for a configuration that lists these addresses. This table is not modified."""
        return msgspec.structs.replace(
            self,
            peers={address: peer for address, peer in self.peers.items() if address in addresses},
            silent={address: silence for address, silence in self.silent.items() if address in addresses},
            _reported=self._reported.intersection(addresses),
        )

    def expect_peers(self, addresses: Iterable[str], now: float) -> None:
        """Expect hellos from these addresses: the configured nodes other than this one."""
        self.silent |= {address: SilentPeer("", now) for address in addresses if address not in self.peers}

    # -- hellos ------------------------------------------------------------------------------------------------

    def receive(self, address: str, hello: Hello, own_services: str, now: float) -> list[Effect]:
        """Process a hello. ``own_services`` is the digest of this node's configuration."""
        previous = self.peers.get(address) or self._lost.get(address)
        # Reject replays. The start time is compared first, because a restarted daemon counts from 1 again.
        if previous is not None and (hello.started_at, hello.number) <= (previous.hello.started_at, previous.hello.number):
            self.refused["old"] += 1
            return []
        effects = self._store(address, hello, own_services, now)
        if self.silent.pop(address, None) is not None and address in self._reported:
            self._reported.remove(address)
            effects.append(PeerChanged(address, hello.name, heard=True))
        return effects

    def _store(self, address: str, hello: Hello, own_services: str, now: float) -> list[Effect]:
        """Store a valid hello; log a new peer, or a change of its configuration."""
        previous = self.peers.get(address)
        if previous is None:
            self._lost.pop(address, None)
            self.peers[address] = Peer(hello, now)
            return [Log(f"Peer {hello.name} ({address}) is up")]
        elapsed = now - previous.received_at
        rate = max(0, hello.connections - previous.hello.connections) / elapsed if elapsed > 0 else previous.rate
        self.peers[address] = Peer(hello, now, rate)
        if hello.services == previous.hello.services:
            return []
        comparison = "match" if hello.services == own_services else "differ from"
        return [Log(f"Peer {hello.name} ({address}) changed its configuration: its virtual servers {comparison} this node's")]

    def reject(self, address: str, why: str, now: float) -> list[Effect]:
        """Count a hello that could not be decoded. If its sender is reported as silent, this is the cause: often a wrong key."""
        self.refused[why] += 1
        if address in self._reported and now >= self._next_report_at.get(address, now):
            self._next_report_at[address] = now + HELLO_INTERVAL_S  # rate-limited: any host can send such packets by the thousand
            name = self.silent[address].name if address in self.silent else ""
            subject, text = f"director {name or address}", f"its hellos are rejected: {why}"
            return [RaiseProblem(Kind.PEER_UNREACHABLE, subject, text, expires_after_s=SILENT_S)]
        if self.refused[why] == 1:
            return [Incident(f"Rejected a hello from peer {address}: {why}", kind=IncidentKind.IGNORED)]
        return []

    # -- silence -----------------------------------------------------------------------------------------------

    def expire(self, now: float) -> list[Effect]:
        return [*self._report_silent(now), *self._forget_lost(now)]

    def _report_silent(self, now: float) -> list[PeerChanged]:
        for address, peer in self.peers.items():
            if now - peer.received_at > SILENT_S:
                self.silent[address] = SilentPeer(peer.hello.name, peer.received_at)
        reports = []
        for address, silence in self.silent.items():
            if now - silence.since > SILENT_S and address not in self._reported:
                self._reported.add(address)
                reports.append(PeerChanged(address, silence.name, heard=False))
        return reports

    def _forget_lost(self, now: float) -> list[Log]:
        self._lost = {address: peer for address, peer in self._lost.items() if now - peer.received_at <= REPLAY_MEMORY_S}
        lines: list[Log] = []
        for address, peer in list(self.peers.items()):
            if now - peer.received_at > LOST_S:
                self._lost[address] = self.peers.pop(address)
                text = f"Peer {peer.hello.name} ({address}) is down: no hellos received"
                lines.append(ProblemLog(text, kind=Kind.PEER_UNREACHABLE))
        return lines
