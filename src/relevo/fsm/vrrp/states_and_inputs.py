"""The states, inputs, effects and counters of a virtual router."""

from __future__ import annotations

import enum

import msgspec

from relevo.fsm.events import Log
from relevo.fsm.fault_kinds import Fault
from relevo.model import VrrpInstance
from relevo.model.reason import Reason
from relevo.model.vrrp_state import VrrpState
from relevo.wire.vrrp import Advert


class Symbol(enum.StrEnum):
    """The inputs and timers of the transition table. Adverts are classified against the router's own priority."""

    START = "start"
    STOP = "stop"
    FAIL = "fail"
    RECOVER = "recover"
    ADVERT_ZERO = "advert_zero"
    ADVERT_HIGHER = "advert_higher"
    ADVERT_LOWER = "advert_lower"
    CLAIM = "claim"
    GROUP_MASTER = "group_master"
    GROUP_BACKUP = "group_backup"
    PLANNED_FAILOVER = "planned_failover"
    OFFER_TAKEOVER = "offer_takeover"
    ALLOW_PREEMPTION = "allow_preemption"
    RECONFIGURE = "reconfigure"
    RESTART = "restart"
    PLANE_READY = "plane_ready"
    STALL = "stall"
    EARLY_TAKEOVER = "early_takeover"
    IMMEDIATE_TAKEOVER = "immediate_takeover"
    MASTER_DOWN_TIMER = "master_down_timer"
    ADVERT_TIMER = "advert_timer"
    GARP_TIMER = "garp_timer"
    REFRESH_TIMER = "refresh_timer"
    EXTRA_GARP_TIMER = "extra_garp_timer"
    LEAVE_TIMER = "leave_timer"
    FINAL_ADVERT_TIMER = "final_advert_timer"
    DEFEND_TIMER = "defend_timer"


# -- inputs -----------------------------------------------------------------------------------------------------------


class Start(msgspec.Struct, frozen=True):
    """Start VRRP. With ``resume`` the router continues as master, after a worker crashed and left its addresses in place."""

    resume: bool = False


class Stop(msgspec.Struct, frozen=True):
    """Stop gracefully; a second stop is immediate. Without ``resign``, a master stops at once and sends no advert."""

    resign: bool = True


class SetFaults(msgspec.Struct, frozen=True):
    """All current faults; empty if there are none."""

    faults: tuple[Fault, ...] = ()


class SetPriority(msgspec.Struct, frozen=True):
    """The effective priority, including tracker weights."""

    priority: int


class AdvertReceived(msgspec.Struct, frozen=True):
    """An advert from ``source`` that passed the checks of RFC 9568 §7.1, or a heartbeat that substitutes for one."""

    advert: Advert
    source: str
    from_heartbeat: bool = False

    @property
    def kind(self) -> str:
        return "heartbeat" if self.from_heartbeat else "advert"


class VipClaimed(msgspec.Struct, frozen=True):
    """Another host, with MAC address ``mac``, used or ``announced`` the VIP ``address``."""

    address: str
    mac: bytes
    announced: bool = True


class StallDetected(msgspec.Struct, frozen=True):
    """This node was stalled for up to ``seconds``, like a paused virtual machine, so adverts may have been lost."""

    seconds: float


class EarlyTakeover(msgspec.Struct, frozen=True):
    """Heartbeats show that the master is gone, so a backup need not wait for its master-down timer."""

    reason: Reason
    silence_s: float


class ImmediateTakeover(msgspec.Struct, frozen=True):
    """No other node can serve the VIPs. With ``outranks_master``, the first advert has priority 254, so the master steps down."""

    reason: Reason
    outranks_master: bool = False


class GroupCommand(msgspec.Struct, frozen=True):
    """The sync group commands a state: MASTER or BACKUP."""

    state: VrrpState


class BeginFailover(msgspec.Struct, frozen=True):
    """Fail over to a router of any priority. Preemption is suppressed until its adverts stop, or until ``AllowPreemption``.

    ``group_wait_s`` is the longest ``failover_wait_s`` in the router's sync group: a backup takes over all members at once.
    """

    group_wait_s: float = 0.0


