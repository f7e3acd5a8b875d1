"""Which routes a node has announced for it (``bgp``), and why not: only what the node can serve.

A node that comes announces last: addresses, data plane, the first round of checks, routes. One that goes begins with the routes::

    announced ── Leave ──▶ marked ── quiet ──▶ withdrawn ── quiet ──▶ Drained: the node may go
                           │
                           neighbours prefer other nodes (RFC 8326), so the traffic moves while every packet still has a way

*Quiet* is a second without a packet, or the drain time.
"""

from __future__ import annotations

import enum
from collections import deque
from collections.abc import Collection, Mapping
from copy import copy
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.machines.events import Log
from relevo.machines.pool import PoolMachine, State
from relevo.machines.said import Symptom
from relevo.model.address_index import AddressIndex
from relevo.model.bgp import Announcement, Bgp, BgpRoute
from relevo.model.problems import Kind

QUIET_S: Final = 1.0
"""Seconds without a packet after which the traffic of a node that leaves has moved."""
LOOK_S: Final = 0.25
"""Seconds between two looks at that traffic."""
REMEMBERED_S: Final = 600.0
"""A route that was withdrawn several times within so long waits before it comes back."""
LONGEST_WAIT_S: Final = 60.0
REMEMBERED: Final = 16
"""Withdrawals of a route that count, more than the longest wait needs."""


class Withheld(enum.StrEnum):
    """Why a route is not announced. The values are names in status and metrics; they do not change."""

    STARTING = "starting"
    """The data plane does not have the services yet."""
    FIRST_CHECKS = "first_checks"
    """A check has had no result yet."""
    DATA_PLANE = "data_plane"
    """The data plane does not answer."""
    ELSEWHERE = "elsewhere"
    """VRRP has the address on another node."""
    QUORUM = "quorum"
    DIFFERENT = "different"
    """Most directors have other virtual servers, or another table."""
    FLAPPING = "flapping"
    """It was withdrawn several times lately: neighbours suppress a route that comes and goes (RFC 2439)."""
    DRAINED = "drained"
    """The node is leaving, or was told to serve nobody."""


UNDECIDED: Final = frozenset((Withheld.STARTING, Withheld.FIRST_CHECKS))
"""What is not known yet withdraws nothing: a balancer that was started again finds the routes of the former one."""
CAUSES: Final = {Withheld.QUORUM: Kind.SERVICE_DOWN, Withheld.DATA_PLANE: Kind.PLANE_FAILED}
"""The conditions that a withheld route follows from. With another reason it is a condition itself."""


class Reason(msgspec.Struct, frozen=True):
    """Why a route is withheld, and the rest of the sentence for people."""

    why: Withheld
    text: str


class RouteChanged(msgspec.Struct, frozen=True, tag=True):
    """Announce ``route`` for ``prefix`` from now on; ``None`` withdraws it, ``why`` is empty if it is no longer declared."""

    prefix: str
    route: BgpRoute | None
    why: str = ""
    text: str = ""


class Drained(msgspec.Struct, frozen=True, tag=True):
    """The routes are withdrawn, and the traffic has moved or the time is over."""


Effect = Log | RouteChanged | Drained


