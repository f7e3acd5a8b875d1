"""Determines, on the node that took over, why the previous master was lost.

Adverts show only whether the master stepped down (priority 0) or timed out. The underlying cause is the last value of the
takeover's ``Reason``, and is updated as evidence arrives. Each source takes precedence over those above it:

    source                      stepped down                        timed out
    adverts only                planned failover, stop or FAULT     crash or network partition
    ARP, neighbour discovery                                        host reachable or unreachable
    ICMP, for unicast peers     no VRRP daemon on the host          no VRRP daemon on the host
    hellos (``directors``)      the reported cause                  the reported cause; daemon alive; network partition

keepalived and older releases report no cause, so the last row does not apply to them. Times are monotonic.
"""

from __future__ import annotations

from typing import Final

import msgspec

from relevo.model.reason import Reason, Why
from relevo.node.balancer.peer_table import LOST_S, SILENT_S
from relevo.non_utf8 import escape_line
from relevo.wire.hello import MAX_NAME, Hello, truncate

TAKEOVERS: Final = (Why.MASTER_TIMED_OUT, Why.MASTER_STEPPED_DOWN, Why.MASTER_LOWER)
"""Reason kinds that denote a takeover from another master."""
NETWORK_CAUSES: Final = (Why.TIMEOUT_CAUSE_UNKNOWN, Why.STEP_DOWN_CAUSE_UNKNOWN, Why.HOST_DOWN, Why.HOST_UP, Why.DAEMON_DOWN)
"""Causes that can be determined without a hello, from least to most specific."""
EVIDENCE_S: Final = 30.0
"""Seconds after a takeover during which network evidence is used; later, the host may have been powered off."""
LATE_S: Final = 1.0
"""Seconds by which a step-down may be recorded after the takeover: a planned failover ends at the new master's first advert."""


class Amended(msgspec.Struct, frozen=True):
    """A more specific ``reason`` for the takeover of ``instance``, and the reason that it replaces."""

    instance: str
    previous: Reason
    reason: Reason


class _Hello(msgspec.Struct, frozen=True):
    hello: Hello
    at: float


class _Claim(msgspec.Struct, frozen=True):
    """The last time that a peer's hello listed it as master of an instance."""

    peer_address: str
    at: float


class _Unexplained(msgspec.Struct):
    """A takeover whose cause may still be found. ``peer_address`` is the source address of the master's hellos, if any."""

    reason: Reason
    router_id: int
    at: float
    peer_address: str


