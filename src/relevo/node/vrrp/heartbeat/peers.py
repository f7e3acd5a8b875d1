"""The state that peers report in their heartbeats (``fsm.heartbeat``), indexed by virtual router.

A heartbeat has one ``Stance`` for each virtual router, under a number that every node derives from the instance (``router_of``).
This module only stores and looks them up; ``failover`` and ``fast_takeover`` make the decisions.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

from relevo.fsm.heartbeat import LATE_S, Heard, Hearing
from relevo.fsm.split_brain_arbitration import outranks
from relevo.fsm.vrrp import State
from relevo.model import Configuration
from relevo.node.vrrp.router import Router
from relevo.wire.heartbeat import MAX_STANCES, Stance, router_of


class Other(NamedTuple):
    """The same virtual router on a peer."""

    director: Heard
    stance: Stance

    @property
    def is_deaf(self) -> bool:
        """Whether the peer last reported that it receives neither heartbeats nor ARP from this node."""
        return not self.director.hears_us and self.stance.together is False

    @property
    def is_troubled(self) -> bool:
        """Whether adverts or heartbeats fail on the peer. It reports its ``reach`` only while it detects a partition itself."""
        return self.stance.misses_adverts or self.stance.reach is not None or not self.director.is_mutual

    def is_outlived_by_adverts(self, router: Router) -> bool:
        """Whether an advert has arrived since its heartbeats stopped, too late to have been sent just before a crash."""
        return router.advert_at > self.director.silent_since + LATE_S

    def still_advertises(self, router: Router) -> bool:
        """Whether a backup still receives its adverts, although its heartbeats have stopped."""
        return router.machine.state is State.BACKUP and self.is_outlived_by_adverts(router) and not router.machine.defers


class Others:
    """``numbers`` has the numbers of the routers that heartbeats cover, by name.

    ``lost`` has the master of a router from when it becomes suspect until it is up again or has been replaced.
    """

    def __init__(self) -> None:
        self.directors: dict[str, Heard] = {}  # by address; a lost peer stays, with its last reported state
        self.numbers: dict[str, int] = {}
        self.lost: dict[str, Other] = {}
        self._by_number: dict[int, list[Other]] = {}  # an index of ``directors``

    def configure(self, configuration: Configuration) -> None:
        """Select the routers that heartbeats cover."""
        declared = configuration.directors
        instances = configuration.vrrp_instances if declared.addresses else ()
        if not declared.key_file:  # unsigned heartbeats must not override signed adverts
            instances = tuple(instance for instance in instances if not (instance.auth_hmac or instance.has_ah))
        numbers = {instance.name: router_of(instance) for instance in instances}
        uses = Counter(numbers.values())  # peers could not distinguish two routers with the same number
        self.numbers = dict([(name, number) for name, number in numbers.items() if uses[number] == 1][:MAX_STANCES])
        self.lost = {name: lost for name, lost in self.lost.items() if lost.stance.router == self.numbers.get(name)}

    def hear(self, heard: Heard) -> Heard | None:
        """Store an update about a peer; return its previous state."""
        former = self.directors.get(heard.address)
        self.directors[heard.address] = heard
        self._by_number = {}
        for director in self.directors.values():
            for stance in director.stances:
                self._by_number.setdefault(stance.router, []).append(Other(director, stance))
        self._match_lost(heard, was_heard=former is not None and former.hearing is Hearing.HEARD)
        return former

    def _match_lost(self, director: Heard, *, was_heard: bool) -> None:
        is_silent = director.hearing is not Hearing.HEARD
        silent_masters = {stance.router: stance for stance in director.stances if stance.master and is_silent}
        for name, number in self.numbers.items():
            is_listed = name in self.lost and self.lost[name].director.address == director.address
            # Only the transition from up to silent adds an entry: a later update must not bring back a master that was replaced.
            if number in silent_masters and (was_heard or is_listed):
                self.lost[name] = Other(director, silent_masters[number])
            elif is_listed:
                del self.lost[name]

    def of(self, router: Router, *, lost_too: bool = False) -> list[Other]:
        """Return this router's instances on the peers that are not lost."""
        others = self._by_number.get(self.numbers[router.instance.name], [])
        return [other for other in others if lost_too or other.director.hearing is not Hearing.LOST]

    def rival(self, router: Router) -> Other | None:
        """Return the best of the peers that report themselves as master."""
        best = None
        for other in self.of(router):
            if other.stance.master and (best is None or outranks(other.stance, best.stance)):
                best = other
        return best

    def hears_adverts_of(self, director: Heard, routers: Mapping[str, Router]) -> bool:
        """Whether a lost peer's adverts arrive on any network. If so, this node is just as likely to be the isolated one."""
        its = {name: lost for name, lost in self.lost.items() if lost.director.address == director.address}
        return any(lost.still_advertises(routers[name]) for name, lost in its.items())

    def unheard_master(self, router: Router, now: float) -> Other | None:
        """Return the master that a backup follows by adverts, if it is a peer whose heartbeats were lost earlier."""
        if router.machine.state is not State.BACKUP or now - router.advert_at > router.machine.master_interval_s:
            return None
        for other in self.of(router, lost_too=True):
            is_followed = other.stance.source == router.advert_source and other.is_outlived_by_adverts(router)
            if is_followed and other.director.hearing is Hearing.LOST:
                return other
        return None

    def followed(self, router: Router) -> str:
        """Return the source address of a master that a third node follows; empty if there is none."""
        sources = (other.stance.follows for other in self.of(router))
        return next((source for source in sources if source not in ("", router.machine.own_address)), "")
