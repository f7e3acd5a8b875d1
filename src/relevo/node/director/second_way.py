"""What a director makes of the beats of the others (``machines.heartbeat``), beside their adverts.

    adverts   beats     its host, asked by ARP    a backup
    come      any       any                       follows VRRP
    none      come      any                       stays, or takes over by ``machines.precedence``; the master yields by the same
    none      none      is silent                 takes over at once
    none      none      answers                   waits as VRRP does: the daemon may stand still while its kernel serves

Adverts come once a second, so their absence says nothing after 0.4 s. Therefore a master whose beats fail sends them in a
hurry (``signs``). ``others`` has what the directors say, ``roll_call`` who answers ARP, ``proof`` the rules for a node alone.
This file decides between directors that live; ``succession`` decides the last two rows, in which the master is lost.

Inputs only change what is known. ``match`` derives every decision from that anew, and tells a machine one of three things:
``SetVouched`` (this master lives: wait), ``Released`` (wait no longer) or ``Outranked`` (give way). A machine that is told
nothing follows VRRP, so whatever is not known yet leaves things as they would be without beats.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from itertools import chain
from typing import ClassVar, Final

from msgspec.structs import replace

from relevo.machines import vrrp
from relevo.machines.heartbeat import BEAT_S, LATE_S, SHORTEST_LOSS_S, Heard, Hearing
from relevo.machines.precedence import Precedence, outranks, precedence
from relevo.machines.said import hold_these
from relevo.machines.vrrp import State
from relevo.model.problems import Kind, Mishap
from relevo.model.reason import Reason, Why
from relevo.node.director.announcements import Announcements
from relevo.node.director.effects import Effect, SayStances
from relevo.node.director.others import Other, Others
from relevo.node.director.proof import Proof
from relevo.node.director.roll_call import RollCall
from relevo.node.director.router import Router
from relevo.node.director.signs import Signs
from relevo.node.director.situation import Situation
from relevo.node.director.succession import Succession
from relevo.node.director.virtual_routers import VirtualRouters
from relevo.wire.beats import MAX_STANCES, Reach, Stance

GRACE_S: Final = LATE_S + 0.05
"""Two masters are left to their adverts for so long: in each takeover the former master's last beat may still be on its way."""
TURN_S: Final = 0.1
"""A backup leaves so much time to each better one. The skew time would not order them: each loses the master at its own time."""
HAND_OVER_AGAIN_S: Final = 600.0
"""Between two hand-overs of a sync group. With cuts at several nodes the group may come back, and would go round for ever."""


