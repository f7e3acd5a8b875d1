"""What a virtual router can be, hear, do and count: its states, inputs, effects and counters, all as values."""

from __future__ import annotations

import enum

import msgspec

from relevo.fsm.events import Log
from relevo.fsm.faults import Fault
from relevo.model import VrrpInstance
from relevo.model.reason import Reason
from relevo.wire.vrrp import Advert


class State(enum.StrEnum):
    """States of RFC 9568 §6.4 and of keepalived, and two more."""

    INIT = "INIT"
    BACKUP = "BACKUP"
    MASTER = "MASTER"
    FAULT = "FAULT"
    LEAVING = "LEAVING"
    """The router has sent priority 0 and keeps its addresses until the successor sends an advert."""
    HANDING_OVER = "HANDING_OVER"
    """The same for a planned hand-over: then BACKUP, or MASTER again without a successor."""


class Symbol(enum.StrEnum):
    """Columns of the transition table: every input and timer, classified against the router's own priority."""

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
    HAND_OVER = "hand_over"
    RESTORE = "restore"
    RECONFIGURE = "reconfigure"
    RESTART = "restart"
    PLANE = "plane"
    AWAY = "away"
    VOUCHED = "vouched"
    RELEASED = "released"
    OUTRANKED = "outranked"
    MASTER_DOWN_TIMER = "master_down_timer"
    ADVERT_TIMER = "advert_timer"
    GARP_TIMER = "garp_timer"
    REFRESH_TIMER = "refresh_timer"
    ELSEWHERE_TIMER = "elsewhere_timer"
    LEAVE_TIMER = "leave_timer"
    LAST_WORD_TIMER = "last_word_timer"
    DEFEND_TIMER = "defend_timer"


# -- inputs -----------------------------------------------------------------------------------------------------------


class Start(msgspec.Struct, frozen=True):
    """Start VRRP. With ``resume`` the router continues as master, after a worker crashed and left its addresses in place."""

    resume: bool = False


class Stop(msgspec.Struct, frozen=True):
    """Stop gracefully; a second stop is immediate."""


class SetFaults(msgspec.Struct, frozen=True):
    """All present faults; empty if there are none."""

    faults: tuple[Fault, ...] = ()


class SetPriority(msgspec.Struct, frozen=True):
    """The effective priority, with the weights of trackers."""

    priority: int


class AdvertReceived(msgspec.Struct, frozen=True):
    """An advert from ``source`` that passed the checks of RFC 9568 §7.1."""

    advert: Advert
    source: str


class Claimed(msgspec.Struct, frozen=True):
    """Somebody else, with ``hardware_address``, used the virtual ``address``, or ``announced`` it."""

    address: str
    hardware_address: bytes
    announced: bool = True


class Away(msgspec.Struct, frozen=True):
    """This node stood still for up to so many of the last ``seconds``, as a paused virtual machine does: adverts may be lost."""

    seconds: float


class Vouched(msgspec.Struct, frozen=True):
    """A master that beats tell of. A ``firm`` one is not preempted, whatever its priority."""

    source: str
    priority: int
    firm: bool = False


class SetVouched(msgspec.Struct, frozen=True):
    """The master that lives whether its adverts come or not; ``None`` if none is known to."""

    master: Vouched | None


class Released(msgspec.Struct, frozen=True):
    """A backup need not wait for its master for more than ``after_s``."""

    after_s: float
    reason: Reason


class Outranked(msgspec.Struct, frozen=True):
    """Another master has precedence, and its adverts have not settled that."""

    source: str
    priority: int
    reason: Reason


class Order(msgspec.Struct, frozen=True):
    """The sync group orders a state, MASTER or BACKUP."""

    state: State


class HandOver(msgspec.Struct, frozen=True):
    """Hand mastery over to a router of any priority. Preemption is suppressed until its adverts stop, or until ``Restore``."""


class Restore(msgspec.Struct, frozen=True):
    """Allow preemption by priority again."""


class SetSynced(msgspec.Struct, frozen=True):
    """Whether this node has every connection of the present master."""

    synced: bool


class SetPlaneReady(msgspec.Struct, frozen=True):
    """Whether the data plane serves the addresses of this router."""

    ready: bool


class Reconfigure(msgspec.Struct, frozen=True):
    """A reload changed the declaration; ``grouped`` says whether the router is in a sync group now."""

    instance: VrrpInstance
    grouped: bool


class Restart(msgspec.Struct, frozen=True):
    """Release mastery and begin as backup, because the router gets another identity; ``reason`` says which part changed."""

    reason: Reason


Input = (
    Start
    | Stop
    | SetFaults
    | SetPriority
    | AdvertReceived
    | Claimed
    | Away
    | SetVouched
    | Released
    | Outranked
    | Order
    | HandOver
    | Restore
    | SetSynced
    | SetPlaneReady
    | Reconfigure
    | Restart
)

# -- effects ----------------------------------------------------------------------------------------------------------


class SendAdvert(msgspec.Struct, frozen=True):
    """Send an advert with this priority."""

    priority: int


class Announce(msgspec.Struct, frozen=True):
    """Announce each virtual address ``count`` times, by gratuitous ARP or unsolicited neighbour advertisement.

    With ``elsewhere`` only those on interfaces that adverts do not leave by.
    """

    count: int
    elsewhere: bool = False


class Transition(msgspec.Struct, frozen=True):
    """The router changed state, because of ``reason``; see also ``VrrpMachine.has_addresses``."""

    before: State
    after: State
    reason: Reason


class AskGroup(msgspec.Struct, frozen=True):
    """The master-down timer of a group member fired: ask the group for mastery. A false ``wish`` withdraws the request."""

    wish: bool = True


class LowerPriority(msgspec.Struct, frozen=True):
    """A master received an advert of lower priority from ``source``: there were two masters."""

    source: str


class Contested(msgspec.Struct, frozen=True):
    """Another host takes the virtual addresses in a way that no working configuration does: the administrator must know."""

    reason: str


class Deferral(msgspec.Struct, frozen=True):
    """What beats say of this router has changed without a transition: whether it ``defers``, or a hand-over has failed."""


Effect = Deferral | SendAdvert | Announce | Transition | AskGroup | LowerPriority | Contested | Log


# -- counters ---------------------------------------------------------------------------------------------------------


class Counters(msgspec.Struct):
    """Counts since the router was created; ``refused`` counts discarded adverts by reason."""

    adverts_sent: int = 0
    adverts_received: int = 0
    became_master: int = 0
    released_master: int = 0
    priority_zero_sent: int = 0
    priority_zero_received: int = 0
    address_list_mismatches: int = 0
    unanswered: int = 0
    """Adverts of lower priority, or of priority 0, that came to a master within an interval of an answer."""
    latest_advert_s: float = 0.0
    """How late an advert left at the most."""
    refused: dict[str, int] = {}
