"""Explains how clients find this node: the state of a VRRP instance, or of a route that BGP announces.

    BACKUP for 2 min 5 s: 192.0.2.1 has priority 150.                   the state, and its reason
    Its priority is 80 = 100 -20 (check_nginx).                         what trackers add
    The master is 192.0.2.1, with priority 150.                         what it waits for
    If the master falls silent, it takes over 3.69 s after the last advert.

After these come the adverts that the instance drops, and the trackers that are faults or unknown.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from relevo.observe.explain.sentence import MENTIONED_S, Sentence, span
from relevo.observe.snapshot import BgpRouteSnapshot, DroppedSnapshot, InstanceSnapshot, TrackerSnapshot

WAITING: Final = {
    "nopreempt": "It does not take over from the master of lower priority: nopreempt.",
    "handed_over": "It does not take over, because it was handed over; relevo failover {name} --back ends that.",
    "data_plane": "It does not take over yet: its data plane is not ready.",
    "connections": "It does not take over yet: it has not every connection of the master.",
    "preempt_delay": "It does not take over yet: preempt_delay.",
}
"""Why a backup does not preempt a master of lower priority, by ``InstanceSnapshot.waiting``."""


def instance(router: InstanceSnapshot, now: float) -> Iterator[Sentence]:
    """Explain the state of a virtual router. The state and its reason are always the first sentence."""
    yield Sentence(
        "{state} for {time}: {reason}.",
        state=router.state,
        time=span(now - router.since_at),
        reason=router.why or router.reason,
    )
    if router.took_over_at is not None and router.took_over != router.why:
        yield Sentence("It last took over {time} ago: {reason}.", time=span(now - router.took_over_at), reason=router.took_over)
    yield _priority(router)
    yield from _what_next(router)
    yield from _dropped(router, now)
    yield from (_tracked(tracker) for tracker in router.trackers if tracker.fault or tracker.value is None)


def _priority(router: InstanceSnapshot) -> Sentence:
    if router.is_last_resort:
        return Sentence("Its priority is 1 while something fails here, so that a node that is well takes over.")
    shares = [f"{tracker.contribution:+d} ({tracker.name})" for tracker in router.trackers if tracker.contribution]
    if not shares:
        return Sentence("Its priority is {priority}.", priority=router.priority)
    total = " ".join([str(router.base_priority), *shares])
    return Sentence("Its priority is {priority} = {sum}.", priority=router.priority, sum=total)


def _what_next(router: InstanceSnapshot) -> Iterator[Sentence]:
    """Say what an instance waits for."""
    down = f"{router.master_down_s:.3g} s"
    match router.state:
        case "MASTER":
            yield Sentence("It stays master until it fails, or hears an advert of higher priority.")
            yield Sentence(
                "If it falls silent, other nodes take over; one with the same settings does so after {time}.", time=down
            )
        case "BACKUP" if router.master_address:
            master, priority = router.master_address, router.master_priority
            yield Sentence("The master is {master}, with priority {priority}.", master=master, priority=priority)
            if router.waiting in WAITING:
                yield Sentence(WAITING[router.waiting], name=router.name)
            elif router.priority > router.master_priority:  # whose adverts no longer restart its timer (RFC 9568 §6.4.2)
                yield Sentence("It takes over soon, because its own priority is higher.")
            yield Sentence("If the master falls silent, it takes over {time} after the last advert.", time=down)
        case "BACKUP":
            yield Sentence("It has heard no master yet, and takes over if none is heard for {time}.", time=down)
        case "FAULT":
            yield Sentence("It takes part again when this is over: {faults}.", faults=router.why or router.reason)


def _dropped(router: InstanceSnapshot, now: float) -> Iterator[Sentence]:
    """Name another node whose adverts come and are not admitted: each of the two takes the other for dead."""
    if (last := dropped_lately(router, now)) is not None:
        yield Sentence(
            "Adverts of {source} are dropped, the last one {time} ago: {reason}.",
            source=last.source,
            time=span(now - last.at),
            reason=last.reason,
        )
        yield Sentence("It may be master too: relevo pair compares the files of both.")


def dropped_lately(router: InstanceSnapshot, now: float) -> DroppedSnapshot | None:
    """Return the last advert that was not admitted, if its sender may still be there."""
    last = router.dropped
    return last if last is not None and now - last.at <= max(router.master_down_s, MENTIONED_S) else None


def _tracked(tracker: TrackerSnapshot) -> Sentence:
    """Explain a tracker that is not known, or that is a fault."""
    values = {"kind": tracker.kind, "name": tracker.name}
    if tracker.value is None:
        return Sentence("track_{kind} {name} is unknown, and not counted.", **values)
    if tracker.kind == "file":
        return Sentence("track_{kind} {name} has the number {number}, which is a fault.", number=tracker.value, **values)
    if tracker.reverse:
        return Sentence("track_{kind} {name} is up, which is a fault.", **values)
    return Sentence("track_{kind} {name} is down, which is a fault.", **values)


def route(announced: BgpRouteSnapshot, now: float) -> Iterator[Sentence]:
    """Explain why a route is announced, or is not."""
    state = "ANNOUNCED" if announced.announced else "WITHHELD"
    yield Sentence("{state} for {time}.", state=state, time=span(now - announced.since_at))
    if not announced.announced:
        yield Sentence("It is announced when this is over: {reason}.", reason=announced.detail)
    elif not announced.neighbours:
        yield Sentence("No neighbour is told so far.")
    else:
        neighbours, prefix = ", ".join(announced.neighbours), announced.prefix
        yield Sentence("{neighbours} are told that traffic for {prefix} may come here.", neighbours=neighbours, prefix=prefix)