class Serving(msgspec.Struct, frozen=True):
    """What a node can serve now. ``elsewhere`` are virtual addresses that VRRP has on another node.

    ``awaited`` are the services whose first checks are not done, ``refused`` those that the data plane does not have, with the
    reason. ``different`` says what most other directors have instead.
    """

    ready: bool
    plane_error: str
    elsewhere: AddressIndex[str]
    awaited: Collection[str]
    pools: Mapping[str, PoolMachine]
    refused: Mapping[str, str]
    different: str = ""

    def judge(self, announcement: Announcement) -> Reason | BgpRoute:
        """Return how a route can be announced, or why it cannot.

        Where only a sorry server answers, the route is marked: neighbours prefer a node that has servers.
        """
        services = announcement.services
        # Before what is undecided: a plane that never answers a new balancer must end the routes of the former one.
        if self.plane_error:
            return Reason(Withheld.DATA_PLANE, self.plane_error)
        if not self.ready:
            return Reason(Withheld.STARTING, "the data plane is not ready")
        away = min(self.elsewhere.within(announcement.route.prefix), default=None)
        if away is not None:
            return Reason(Withheld.ELSEWHERE, f"{away} is on another node")
        waiting = next((name for name in services if name in self.awaited), None)
        if waiting is not None:
            return Reason(Withheld.FIRST_CHECKS, f"the checks of {waiting} are not done")
        if self.different:
            return Reason(Withheld.DIFFERENT, self.different)
        refused = [name for name in services if name in self.refused]
        if refused and not (announcement.any_service and len(refused) < len(services)):
            return Reason(Withheld.DATA_PLANE, f"{refused[0]}: {self.refused[refused[0]]}")
        down = [name for name in services if name in self.refused or self.pools[name].state is not State.UP]
        if not down or (announcement.any_service and len(down) < len(services)):
            return announcement.route
        if all(self.pools[name].uses_sorry for name in down):
            return announcement.route.marked()
        return Reason(Withheld.QUORUM, f"{down[0]} has no quorum")


class _RouteState(msgspec.Struct):
    """What was said last of a prefix: the ``route`` that is announced, or ``why`` there is none."""

    announcement: Announcement
    route: BgpRoute | None = None
    why: Withheld | None = Withheld.STARTING
    withdrawn_at: deque[float] = msgspec.field(default_factory=lambda: deque(maxlen=REMEMBERED))

    def waits_until(self, now: float) -> float:
        """Return when it may come back: at once after the first withdrawal, then after ever longer pauses."""
        recent = [at for at in self.withdrawn_at if at > now - REMEMBERED_S]
        return recent[-1] + min(LONGEST_WAIT_S, 2.0 ** (len(recent) - 1)) if len(recent) > 1 else now


class _Leaving(msgspec.Struct, frozen=True):
    """A node that leaves, and is ``marked`` until its routes are withdrawn. Either step ends at ``until``."""

    until: float
    marked: bool = True
    traffic: int = -1  # unlike any, so that the first look begins the silence
    quiet_since: float = 0.0
    told: bool = False
    """Whether ``Drained`` has said that it may go."""


