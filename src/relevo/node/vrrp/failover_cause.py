"""Determines, on the node that took over, why the previous master was lost.

Adverts show only whether the master stepped down (priority 0) or timed out. The underlying cause is the last value of the
takeover's ``Reason``, and is updated as evidence arrives. Each source takes precedence over those above it:

    source                      stepped down                        timed out
    adverts only                planned failover, stop or FAULT     crash or network partition
    ARP, neighbour discovery                                        host reachable or unreachable
    ICMP, for unicast peers     no VRRP daemon on the host          no VRRP daemon on the host
    hellos (``directors``)      the reported cause                  the reported cause; daemon alive; network partition

keepalived reports no cause, so the last row does not apply to it. Times are monotonic.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.fsm.fault_kinds import FaultKind
from relevo.model.readiness import MAX_NAME
from relevo.model.reason import Reason, ReasonKind
from relevo.model.vrrp_state import VrrpState, router_number
from relevo.node.cluster.hello import Hello, unpack_routers
from relevo.node.cluster.peer_table import LOST_S, UNREACHABLE_S, Peer, PeerTable, sanitised
from relevo.node.vrrp.effects import HostProbed, InstanceChanged, PeerChanged
from relevo.node.vrrp.router import Router
from relevo.non_utf8 import truncate

TAKEOVERS: Final = (ReasonKind.MASTER_TIMED_OUT, ReasonKind.MASTER_STEPPED_DOWN, ReasonKind.MASTER_LOWER)
"""Reason kinds that denote a takeover from another master."""
NETWORK_CAUSES: Final = (
    ReasonKind.TIMEOUT_CAUSE_UNKNOWN,
    ReasonKind.STEP_DOWN_CAUSE_UNKNOWN,
    ReasonKind.HOST_DOWN,
    ReasonKind.HOST_UP,
    ReasonKind.DAEMON_DOWN,
)
"""Causes that can be determined without a hello, from least to most specific."""
EVIDENCE_S: Final = 30.0
"""Seconds after a takeover during which network evidence is used; later, the host may have been powered off."""
_BY_ICMP: Final[dict[str, ReasonKind]] = {
    ReasonKind.NO_VRRP_DAEMON: ReasonKind.DAEMON_DOWN,
    ReasonKind.HOST_UNREACHABLE: ReasonKind.HOST_DOWN,
}
LATE_S: Final = 1.0
"""Seconds by which a step-down may be recorded after the takeover: a planned failover ends at the new master's first advert."""

Event = InstanceChanged | PeerChanged | HostProbed


class Amended(msgspec.Struct, frozen=True, tag=True):
    """More specific reasons for takeovers: the instance, its previous reason and its new one."""

    takeovers: list[tuple[str, Reason, Reason]]


class _Unexplained(msgspec.Struct):
    """A takeover whose cause may still be found. ``peer_address`` is the source address of the master's hellos, if any."""

    reason: Reason
    number: int
    at: float
    peer_address: str


