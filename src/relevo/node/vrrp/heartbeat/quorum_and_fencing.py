"""Quorum and fencing: the behaviour of a node that has lost its peers and cannot determine whether it is the isolated one.

The configuration selects it:

    no_quorum_policy serve   The node serves, as in VRRP: two masters are better than none.
    no_quorum_policy yield   The node is in FAULT without quorum: heartbeats from most nodes, or an ARP reply from a witness.
    fence_script             The node takes over from a lost master only after the script has powered that master off.

For each lost peer the script goes through these states; each of them ends when the peer is up again::

    fence() ─▶ running ── success ─▶ fenced
                  └────── failure ─▶ pausing ── FENCE_RETRY_S ─▶ ``fence`` may run the script again
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import ClassVar, Final, NamedTuple

from relevo.fsm.base import earliest
from relevo.fsm.faults import Fault, FaultKind
from relevo.fsm.heartbeat import Liveness, PeerLiveness
from relevo.fsm.reporting import ClearProblem, RaiseProblem, raise_or_clear
from relevo.model.problem_kinds import Kind, Level
from relevo.node.vrrp.effects import Effect, Fence
from relevo.node.vrrp.heartbeat.reachability_probe import Host, ReachabilityProber
from relevo.node.vrrp.inputs import Fenced
from relevo.node.vrrp.shared_context import VrrpContext

STARTUP_GRACE_S: Final = 0.5
"""Seconds that nodes get to exchange heartbeats after a start or a reload."""
FENCE_RETRY_S: Final = 5.0
"""Seconds after which a fence script that has failed may run again."""


class _Fencing(NamedTuple):
    """A run of the fence script. It is still running if it has neither ``succeeded`` nor failed, which sets ``retry_at``."""

    succeeded: bool = False
    retry_at: float | None = None


class QuorumAndFencing:
    """Puts a node without quorum into FAULT, and runs the fence script. ``peers`` is the known state of the peers."""

    INPUTS: ClassVar[tuple[type, ...]] = (Fenced, PeerLiveness)

    def __init__(self, context: VrrpContext, prober: ReachabilityProber, peers: Mapping[str, PeerLiveness]) -> None:
        self._context = context
        self._prober = prober
        self._peers = peers
        self._grace_ends_at: float | None = None  # ``None`` when ``STARTUP_GRACE_S`` is over
        self._fencings: dict[str, _Fencing] = {}  # by peer address
        self._unusable_witnesses = ""  # as last reported

    @property
    def fencing_enabled(self) -> bool:
        """Whether a takeover from a lost master waits for the script."""
        return self._context.configuration.directors.fence is not None

    @property
    def requires_quorum(self) -> bool:
        """Whether this node steps down without quorum. A pair without a witness never does: the loss of one would stop both."""
        declared = self._context.configuration.directors
        return declared.yields_without_proof and (len(declared.addresses) > 2 or bool(self._witnesses()))

    # -- no_quorum_policy yield --------------------------------------------------------------------------------

    def configure(self, now: float) -> None:
        """Start the grace period. A node in FAULT without quorum stays there, because a reload does not restore quorum."""
        if self._context.configuration.directors.yields_without_proof and not self._context.faults:
            self._grace_ends_at = now + STARTUP_GRACE_S

    def witnesses_to_probe(self, *, has_lost: bool) -> list[Host]:
        """Return the witnesses if quorum may soon depend on their reply, or if it is needed before a lost master is fenced."""
        return self._witnesses() if self._is_in_minority(Liveness.HEARD) or (has_lost and self.fencing_enabled) else []

    def evaluate(self) -> list[Effect]:
        """Give all routers a fault if this node must yield, and report the witnesses that cannot be probed."""
        witnesses = self._witnesses() if self._context.configuration.directors.witnesses else []
        is_isolated = (
            self.requires_quorum and self._grace_ends_at is None and self._is_in_minority(Liveness.HEARD, Liveness.DOUBTED)
        )
        must_yield = is_isolated and self._prober.any_reachable(witnesses) is False  # ``None``: the replies are still pending
        self._context.faults = (Fault(FaultKind.NO_QUORUM),) if must_yield else ()
        return self._report_unusable(witnesses)

    def _witnesses(self) -> list[Host]:
        """Return the witnesses that can be probed on the interface of any instance."""
        interfaces = dict.fromkeys(instance.interface for instance in self._context.configuration.vrrp_instances)
        return self._prober.witnesses(interfaces)

    def _is_in_minority(self, *counted: Liveness) -> bool:
        """Whether a majority is required, and this node plus the peers in the ``counted`` states is at most half of all."""
        declared = self._context.configuration.directors
        peer_count = sum(self._peers[address].hearing in counted for address in declared.addresses if address in self._peers)
        return declared.yields_without_proof and 2 * (1 + peer_count) <= len(declared.addresses)

    def _report_unusable(self, witnesses: list[Host]) -> list[Effect]:
        usable = {address for _, address in witnesses}
        unusable = " ".join(address for address in self._context.configuration.directors.witnesses if address not in usable)
        if unusable == self._unusable_witnesses:
            return []
        self._unusable_witnesses = unusable
        why = f"{unusable} must be another host in the subnet of a non-virtual address on an instance's interface"
        return [raise_or_clear(Kind.NOT_IN_EFFECT, "witness", why if unusable else "")]

    # -- fence_script ------------------------------------------------------------------------------------------

    def fence(self, address: str) -> list[Effect]:
        """Run the script for a peer, unless it has just run. A node that reaches no witness does not fence."""
        witnesses = self._witnesses()  # of all interfaces: the script affects the whole host, whichever instance triggers it
        if address in self._fencings or (witnesses and not self._prober.any_reachable(witnesses)):
            return []
        self._fencings[address] = _Fencing()
        return [Fence(address)]

    def is_fenced(self, address: str) -> bool:
        """Whether the script has succeeded since the peer was last up."""
        return address in self._fencings and self._fencings[address].succeeded

    def forget(self, address: str) -> None:
        """Discard the run of the script for a peer, so that it can be fenced again."""
        self._fencings.pop(address, None)

    def receive(self, observed: Fenced | PeerLiveness, now: float) -> list[Effect]:
        """Process the result of the script, or an update about a peer for which it has run."""
        address, subject = observed.address, f"director {observed.address}"
        fencing = self._fencings.get(address)
        if fencing is None:
            return []
        match observed:
            case PeerLiveness(hearing=Liveness.HEARD):
                self.forget(address)
                return [ClearProblem(Kind.NOT_FENCED, subject)]
            case Fenced(failure=""):
                self._fencings[address] = fencing._replace(succeeded=True)
                return [ClearProblem(Kind.NOT_FENCED, subject)]
            case Fenced(failure=failure):
                self._fencings[address] = fencing._replace(retry_at=now + FENCE_RETRY_S)
                # The problem lasts until the next result is due, so it expires if the script is no longer needed.
                lasts_s = 2 * FENCE_RETRY_S + self._context.configuration.global_defs.script_timeout_s
                return [RaiseProblem(Kind.NOT_FENCED, subject, failure, Level.CRITICAL, expires_after_s=lasts_s)]
        return []

    # -- time --------------------------------------------------------------------------------------------------

    def deadline(self) -> float | None:
        if not self._fencings:  # the usual case, and this is called after every input
            return self._grace_ends_at
        return earliest((self._grace_ends_at, *(fencing.retry_at for fencing in self._fencings.values())))

    def expire(self, now: float) -> list[Effect]:
        """End the grace period, and the pauses after failures of the script."""
        if self._grace_ends_at is not None and self._grace_ends_at <= now:
            self._grace_ends_at = None
            self._context.needs_reconcile = True
        for address, fencing in list(self._fencings.items()):
            if fencing.retry_at is not None and fencing.retry_at <= now:
                self.forget(address)
                self._context.needs_reconcile = True
        return []
