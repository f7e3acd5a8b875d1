"""Recognises that a simulated cluster repeats itself, so that ``history`` can skip quiet time.

A cluster that is left alone only sends adverts and restarts timers. Its *phase* is all on which the next change of state depends,
with times counted from the present. If the phase is the same after whole periods of the adverts, it will be so for ever.

Whoever gives a VRRP machine a new timer, or new memory that decides a transition, adds it to ``InstancePhase``. Otherwise the
transition is skipped, which ``test_skipping_quiet_time_changes_nothing`` looks for.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Final, NamedTuple

from relevo.machines.preemption import Waiting
from relevo.machines.vrrp import State, VrrpMachine
from relevo.node.director.director import Director
from relevo.sim.cluster import Cluster
from relevo.sim.stage import Stage

_DIGITS: Final = 6
"""Times are compared to the microsecond, as sums of floats differ in their last bits."""


class InstancePhase(NamedTuple):
    """What the next change of one instance depends on."""

    state: State
    priority: int
    master_address: str
    waiting: Waiting | None
    vouched: object  # the master that beats tell of
    timer_s: float | None  # what is left of its timer; ``None`` if no timer can change its state
    delayed_s: float | None  # how much of ``preempt_delay`` has passed, while it waits for that


Phase = tuple[InstancePhase, ...]


def period_s(cluster: Cluster) -> float:
    """Return the time after which the adverts of all instances are in step again."""
    intervals_ms = (max(1, round(instance.advert_interval_s * 1000)) for instance in cluster.instances())
    return math.lcm(*intervals_ms) / 1000


def announcing_s(cluster: Cluster) -> float:
    """Return how long after a change a master may still announce its addresses a second time. No phase shows that."""
    return max(max(instance.garp.delay_s, instance.garp.lower_prio_delay_s) for instance in cluster.instances())


def phase_of(stage: Stage) -> Phase | None:
    """Return the phase of the daemons that run; ``None`` while ``interface_up_down_delays`` holds back a change of a link."""
    phase: list[InstancePhase] = []
    for node, host in stage.hosts.items():
        director = stage.director(node)
        if director is None:
            continue
        if any(link.up != host.kernel.links[name].up for name, link in director.world.links.items()):
            return None
        phase += _instance_phases(director, stage.simulation.now)
    return tuple(phase)


def _instance_phases(director: Director, now: float) -> Iterator[InstancePhase]:
    # A member of a group that asks for mastery goes on asking, wherever its timer is.
    asking = {name for group in director.virtual_routers.groups.machines.values() for name in group.asking}
    for name, router in director.routers.items():
        machine, due = router.machine, router.deadline()
        timer_s = delayed_s = None
        if due is not None and machine.state is not State.MASTER and name not in asking and not _is_held_by_beats(machine):
            timer_s = round(due - now, _DIGITS)
        if machine.waiting is Waiting.DELAY:  # between a higher and a lower master the delay begins anew with every advert
            delayed_s = round(now - (machine.preemption.lower_since or 0.0), _DIGITS)
        yield InstancePhase(
            machine.state, machine.priority, machine.master_address, machine.waiting, machine.vouched, timer_s, delayed_s
        )


def _is_held_by_beats(machine: VrrpMachine) -> bool:
    """Whether beats keep a backup from taking over, however often its timer fires."""
    master = machine.vouched
    if not machine.defers or master is None:
        return False
    return master.firm or master.priority >= machine.priority or bool(machine.waiting)