class Takeovers:
    """The last takeover of each instance while its cause is unknown."""

    def __init__(self, table: PeerTable) -> None:
        self._peers = table.rows
        self._unexplained: dict[str, _Unexplained] = {}  # by instance
        self._last_cause: Reason | None = None  # that the last hello has supplied

    def begin(self, instance: str, number: int, reason: Reason, silence_s: float, now: float) -> Reason:
        """Record that an instance became master; return its reason with the best cause known so far.

        ``silence_s`` is the time for which the previous master was silent; 0 unless it has timed out.
        """
        self._unexplained.pop(instance, None)
        if reason.kind not in TAKEOVERS:
            return reason
        takeover = _Unexplained(reason, number, now, self._hello_source_of(instance, master_of(reason), now - silence_s))
        peer = self._peers.get(takeover.peer_address) or Peer()
        cause = _reported_cause(peer.hello, peer.since, takeover) if peer.hello else None
        if reason.kind == ReasonKind.MASTER_LOWER:
            return _explain_preemption(reason, cause)
        if cause is not None:
            return _with_cause(reason, cause)
        # A crashed master can have sent hellos for one interval after its last advert, but not in the last third of the
        # timeout. A hello in that period shows that its daemon was still running.
        if peer.hello and peer.since > now - silence_s / 3:
            return _with_cause(reason, Reason(ReasonKind.DAEMON_UP))
        self._unexplained[instance] = takeover
        return reason

    def _hello_source_of(self, instance: str, master: str, last_advert_at: float) -> str:
        """Return the source address of a master's hellos. Its adverts may use another address, such as a link-local one."""
        if master in self._peers and self._peers[master].hello:
            return master
        name = truncate(instance, MAX_NAME)
        claims = [(peer.master_at[name], address) for address, peer in self._peers.items() if name in peer.master_at]
        return max(claims)[1] if claims and last_advert_at - max(claims)[0] <= LOST_S else ""

    def receive(self, address: str, hello: Hello, now: float) -> list[Amended]:
        """Process a hello that the peer table has not stored yet; return the takeovers from that peer that it explains."""
        peer, amended = self._peers[address], []
        is_same_daemon = peer.hello is not None and hello.started_at == peer.hello.started_at
        for instance, takeover in list(self._unexplained.items()):
            if takeover.peer_address != address:
                continue
            cause = _reported_cause(hello, now, takeover)
            if cause is None and is_same_daemon and takeover.reason.kind == ReasonKind.MASTER_TIMED_OUT:
                cause = Reason(ReasonKind.WAS_PARTITIONED if now - peer.since > UNREACHABLE_S else ReasonKind.DAEMON_UP)
            if cause is not None:
                amended.append((instance, takeover.reason, _with_cause(takeover.reason, cause)))
            if cause is not None or not is_same_daemon:
                del self._unexplained[instance]
        self._last_cause = cause_of(amended[0][2]) if amended else None
        return [Amended(amended)] if amended else []

    def add_evidence(self, master: str, cause: ReasonKind, now: float) -> list[Amended]:
        """Process network evidence about a previous master's host; ``cause`` is one of ``NETWORK_CAUSES``."""
        amended = []
        for instance, takeover in self._unexplained.items():
            previous = takeover.reason
            if master_of(previous) != master or now - takeover.at > EVIDENCE_S:
                continue
            # Host reachability explains only a timeout: a master that stepped down was up when it sent priority 0.
            explains = previous.kind == ReasonKind.MASTER_TIMED_OUT or cause is ReasonKind.DAEMON_DOWN
            if explains and NETWORK_CAUSES.index(cause) > NETWORK_CAUSES.index(cause_of(previous).kind):
                takeover.reason = _with_cause(previous, Reason(cause))
                amended.append((instance, previous, takeover.reason))
        return [Amended(amended)] if amended else []

    def explain(self, event: Event, routers: Mapping[str, Router], now: float) -> Iterator[Event | Amended]:
        """Yield the messages for an event of the engine: the event with its cause, and the takeovers that it explains."""
        match event:
            case InstanceChanged(name=name, state=VrrpState.MASTER, reason=reason):
                router = routers[name]
                silence_s = router.machine.silence_s if reason.kind == ReasonKind.MASTER_TIMED_OUT else 0.0
                number = router_number(router.instance.virtual_router_id, router.ordinal)
                yield replace(event, reason=self.begin(name, number, reason, silence_s, now))
            case HostProbed(address=address, replies=replies):
                yield from self.add_evidence(address, ReasonKind.HOST_UP if replies else ReasonKind.HOST_DOWN, now)
            case PeerChanged(address=address, reason=Reason(kind=kind)) if kind in _BY_ICMP:
                yield from self.add_evidence(address, _BY_ICMP[kind], now)
                yield event
            case PeerChanged(address=address, heard=heard) if hello := self._peers[address].hello:
                yield replace(event, reason=self._last_cause if heard else hello.ending and sanitised(hello.ending))
            case _:
                yield event


def master_of(reason: Reason) -> str:
    """Return the address of the previous master from a reason in ``TAKEOVERS``."""
    return str(reason.values[0])


def cause_of(reason: Reason) -> Reason:
    """Return why the previous master timed out or stepped down."""
    cause = reason.values[-1]
    assert isinstance(cause, Reason)
    return cause


def _explain_preemption(reason: Reason, reported: Reason | None) -> Reason:
    """If a failed check has lowered the master's priority, that check is the cause of the failover."""
    if reported is None or reported.kind != FaultKind.SCRIPT_FAILED:
        return reason
    return Reason(ReasonKind.MASTER_STEPPED_DOWN, (master_of(reason), reported))


def _reported_cause(hello: Hello, received_at: float, takeover: _Unexplained) -> Reason | None:
    """Return the step-down reason that a peer reports for this instance. Events after the takeover are ignored."""
    for departure in hello.departures:
        if takeover.number in unpack_routers(departure.routers) and received_at - departure.ago_s <= takeover.at + LATE_S:
            return sanitised(departure.reason)
    # An exiting daemon sends priority 0 immediately, so its exit explains a step-down at that time, but not a timeout.
    is_near = takeover.reason.kind == ReasonKind.MASTER_STEPPED_DOWN and abs(received_at - takeover.at) <= LOST_S
    return sanitised(hello.ending) if is_near and hello.ending is not None else None


def _with_cause(reason: Reason, cause: Reason) -> Reason:
    return Reason(reason.kind, (*reason.values[:-1], cause))
