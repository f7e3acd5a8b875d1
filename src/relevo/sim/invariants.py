"""What must hold in every history of every cluster whose files agree.

``Invariant`` lists the rules. The functions below it look at a stage as it is at present, and yield a sentence for each breach of
one rule. They keep no memory and know no time: ``judge`` calls them, and decides when a breach has lasted too long.
"""

from __future__ import annotations

import enum
from collections.abc import Iterator
from itertools import permutations

import msgspec

from relevo.fsm.vrrp import State
from relevo.model.vrrp import PRIORITY_LAST_RESORT
from relevo.sim.cluster import VirtualRouter
from relevo.sim.events import Trouble
from relevo.sim.fault_injection import Stage
from relevo.wire.heartbeat import MAX_STANCES


class Invariant(enum.StrEnum):
    """The values are names in JSON; they do not change."""

    ONE_MASTER = "one_master"
    """Of two masters that hear each other by adverts or by beats, one gives way within an advert interval."""
    A_MASTER = "a_master"
    """A node that could be master, and hears none that reaches the clients, is master within the master-down time."""
    GROUPS = "groups"
    """No member of a sync group is master while another one is backup or has a fault."""
    CAUSE = "cause"
    """In a cluster that has settled, no state changes without an event that can cause that."""
    SCRIPTS = "scripts"
    """Notify scripts get every state once, when the addresses are as it says."""
    SETTLES = "settles"
    """A cluster that is left alone comes to rest."""
    PRIORITY = "priority"
    """At rest, no backup that may preempt hears a master of lower priority."""
    NEIGHBOURS = "neighbours"
    """At rest, the neighbours send to the master, unless its announcements may have been lost."""
    RUNS = "runs"
    """No director raises an exception."""


class Violation(msgspec.Struct, frozen=True):
    """An invariant that does not hold at the second ``at``."""

    invariant: Invariant
    at: float
    text: str


def two_masters(stage: Stage, router: VirtualRouter) -> Iterator[str]:
    """``ONE_MASTER``: find the pairs of masters that could know of each other."""
    for one, other in permutations(stage.masters(router), 2):
        if stage.reaches(one, other, router, surely=True) and stage.reaches(other, one, router, surely=True):
            yield f"{one} and {other} are both master of {router.name}, though nothing is between them"
        elif _are_joined_by_beats(stage, one, other, router):
            yield f"{one} and {other} are both master of {router.name}, though beats pass between them"


def _are_joined_by_beats(stage: Stage, one: str, other: str, router: VirtualRouter) -> bool:
    if not (_beats_tell_of(stage, one, router) and _beats_tell_of(stage, other, router)):
        return False
    if not stage.has_clients(
        one, router
    ):  # where neither master reaches the clients, both may serve (``fsm.split_brain_arbitration``)
        return False
    if stage.simulation.segment(router.segment).losses.get(one):  # it asks by ARP whether it does, and the answer is unsure
        return False
    return stage.beats_reach(one, other, surely=True) and stage.beats_reach(other, one, surely=True)


def _beats_tell_of(stage: Stage, node: str, router: VirtualRouter) -> bool:
    """Beats have room for the first instances only, and tell of an instance with signed adverts only if they are signed too."""
    file, instance = stage.cluster.nodes[node].configuration, router.instances[node]
    has_signed_adverts = instance.auth_hmac is not None or instance.has_ah
    if has_signed_adverts and not file.directors.key_file:
        return False
    return instance in file.vrrp_instances[:MAX_STANCES]


def no_master(stage: Stage, router: VirtualRouter) -> Iterator[str]:
    """``A_MASTER``: find the nodes that could be master, and have no master to leave the address to."""
    masters = stage.masters(router)
    for node in router.instances:
        if node in masters or not stage.is_candidate(node, router):
            continue
        members = stage.group(node, router)  # a group stays backup while one of its members hears a master
        if not any(_may_defer(stage, node, master, member) for member in members for master in stage.masters(member)):
            yield f"{node} hears no master of {router.name}, and does not take over"


def _may_defer(stage: Stage, node: str, master: str, router: VirtualRouter) -> bool:
    """Whether a node hears a master: by adverts, or by announcements and beats if the clients lose nothing by that."""
    if stage.reaches(master, node, router, surely=False):
        return True
    if not stage.cluster.nodes[node].link_of_beats():
        return False
    if stage.has_clients(node, router) and not stage.has_clients(master, router):
        return False
    hears_announcements = stage.simulation.segment(router.segment).joins(master, node)
    # The beats of any director will do: a third one tells which master it hears.
    hears_beats = any(stage.beats_reach(other, node, surely=False) for other in router.instances if other != node)
    return hears_announcements or hears_beats


def split_group(stage: Stage, node: str, router: VirtualRouter) -> Iterator[str]:
    """``GROUPS``: find out whether the members of a router's sync group disagree on a node."""
    machines = (stage.machine(node, member) for member in stage.group(node, router))
    states = {machine.state for machine in machines if machine is not None}
    if State.MASTER in states and states & {State.BACKUP, State.FAULT}:
        yield f"the group of {router.instances[node].name} on {node} is only in part master"


def misplaced_address(stage: Stage, node: str, router: VirtualRouter, told: str) -> Iterator[str]:
    """``SCRIPTS``: find out whether a node's address contradicts the state that its scripts are ``told``."""
    if stage.holds(node, router) is not (told == State.MASTER):
        yield f"{router.name} on {node} is said to be {told}, and its address is otherwise"


def wrong_master(stage: Stage, router: VirtualRouter) -> Iterator[str]:
    """``PRIORITY``: find the backups that should have preempted the only master, in every member of their group."""
    masters = stage.masters(router)
    if len(masters) != 1:
        return
    for node in router.instances:
        if all(_should_preempt(stage, node, masters[0], member) for member in stage.group(node, router)):
            yield f"{node} leaves {router.name} to {masters[0]}, whose priority is lower"


def _should_preempt(stage: Stage, node: str, master: str, router: VirtualRouter) -> bool:
    ours = stage.machine(node, router)
    theirs = stage.machine(master, router) if master in router.instances else None
    if not ours or not theirs or ours.state is not State.BACKUP or stage.has_trouble(node, Trouble.HAND_OVER):
        return False
    if stage.cluster.nodes[node].link_of_beats():
        if ours.preemption.suppressed and not stage.beats_reach(master, node, surely=True):
            return False  # it has handed its group over, and only beats can end that
        if not (stage.has_clients(node, router) and stage.has_clients(master, router)):
            return False  # who reaches the clients comes before priority
    replaces_failing = ours.instance.preempt_failing_master and theirs.priority == PRIORITY_LAST_RESORT
    return (ours.instance.preempt or replaces_failing) and ours.priority > theirs.priority