class OfferTakeover(msgspec.Struct, frozen=True):
    """Let any backup that can forward take over within ``wait_s``. Unlike a planned failover, an offer runs no scripts."""

    wait_s: float


class AllowPreemption(msgspec.Struct, frozen=True):
    """Allow preemption by priority again."""


class SetSynced(msgspec.Struct, frozen=True):
    """Whether this node has every connection of the current master."""

    synced: bool


class SetPlaneReady(msgspec.Struct, frozen=True):
    """Whether the data plane serves the addresses of this router."""

    ready: bool


class Reconfigure(msgspec.Struct, frozen=True):
    """A reload changed the instance's configuration; ``grouped`` is whether it is now in a sync group."""

    instance: VrrpInstance
    grouped: bool


class Restart(msgspec.Struct, frozen=True):
    """Step down and restart as backup, because the router's identity has changed; ``reason`` names the changed setting."""

    reason: Reason


Input = (
    Start
    | Stop
    | SetFaults
    | SetPriority
    | AdvertReceived
    | VipClaimed
    | StallDetected
    | EarlyTakeover
    | ImmediateTakeover
    | GroupCommand
    | BeginFailover
    | OfferTakeover
    | AllowPreemption
    | SetSynced
    | SetPlaneReady
    | Reconfigure
    | Restart
)

# -- effects ----------------------------------------------------------------------------------------------------------


class SendAdvert(msgspec.Struct, frozen=True):
    priority: int


class Announce(msgspec.Struct, frozen=True):
    """Announce each VIP ``count`` times, by gratuitous ARP or unsolicited neighbour advertisement.

    With ``other_interfaces``, announce only the VIPs on interfaces that do not send adverts.
    """

    count: int
    other_interfaces: bool = False


class Transition(msgspec.Struct, frozen=True):
    """The router changed state, because of ``reason``; see also ``VrrpMachine.has_addresses``."""

    before: VrrpState
    after: VrrpState
    reason: Reason


class Handover(msgspec.Struct, frozen=True):
    """A master that keeps its VIPs is now heading for ``target``: INIT or BACKUP, or MASTER after an aborted planned failover."""

    target: VrrpState


class SuccessorSeen(msgspec.Struct, frozen=True):
    """Another router has taken over at this master's request: after a stop, a planned failover or an offer."""


class GroupRequest(msgspec.Struct, frozen=True):
    """A group member's master-down timer fired: request MASTER from the group. A false ``requested`` withdraws the request."""

    requested: bool = True


class LowerPriority(msgspec.Struct, frozen=True):
    """A master received an advert of lower priority from ``source``, so there was a split brain."""

    source: str


class VipConflict(msgspec.Struct, frozen=True):
    """Another host uses the VIPs in a way that indicates a misconfiguration, so the administrator must be alerted."""

    reason: str


class HeartbeatStatusChanged(msgspec.Struct, frozen=True):
    """The status sent in heartbeats changed without a transition, because a planned failover failed."""


Effect = (
    HeartbeatStatusChanged
    | SuccessorSeen
    | SendAdvert
    | Announce
    | Transition
    | Handover
    | GroupRequest
    | LowerPriority
    | VipConflict
    | Log
)


# -- counters ---------------------------------------------------------------------------------------------------------


class Counters(msgspec.Struct):
    """Counters since the router was created; ``refused`` counts discarded adverts by reason."""

    adverts_sent: int = 0
    adverts_received: int = 0
    became_master: int = 0
    released_master: int = 0
    priority_zero_sent: int = 0
    priority_zero_received: int = 0
    address_list_mismatches: int = 0
    unanswered: int = 0
    """Adverts of lower priority or priority 0 that a master did not reply to, because of the rate limit."""
    latest_advert_s: float = 0.0
    """The longest delay in sending an advert."""
    adverts_late: int = 0
    """Adverts that were more than one interval late."""
    refused: dict[str, int] = {}
