"""Detects unicast peers that receive no adverts and therefore could not take over.

A backup sends nothing, so a master can detect its absence only from network errors. A host without a VRRP daemon responds to
adverts with an ICMP error (RFC 1122 §3.2.2.1, RFC 4443 §3.4), and a host that is down does not reply to ARP. A firewall may drop
such errors, so their absence proves nothing.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import ClassVar, Final

import msgspec

from relevo.fsm.base import earliest
from relevo.model import Configuration
from relevo.model.reason import Reason, Why
from relevo.node.vrrp.effects import PeerChanged, ProbePeer
from relevo.node.vrrp.inputs import PeersUnreachable

REPORT_AFTER_S: Final = 5.0
"""Seconds for which errors must continue before a peer is reported: a restart of its daemon takes less."""
QUIET_S: Final = 10.0
"""Seconds of adverts without an error after which a peer is considered up again. ARP failures occur every 4 s."""
PROBE_INTERVAL_S: Final = 10.0
"""Seconds between two probes of each peer. Without probes, the kernel trusts a neighbour entry for 45 s."""


class UnreachablePeer(msgspec.Struct):
    """A peer for which adverts cause errors, from ``since`` until ``last_at``."""

    reason: Reason
    since: float
    last_at: float
    reported: bool = False


class UnicastPeerMonitor:
    """The errors of unicast peers. ``advertised_to`` returns the peers that get adverts now, with the index of their link."""

    INPUTS: ClassVar[tuple[type, ...]] = (PeersUnreachable,)

    def __init__(self, advertised_to: Callable[[], Mapping[str, int]]) -> None:
        self._advertised_to = advertised_to
        self._errors: dict[str, UnreachablePeer] = {}
        self._quiet_s = QUIET_S
        self._directors: frozenset[str] = frozenset()  # these send hellos, which are more informative than errors
        self._probe_at: float | None = None

    @property
    def missing(self) -> dict[str, UnreachablePeer]:
        return {address: peer for address, peer in self._errors.items() if peer.reported}

    def configure(self, configuration: Configuration, now: float) -> None:
        unicast = any(instance.unicast_peers for instance in configuration.vrrp_instances)
        self._probe_at = (self._probe_at or now) if unicast else None
        self._directors = frozenset(configuration.directors.addresses)
        intervals = (instance.advert_interval_s for instance in configuration.vrrp_instances)
        self._quiet_s = max(QUIET_S, 3 * max(intervals, default=0.0))  # errors come no more often than adverts

    def receive(self, missed: PeersUnreachable, now: float) -> list[PeerChanged | ProbePeer]:
        """Record the errors of adverts; report each peer whose errors have lasted for ``REPORT_AFTER_S``."""
        return [effect for address, reason in missed.reasons.items() for effect in self._record_error(address, reason, now)]

    def _record_error(self, address: str, reason: Reason, now: float) -> list[PeerChanged | ProbePeer]:
        if address in self._directors:
            return []
        peer = self._errors.setdefault(address, UnreachablePeer(reason, now, now))
        peer.reason, peer.last_at = reason, now
        if peer.reported or now - peer.since < REPORT_AFTER_S:
            return []
        peer.reported = True
        return [PeerChanged(address, "", heard=False, reason=reason)]

    def record_advert(self, address: str) -> list[PeerChanged]:
        """Record that a peer has sent an advert, so it is running. An error from a firewall's rejection still applies."""
        peer = self._errors.get(address)
        if peer is None or peer.reason.kind == Why.PROHIBITED:
            return []
        del self._errors[address]
        return [PeerChanged(address, "", heard=True)] if peer.reported else []

    def deadline(self) -> float | None:
        return earliest((self._probe_at, *(peer.last_at + self._quiet_s for peer in self._errors.values())))

    def expire(self, now: float) -> list[PeerChanged | ProbePeer]:
        """Probe the peers, and forget errors that have ended.

        A peer is reported as up only if adverts are still sent to it: otherwise the absence of errors means nothing.
        """
        if (due := self.deadline()) is None or due > now:
            return []
        advertised_to = self._advertised_to()
        probes: list[ProbePeer] = []
        if self._probe_at is not None and self._probe_at <= now:
            self._probe_at = now + PROBE_INTERVAL_S
            probes = [ProbePeer(address, link) for address, link in advertised_to.items() if address not in self._errors]
        ended = {address: peer for address, peer in self._errors.items() if peer.last_at + self._quiet_s <= now}
        for address in ended:
            del self._errors[address]
        returned = (address for address, peer in ended.items() if peer.reported and address in advertised_to)
        return [*probes, *(PeerChanged(address, "", heard=True) for address in returned)]
