"""Detects and reports a network partition: adverts or heartbeats between two live nodes do not arrive.

A heartbeat (``fsm.heartbeat``) has one ``Stance`` for each virtual router. Normally it contains the router's state and priority.
During a partition each side probes by ARP (``reachability_probe``) and adds the results::

    counterpart    the peer's router on the other side of the partition
    together       whether the counterpart's host replies on this network
    reach          whether this node reaches the clients

Both nodes compute the master from the same two values (``fsm.split_brain_arbitration``), and so get the same result. This module
does not change the state of a router: ``failover`` does.
"""

from __future__ import annotations

from itertools import chain

from msgspec.structs import replace

from relevo.fsm.heartbeat import Hearing
from relevo.fsm.reporting import hold_these
from relevo.fsm.split_brain_arbitration import Precedence, precedence
from relevo.fsm.vrrp import State
from relevo.model.problems import Kind
from relevo.model.reason import Reason, Why
from relevo.node.vrrp.context import Situation
from relevo.node.vrrp.effects import Effect, SayStances
from relevo.node.vrrp.heartbeat.peers import Other, Others
from relevo.node.vrrp.heartbeat.quorum_and_fencing import Proof
from relevo.node.vrrp.heartbeat.reachability_probe import RollCall
from relevo.node.vrrp.router import Router
from relevo.wire.heartbeat import Reach, Stance


class Stances:
    """Derives the instance status that heartbeats carry for each of this node's routers."""

    def __init__(self, situation: Situation, others: Others, roll_call: RollCall, proof: Proof) -> None:
        self.outreached: set[str] = set()
        """The backups that stepped down for a master with better reachability. They must not preempt it, even with its
        adverts.
        """
        self._situation = situation
        self._others = others
        self._roll_call = roll_call
        self._proof = proof
        self._published: tuple[Stance, ...] = ()
        self._reported_cuts: dict[str, Reason] = {}  # by router

    def of(self, router: Router) -> Stance:
        """Return the status that heartbeats carry for a router."""
        machine, rival = router.machine, self._others.rival(router)
        stance = Stance(
            self._others.numbers[router.instance.name],
            machine.own_address,
            machine.priority if machine.state in (State.MASTER, State.BACKUP) else 0,
            master=machine.state is State.MASTER,
            misses_adverts=machine.defers,
            follows="" if rival is None else rival.stance.source,
        )
        counterpart = self._counterpart(router)
        if counterpart is None:
            return stance
        if hosts := self._roll_call.hosts_of(router.instance, counterpart):
            reach = self._roll_call.reach(router.instance.interface)
            # False if the host cannot be probed: with ``None`` both nodes would wait for ever. False asserts nothing.
            together = self._roll_call.can_ask(hosts) and self._roll_call.answers(hosts)
        else:  # without a LAN, nodes that receive each other's heartbeats are together
            reach, together = Reach.NOT_ASKED, bool(self._others.of(router))
        return replace(stance, counterpart=counterpart.source, reach=reach, together=together)

    def who_serves(self, router: Router, rival: Other) -> Precedence:
        """Return whether a router or its competing master must be master."""
        if self._counterpart(router) is None:
            return Precedence.BY_PRIORITY
        serves = precedence(self.of(router), rival.stance, hears_us=rival.director.hears_us)
        if serves is Precedence.BOTH and rival.director.hears_us and self._situation.configuration.directors.yields_without_proof:
            return Precedence.BY_PRIORITY  # ``no_quorum_policy yield`` prefers the wrong master to two masters
        return serves

    def _counterpart(self, router: Router) -> Stance | None:
        """Return the status of the peer on the other side of a partition; ``None`` if no partition affects this router."""
        name, machine, rival = router.instance.name, router.machine, self._others.rival(router)
        if machine.state is State.BACKUP:
            if rival is not None and (machine.defers or name in self.outreached or not rival.director.hears_us):
                return rival.stance
            lost = self._others.lost.get(name)
            return lost.stance if lost is not None and not lost.still_advertises(router) else None
        if machine.state is not State.MASTER:
            return None
        if rival is not None:
            return rival.stance
        # A lost peer may be alive and receive this node's heartbeats. It then needs this node's reach to decide whether to yield.
        troubled = (other.stance for other in self._others.of(router, lost_too=True) if other.is_troubled)
        return next(troubled, None)

    def call_roll(self, routers: list[Router], now: float) -> None:
        """Probe the counterparts and the witnesses by ARP. Without a partition, no peer is probed."""
        hosts = []
        for router in routers:
            if counterpart := self._counterpart(router):
                hosts += self._roll_call.hosts_of(router.instance, counterpart)
        interfaces = dict.fromkeys(interface for interface, _ in hosts)
        witnesses = self._proof.witnesses_to_ask(has_lost=bool(self._others.lost))
        sources = (stance.source for director in self._others.directors.values() for stance in director.stances)
        directors = chain(self._situation.configuration.directors.addresses, sources)
        self._roll_call.call([*hosts, *witnesses], interfaces, directors, now)

    # -- reports to the peers and to the operator --------------------------------------------------------------

    @property
    def has_published(self) -> bool:
        """Whether a published status or a reported partition is active, which only ``publish`` can withdraw."""
        return bool(self._published or self._reported_cuts)

    def publish(self, routers: list[Router]) -> list[Effect]:
        """Update the status in the heartbeats, and raise a problem for each partition, which is otherwise invisible."""
        effects: list[Effect] = []
        stances = tuple(self.of(router) for router in routers if router.machine.own_address)
        if stances != self._published:
            self._published = stances
            effects.append(SayStances(stances))
        cuts = {router.instance.name: why for router in routers if (why := self._why_cut(router)) is not None}
        if cuts != self._reported_cuts:
            self._reported_cuts = cuts
            effects += hold_these(Kind.ADVERTS_CUT, cuts)
        return effects

    def _why_cut(self, router: Router) -> Reason | None:
        """Return the cause of the partition that affects a router, if any."""
        machine, rival = router.machine, self._others.rival(router)
        heard = [other.stance for other in self._others.of(router) if other.director.hearing is Hearing.HEARD]
        if machine.state is State.MASTER:
            if rival is not None and self.who_serves(router, rival) is Precedence.BOTH and rival.director.hears_us:
                return Reason(Why.BOTH_SERVE, (rival.stance.source,))
            unreached = [stance.source for stance in heard if stance.misses_adverts]
            return Reason(Why.ADVERTS_NOT_TAKEN, (unreached[0],)) if unreached else None
        if machine.defers and any(stance.master or stance.follows for stance in heard):
            return Reason(Why.ADVERTS_MISSING, (machine.master_address,))
        master = rival or self._others.lost.get(router.instance.name)
        if machine.state is State.BACKUP and master is not None and master.is_deaf:
            return Reason(Why.DEAF_MASTER, (master.stance.source,))
        return None