class Takeovers:
    """The last takeover of each instance while its cause is unknown, and the last hello of each peer."""

    def __init__(self) -> None:
        self._unexplained: dict[str, _Unexplained] = {}  # by instance
        self._last_hellos: dict[str, _Hello] = {}  # by peer address
        self._claims: dict[str, _Claim] = {}  # by instance name, shortened as in hellos

    def begin(self, instance: str, router_id: int, reason: Reason, now: float) -> Reason:
        """Record that an instance became master; return its reason with the best cause known so far."""
        self._unexplained.pop(instance, None)
        if reason.kind not in (Why.MASTER_TIMED_OUT, Why.MASTER_STEPPED_DOWN):
            return reason
        silence_s = _silence_s(reason)
        peer_address = self._hello_source_of(instance, master_of(reason), last_advert_at=now - silence_s)
        takeover = _Unexplained(reason, router_id, now, peer_address)
        if (received := self._last_hellos.get(peer_address)) is not None:
            if (cause := _reported_cause(received, takeover)) is not None:
                return _with_cause(reason, cause)
            # A crashed master can have sent hellos for one interval after its last advert, but not in the last third of the
            # timeout. A hello in that period shows that its daemon was still running.
            if received.at > now - silence_s / 3:
                return _with_cause(reason, Reason(Why.DAEMON_UP))
        self._unexplained[instance] = takeover
        return reason

    def _hello_source_of(self, instance: str, master: str, last_advert_at: float) -> str:
        """Return the source address of a master's hellos. Its adverts may use another address, such as a link-local one."""
        if master in self._last_hellos:
            return master
        claim = self._claims.get(truncate(instance, MAX_NAME))
        return claim.peer_address if claim is not None and last_advert_at - claim.at <= LOST_S else ""

    def receive(self, peer_address: str, hello: Hello, now: float) -> list[Amended]:
        """Process a peer's hello; return the takeovers from that peer that it explains."""
        before, received = self._last_hellos.get(peer_address), _Hello(hello, now)
        self._last_hellos[peer_address] = received
        self._update_claims(peer_address, hello, now)
        if before is None:
            return []
        is_same_daemon = hello.started_at == before.hello.started_at
        amended = []
        for instance, takeover in list(self._unexplained.items()):
            if takeover.peer_address != peer_address:
                continue
            cause = _reported_cause(received, takeover)
            if cause is None and is_same_daemon and takeover.reason.kind == Why.MASTER_TIMED_OUT:
                cause = Reason(Why.WAS_PARTITIONED if now - before.at > SILENT_S else Why.DAEMON_UP)
            if cause is not None:
                amended.append(Amended(instance, takeover.reason, _with_cause(takeover.reason, cause)))
            if cause is not None or not is_same_daemon:
                del self._unexplained[instance]
        return amended

    def _update_claims(self, peer_address: str, hello: Hello, now: float) -> None:
        """Renew a peer's master claims, and remove those that were not repeated within ``LOST_S``."""
        for instance, claim in list(self._claims.items()):
            if claim.peer_address == peer_address and now - claim.at > LOST_S:
                del self._claims[instance]
        self._claims |= dict.fromkeys(hello.masters, _Claim(peer_address, now))

    def add_evidence(self, master: str, cause: Why, now: float) -> list[Amended]:
        """Process network evidence about a previous master's host; ``cause`` is one of ``NETWORK_CAUSES``."""
        amended = []
        for instance, takeover in self._unexplained.items():
            previous = takeover.reason
            if master_of(previous) != master or now - takeover.at > EVIDENCE_S:
                continue
            # Host reachability explains only a timeout: a master that stepped down was up when it sent priority 0.
            explains = previous.kind == Why.MASTER_TIMED_OUT or cause is Why.DAEMON_DOWN
            if explains and NETWORK_CAUSES.index(cause) > NETWORK_CAUSES.index(cause_of(previous).kind):
                takeover.reason = _with_cause(previous, Reason(cause))
                amended.append(Amended(instance, previous, takeover.reason))
        return amended

    def exit_reason_of(self, peer_address: str) -> Reason | None:
        """Return why a peer's daemon exited, if its last hello reported that."""
        last = self._last_hellos.get(peer_address)
        return _sanitised(last.hello.ending) if last is not None and last.hello.ending is not None else None


def master_of(reason: Reason) -> str:
    """Return the address of the previous master from a reason in ``TAKEOVERS``."""
    return str(reason.values[0])


def cause_of(reason: Reason) -> Reason:
    """Return why the previous master timed out or stepped down."""
    cause = reason.values[-1]
    assert isinstance(cause, Reason)
    return cause


def _silence_s(reason: Reason) -> float:
    """Return how long no advert was received before a takeover. The reason stores this as text: ``3.6 s``."""
    return float(str(reason.values[1]).removesuffix(" s")) if reason.kind == Why.MASTER_TIMED_OUT else 0.0


def _reported_cause(received: _Hello, takeover: _Unexplained) -> Reason | None:
    """Return the step-down reason that a peer reports for this instance. Events after the takeover are ignored."""
    for departure in received.hello.departures:
        if takeover.router_id in departure.routers and received.at - departure.ago_s <= takeover.at + LATE_S:
            return _sanitised(departure.why)
    # An exiting daemon sends priority 0 immediately, so its exit explains a step-down at that time, but not a timeout.
    is_near = takeover.reason.kind == Why.MASTER_STEPPED_DOWN and abs(received.at - takeover.at) <= LOST_S
    return _sanitised(received.hello.ending) if is_near and received.hello.ending is not None else None


def _with_cause(reason: Reason, cause: Reason) -> Reason:
    return Reason(reason.kind, (*reason.values[:-1], cause))


def _sanitised(reason: Reason) -> Reason:
    """Escape a reason from another host so that it fits on one line of a log or email."""
    values = (escape_line(value) if isinstance(value, str) else _sanitised(value) for value in reason.values)
    return Reason(escape_line(reason.kind), tuple(values))