class BgpRoutes:
    """The routes of a configuration."""

    def __init__(self) -> None:
        self._declared: Bgp | None = None
        self._states: dict[str, _RouteState] = {}  # by prefix
        self._leaving: _Leaving | None = None
        self._again_at: float | None = None
        self._present: frozenset[BgpRoute] = frozenset()

    def copy(self) -> BgpRoutes:
        """Return a copy that can be configured without any effect on this one."""
        twin = copy(self)
        twin._states = {prefix: replace(state, withdrawn_at=state.withdrawn_at.copy()) for prefix, state in self._states.items()}
        return twin

    def configure(self, declared: Bgp | None) -> list[Effect]:
        """Use these declarations; a route that stays keeps its state."""
        self._declared = declared
        former, self._states = self._states, {}
        for announcement in declared.announcements if declared is not None else ():
            prefix = announcement.route.prefix
            state = self._states[prefix] = former.pop(prefix, _RouteState(announcement))
            state.announcement = announcement
        return [RouteChanged(prefix, None) for prefix in former]

    # -- leaving -----------------------------------------------------------------------------------------------

    def leave(self, now: float, *, gone: bool = False) -> list[Effect]:
        """Begin to leave: ``Drained`` says when that is done. ``gone``: a former balancer has marked the routes already."""
        if gone and self._leaving is None:
            self._leaving = _Leaving(now, marked=False)
            return []
        if self._leaving is None and self._declared is not None:
            self._leaving = _Leaving(now + self._declared.drain_time_s)
            return [Log("Marking the BGP routes: neighbours may prefer other nodes")]
        return [] if self._leaving is not None and not self._leaving.told else [Drained()]

    def come_back(self) -> None:
        """End that: what can be served is announced again."""
        self._leaving = None

    def observe_present(self, routes: frozenset[BgpRoute]) -> None:
        """Take the routes that the program which speaks BGP has from us."""
        self._present = routes

    def observe_traffic(self, traffic: int, now: float) -> list[Effect]:
        """Take the packets and bytes that came so far, and go on with leaving."""
        leaving = self._leaving
        if leaving is None or leaving.told:
            return []
        unmarked = leaving.marked and any(state.route and state.route not in self._present for state in self._states.values())
        if traffic != leaving.traffic or unmarked:  # silence before neighbours can know of the mark means nothing
            leaving = replace(leaving, traffic=traffic, quiet_since=now)
        over = now >= leaving.until or now - leaving.quiet_since >= QUIET_S
        if over and leaving.marked:
            assert self._declared is not None
            leaving = replace(leaving, marked=False, until=now + self._declared.drain_time_s, quiet_since=now)
        elif over:
            leaving = replace(leaving, told=True)
        self._leaving = leaving
        return [Drained()] if leaving.told else []

    def announced(self) -> list[str]:
        """Return the prefixes that are announced."""
        return [prefix for prefix, state in self._states.items() if state.route is not None]

    # -- judging -----------------------------------------------------------------------------------------------

    def deadline(self) -> float | None:
        """Return when to look again."""
        return self._again_at

    def expire(self, now: float) -> bool:
        """Whether it is time to look again; ``judge`` says when next."""
        due = self._again_at is not None and self._again_at <= now
        if due:
            self._again_at = None
        return due

    def judge(self, serving: Serving, now: float) -> list[Effect]:
        """Decide about every route; return what changes."""
        effects: list[Effect] = []
        waits = []
        for prefix, state in self._states.items():
            decision = self._decide(state, serving, now)
            if isinstance(decision, Reason) and decision.why is Withheld.FLAPPING:
                waits.append(state.waits_until(now))
            effects += self._change(prefix, state, decision, now)
        if self._leaving is not None and not self._leaving.told:
            waits.append(now + LOOK_S)
        self._again_at = min(waits, default=None)
        return effects

    def _decide(self, state: _RouteState, serving: Serving, now: float) -> Reason | BgpRoute:
        if self._leaving is not None and not self._leaving.marked:
            return Reason(Withheld.DRAINED, "this node leaves")
        decision = serving.judge(state.announcement)
        if isinstance(decision, Reason):
            return decision
        if self._leaving is not None:
            return decision.marked()
        if state.route is None and state.waits_until(now) > now:
            wait_s = state.waits_until(now) - now
            return Reason(Withheld.FLAPPING, f"it was withdrawn {len(state.withdrawn_at)} times lately: {wait_s:.0f} s to wait")
        return decision

    @staticmethod
    def _change(prefix: str, state: _RouteState, decision: Reason | BgpRoute, now: float) -> list[Effect]:
        if isinstance(decision, BgpRoute):
            if decision == state.route:
                return []
            new, state.route, state.why = state.route is None, decision, None
            text = f"Announcing {prefix}" if new else f"Announcing {prefix} with other attributes"
            return [Log(text), RouteChanged(prefix, decision)]
        if decision.why in UNDECIDED or decision.why is state.why:
            return []
        withdrawn, state.route, state.why = state.route is not None, None, decision.why
        is_meant = decision.why in (Withheld.DRAINED, Withheld.ELSEWHERE)
        if withdrawn and not is_meant:  # an address that moves between nodes is no flapping route
            state.withdrawn_at.append(now)
        word = "Withdrawing" if withdrawn else "Not announcing"
        text = f"{word} {prefix}: {decision.text}"
        line = Log(text) if is_meant else Symptom(text, kind=CAUSES.get(decision.why, Kind.ROUTE_UNHEARD))
        return [line, RouteChanged(prefix, None, decision.why, decision.text)]