class SecondWay:
    """Steers the virtual routers by the beats of other directors, and decides what the beats of this node say."""

    INPUTS: ClassVar[tuple[type, ...]] = (Heard,)

    def __init__(self, situation: Situation, routers: VirtualRouters, announcements: Announcements) -> None:
        self.others = Others()
        self.roll_call = RollCall(situation)
        self.proof = Proof(situation, self.roll_call, self.others.directors)
        self.signs = Signs(situation, routers, announcements, self.others)
        self._situation = situation
        self._routers = routers
        self._announcements = announcements
        self._contested: dict[str, float] = {}  # by router: when the grace for its two masters ends
        self._wake_at: set[float] = set()  # when a grace or a wait ends, and all is judged again
        self._succession = Succession(situation, self.others, self.roll_call, self.proof, self._wake_at)
        self._outreached: set[str] = set()  # backups whose master reaches more: they must not preempt it, though they hear it
        self._passed_on: set[str] = set()  # members of sync groups that this part has handed over, until that is done
        self._passed_on_at: dict[str, float] = {}  # by sync group
        self._said: tuple[Stance, ...] = ()  # what the beats of this node say
        self._cut: dict[str, Reason] = {}  # by router: the conditions that are held

    def configure(self, now: float) -> list[Effect]:
        """Use the configuration of the situation, and name the routers that beats do not tell of."""
        configuration = self._situation.configuration
        self.others.configure(configuration)
        self.proof.configure(now)
        covered = self.others.numbers
        for name, router in self._situation.routers.items():
            router.machine.missed_after_s = SHORTEST_LOSS_S if name in covered else math.inf
            if name not in covered:  # nobody would ever take it back, and the backup would wait for a dead master
                router.machine.vouched = None
        self._contested = {name: at for name, at in self._contested.items() if name in covered}
        left_out = [name for name in self._situation.routers if name not in covered]
        if not (configuration.directors.addresses and left_out):
            return []
        names = f"{left_out[0]} and {len(left_out) - 1} more" if len(left_out) > 1 else left_out[0]
        limits = f"{MAX_STANCES} instances that differ in number or address, and of signed adverts only with directors_key"
        text = f"adverts alone decide on {names}: beats tell of {limits}"
        return self._situation.warn_once(("beats", ""), text, Mishap.ADVICE)

    def receive(self, heard: Heard, now: float) -> list[Effect]:
        """Take news of a director. What follows from it is decided when the director settles."""
        former = self.others.hear(heard)
        if former is not None and former.is_mutual and not heard.is_mutual:
            self.signs.hurry(now)  # the other one is about to lose this node
            self.roll_call.doubt(now)
        return []

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        return min(self._wake_at, default=None)

    def expire(self, now: float) -> list[Effect]:
        """Have the routers judged again if a time is over."""
        if over := {at for at in self._wake_at if at <= now}:
            self._wake_at -= over
            self._situation.unsettled = True
        return []

    def match(self, now: float) -> list[Effect]:
        """Decide for every router by what is known now; then ask for what is not known, and tell the others."""
        if not (self.others.numbers or self._said or self._cut):  # after a reload without beats, one more run withdraws both
            return []
        routers = [self._situation.routers[name] for name in self.others.numbers]
        effects = [effect for router in routers for effect in self._judge(router, now)]
        effects += self._judge_groups(now)
        self._call_roll(routers, now)
        self.signs.match(now)
        stances = tuple(self._stance(router) for router in routers if router.machine.own_address)
        if stances != self._said:
            self._said = stances
            effects.append(SayStances(stances))
        cut = {router.instance.name: why for router in routers if (why := self._why_cut(router)) is not None}
        if cut != self._cut:
            self._cut = cut
            effects += hold_these(Kind.ADVERTS_CUT, cut)
        return effects

    # -- what this node knows and says -------------------------------------------------------------------------

    def _call_roll(self, routers: list[Router], now: float) -> None:
        """Ask by ARP only where something is cut: a cluster that is well asks for no director."""
        hosts = []
        for router in routers:
            if counterpart := self._counterpart(router):
                hosts += self.roll_call.hosts_of(router.instance, counterpart)
        interfaces = dict.fromkeys(interface for interface, _ in hosts)
        sources = (stance.source for director in self.others.directors.values() for stance in director.stances)
        directors = chain(self._situation.configuration.directors.addresses, sources)
        self.roll_call.call([*hosts, *self.proof.witnesses_to_ask(has_lost=bool(self.others.lost))], interfaces, directors, now)

    def _counterpart(self, router: Router) -> Stance | None:
        """Return the same router at the director with which something is cut; ``None`` if all is well, as far as it matters."""
        name, machine, rival = router.instance.name, router.machine, self.others.rival(router)
        if machine.state is State.BACKUP:
            if rival is not None and (machine.defers or name in self._outreached or not rival.director.hears_us):
                return rival.stance
            lost = self.others.lost.get(name)
            return lost.stance if lost is not None and not lost.still_advertises(router) else None
        if machine.state is not State.MASTER:
            return None
        if rival is not None:
            return rival.stance
        # One that is lost may live, and hear this node. Then it yields by what this one reaches.
        return next((other.stance for other in self.others.of(router, lost_too=True) if other.is_troubled), None)

    def _stance(self, router: Router) -> Stance:
        """Return what beats say of a router. Both sides decide by the two stances alone, and so come to the same result."""
        machine, rival, counterpart = router.machine, self.others.rival(router), self._counterpart(router)
        stance = Stance(
            self.others.numbers[router.instance.name],
            machine.own_address,
            machine.priority if machine.state in (State.MASTER, State.BACKUP) else 0,
            master=machine.state is State.MASTER,
            misses_adverts=machine.defers,
            follows="" if rival is None else rival.stance.source,
        )
        if counterpart is None:
            return stance
        stance = replace(stance, counterpart=counterpart.source)
        if hosts := self.roll_call.hosts_of(router.instance, counterpart):
            # With ``None`` both would wait for ever. False claims nothing: the other's answer decides, or else the reach.
            together = self.roll_call.can_ask(hosts) and self.roll_call.answers(hosts)
            return replace(stance, reach=self.roll_call.reach(router.instance.interface), together=together)
        # Without a LAN there are no two sides of one: directors that hear each other are together.
        return replace(stance, reach=Reach.NOT_ASKED, together=bool(self.others.of(router)))

    def _why_cut(self, router: Router) -> Reason | None:
        """Return what the operator must mend. Beats hide a cut from the clients, so nothing else would show it."""
        machine, rival = router.machine, self.others.rival(router)
        stances = [other.stance for other in self.others.of(router) if other.director.hearing is Hearing.HEARD]
        if machine.state is State.MASTER:
            if rival is not None and self._precedence(router, rival) is Precedence.BOTH and rival.director.hears_us:
                return Reason(Why.BOTH_SERVE, (rival.stance.source,))
            return next((Reason(Why.ADVERTS_NOT_TAKEN, (stance.source,)) for stance in stances if stance.misses_adverts), None)
        if machine.defers and any(stance.master or stance.follows for stance in stances):
            return Reason(Why.ADVERTS_MISSING, (machine.master_address,))
        master = rival or self.others.lost.get(router.instance.name)
        if machine.state is State.BACKUP and master is not None and master.is_deaf:
            return Reason(Why.DEAF_MASTER, (master.stance.source,))
        return None

    # -- decisions ---------------------------------------------------------------------------------------------

    def _precedence(self, router: Router, rival: Other) -> Precedence:
        if self._counterpart(router) is None:  # nothing is cut
            return Precedence.BY_PRIORITY
        serves = precedence(self._stance(router), rival.stance, hears_us=rival.director.hears_us)
        if serves is Precedence.BOTH and rival.director.hears_us and self._situation.configuration.directors.yields_without_proof:
            return Precedence.BY_PRIORITY  # the file would rather have the wrong master than two
        return serves

    def _judge(self, router: Router, now: float) -> list[Effect]:
        name, machine = router.instance.name, router.machine
        self._succession.update_lost(router, now)
        effects = self._end_hand_over(router, now) if name in self._passed_on else []
        effects += self._judge_master(router, now) if machine.has_addresses else []
        if not machine.has_addresses:  # no `else`: it may have given way just now
            self._contested.pop(name, None)
        return [*effects, *self._judge_backup(router, now)]

    def _judge_master(self, router: Router, now: float) -> list[Effect]:
        """Have a master give way to another one that has precedence, if their adverts have not settled it within the grace."""
        name, rival = router.instance.name, self.others.rival(router)
        if rival is None:
            grace_ends_at = self._contested.pop(name, math.inf)
            if grace_ends_at <= now:  # there really were two, and the neighbours may have heard the other one last
                self._announcements.all(router, router.instance.garp.repeat, now)
            return []
        if name not in self._contested:
            self._contested[name] = now + GRACE_S
            self._wake_at.add(now + GRACE_S)
        if now < self._contested[name]:
            return []
        serves, source = self._precedence(router, rival), rival.stance.source
        if router.machine.state is not State.MASTER:  # it has given up, and waits for its successor's advert
            why = Reason(Why.HANDED_OVER, (source,))
        elif serves is Precedence.THEIRS:
            why = Reason(Why.REACHES_MORE if rival.director.hears_us else Why.DEAF_MASTER, (source,))
        elif serves is Precedence.BY_PRIORITY and outranks(rival.stance, self._stance(router)):
            why = Reason(Why.MASTER_HIGHER, (source, str(rival.stance.priority)))
        else:
            return []
        if serves is Precedence.THEIRS:
            self._outreached.add(name)
        return self._routers.feed(router, vrrp.Outranked(source, rival.stance.priority, why), now)

    def _judge_groups(self, now: float) -> list[Effect]:
        """Hand a sync group over to a backup that reaches more on one of its networks, and less on none.

        That backup cannot take over by itself, as it hears this master on the other networks.
        """
        effects: list[Effect] = []
        for group in self._routers.groups.machines.values():
            members = [self._situation.routers[name] for name in group.members]
            if len(members) < 2 or any(member.machine.state is not State.MASTER for member in members):
                continue
            if now - self._passed_on_at.get(group.name, -math.inf) < HAND_OVER_AGAIN_S:
                continue
            verdicts = {serves for member in members for serves in self._against_backups(member)}
            if Precedence.THEIRS in verdicts and verdicts.isdisjoint((Precedence.OURS, Precedence.OPEN)):
                self._passed_on.update(group.members)
                self._passed_on_at[group.name] = now
                effects += [effect for member in members for effect in self._routers.feed(member, vrrp.HandOver(), now)]
        return effects

    def _end_hand_over(self, router: Router, now: float) -> list[Effect]:
        """Let a member preempt again once beats tell of its successor: precedence then keeps it backup while the cut lasts.

        Behind a successor whose beats do not come, it could not learn that the cut has ended, and stays backup.
        """
        name, state = router.instance.name, router.machine.state
        if state is State.HANDING_OVER or (state is State.BACKUP and self.others.rival(router) is None):
            return []
        self._passed_on.remove(name)
        self._outreached.add(name)  # its successor's adverts may still come
        return self._routers.feed(router, vrrp.Restore(), now)

    def _against_backups(self, router: Router) -> Iterator[Precedence]:
        """Yield who should serve, for each backup that has found something cut on the network of this master."""
        if router.instance.name not in self.others.numbers:
            yield Precedence.OPEN  # beats do not tell of it
            return
        for director, stance in self.others.of(router):
            if director.is_mutual and stance.priority and (stance.misses_adverts or stance.reach is not None):
                serves = precedence(self._stance(router), stance, hears_us=True)
                # One that gets the adverts asks for nothing. But that it cannot send there must keep it from getting the group.
                if stance.misses_adverts or serves is not Precedence.THEIRS:
                    yield serves

    def _judge_backup(self, router: Router, now: float) -> list[Effect]:
        """Tell a router which master lives, whatever its state: it may become backup before the next news."""
        name, machine = router.instance.name, router.machine
        vouched, why_not = self._master_to_wait_for(router)
        if vouched is None or not vouched.firm or machine.state is not State.BACKUP:
            self._outreached.discard(name)
        needs_beats = machine.defers or name in self._outreached or self.proof.fences
        if router.instance.advert_interval_s < BEAT_S and not needs_beats:
            vouched = None  # adverts notice a crash sooner than beats, and must not wait for them
        has_no_master = vouched is None and self.others.rival(router) is None
        if has_no_master and name in self.others.lost:
            return self._succeed(router, now)
        effects = self._vouch(router, vouched, now)
        if why_not is not None and machine.defers:
            self.roll_call.expect_clients(now)
            effects += self._routers.feed(router, vrrp.Released(self._turn_s(router), why_not), now)
        elif has_no_master and self._has_given_up(router):
            why = Reason(Why.MASTER_GAVE_UP, (machine.master_address, Reason(Why.GAVE_UP_UNTOLD)))
            # A turn later: if its advert with priority 0 arrives after all, that decides.
            effects += self._routers.feed(router, vrrp.Released(self._turn_s(router) + TURN_S, why), now)
        return effects

    def _master_to_wait_for(self, router: Router) -> tuple[vrrp.Vouched | None, Reason | None]:
        """Return the master that beats tell of; or, if one lives and is no reason to wait, why not."""
        rival = self.others.rival(router)
        if rival is None:
            followed = self.others.followed(router)  # a third director tells its source, and not its priority
            return (vrrp.Vouched(followed, 0, firm=router.machine.defers) if followed else None), None
        serves, source = self._precedence(router, rival), rival.stance.source
        if serves is Precedence.OURS:
            return None, Reason(Why.REACHES_LESS, (source,))
        if serves is Precedence.BOTH:
            return None, Reason(Why.NO_SIDE_KNOWN, (source,))
        # Firm also while it is OPEN: a higher priority must not preempt before it is known who reaches the clients.
        return vrrp.Vouched(source, rival.stance.priority, firm=serves is not Precedence.BY_PRIORITY), None

    def _vouch(self, router: Router, master: vrrp.Vouched | None, now: float) -> list[Effect]:
        return [] if master == router.machine.vouched else [*self._routers.feed(router, vrrp.SetVouched(master), now)]

    def _has_given_up(self, router: Router) -> bool:
        """Whether the master of a router says that it is none, and may not have been able to say so by an advert."""
        machine = router.machine
        former = (other.stance for other in self.others.of(router) if other.stance.source == machine.master_address)
        return any(machine.defers or not stance.priority for stance in former)

    def _succeed(self, router: Router, now: float) -> list[Effect]:
        """Have a router whose master is lost wait, or take over in its turn."""
        verdict = self._succession.judge(router, now)
        effects = [*verdict.fence, *self._vouch(router, verdict.wait_for, now)]
        if verdict.take_over is not None:
            effects += self._routers.feed(router, vrrp.Released(self._turn_s(router), verdict.take_over), now)
        return effects

    def _turn_s(self, router: Router) -> float:
        """Return how long a released backup leaves to the better ones."""
        ours = self._stance(router)
        return TURN_S * sum(not other.stance.master and outranks(other.stance, ours) for other in self.others.of(router))
