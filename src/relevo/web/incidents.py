"""Finds the failovers in a node's events, and groups events that belong together into incidents."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from relevo.model.reason import Reason, ReasonKind
from relevo.model.snapshot import Snapshot
from relevo.node.vrrp.failover_cause import TAKEOVERS, master_of
from relevo.observe.cluster_nodes import Node
from relevo.observe.event_history import Event, EventKind, EventState

SIMULTANEOUS_S: Final = 2.0
"""Instances that move in the same direction within this time are one failover."""
QUIET_S: Final = 15.0
"""Seconds without an event that end an incident."""
_NAMES_NEW_MASTER: Final = (
    ReasonKind.MASTER_HIGHER,
    ReasonKind.RELEASED_TO,
    ReasonKind.LOST_ELECTION,
    ReasonKind.HANDED_OVER,
    ReasonKind.HANDED_OVER_TO_BY,
)
"""Reasons for leaving MASTER state whose first value is the address of the new master."""
_SIGNIFICANCE: Final = (
    (EventKind.DAEMON, EventState.HAD_CRASHED),
    (EventKind.INSTANCE, EventState.DUPLICATE_VIP),
    (EventKind.SERVICE, EventState.DOWN),
    (EventKind.PROBLEM, EventState.CRITICAL),
    (EventKind.INSTANCE, EventState.FAULT),
    (EventKind.DIRECTOR, EventState.UNREACHABLE),
    (EventKind.WORKER, EventState.ENDED),
    (EventKind.SERVICE, EventState.FAILOVER),
    (EventKind.SERVER, EventState.DOWN),
    (EventKind.PROBLEM, EventState.WARNING),
    (EventKind.DAEMON, EventState.STARTED),
    (EventKind.DAEMON, EventState.STOPPING),
    (EventKind.RELOAD, EventState.REFUSED),
    (EventKind.RELOAD, EventState.DONE),
    (EventKind.REQUEST, EventState.DONE),
    (EventKind.SERVICE, EventState.UP),
    (EventKind.DIRECTOR, EventState.REACHABLE),
    (EventKind.SERVER, EventState.UP),
)
"""The events that can be the headline of an incident without a failover, the most significant first."""
_OUTAGES: Final = ((EventKind.SERVICE, EventState.DOWN), (EventKind.PROBLEM, EventState.CRITICAL))
_FAILURES: Final = ("DOWN", "UNREACHABLE", "FAULT", "CRITICAL", "WARNING", EventState.ENDED)
_RECOVERIES: Final = ("UP", "REACHABLE", "BACKUP", "MASTER", "RESOLVED", EventState.RESTARTED)
_RANKS: Final[dict[tuple[EventKind, str], int]] = {key: rank for rank, key in enumerate(_SIGNIFICANCE)}


class Failover(NamedTuple):
    """A move of VRRP instances to or from this node. ``target`` is empty if this node does not know the new master."""

    at: float
    source: str
    target: str
    instances: tuple[str, ...]
    reason: Reason | str


class Incident(NamedTuple):
    """Events in close succession, the oldest first."""

    events: list[Event]
    failover: Failover | None

    @property
    def headline(self) -> Event:
        return min(self.events, key=lambda event: _RANKS.get((event.kind, event.state), len(_RANKS)))

    @property
    def outage(self) -> Event | None:
        """The first event that shows a failure for clients. A failover in the same incident must not hide it."""
        return next((event for event in self.events if (event.kind, event.state) in _OUTAGES), None)

    @property
    def similar(self) -> int:
        """The number of further objects with the same change as the headline."""
        first = self.headline
        return len({(e.name, e.server) for e in self.events if (e.kind, e.state) == (first.kind, first.state)}) - 1

    def is_resolved(self, history: Sequence[Event]) -> bool:
        """Whether this is a failure, and the history has a later recovery of every object that has failed."""
        recovered_at = {_object_of(event): event.at for event in history if event.state in _RECOVERIES}
        failures = (event for event in self.events if event.state in _FAILURES)
        return self.headline.state in _FAILURES and all(recovered_at.get(_object_of(e), 0.0) > e.at for e in failures)


def _object_of(event: Event) -> tuple[str, ...]:
    if event.kind is EventKind.DIRECTOR:  # a peer has only its address until its first hello, and then "NAME (ADDRESS)"
        return event.kind, event.name.rpartition("(")[2].removesuffix(")")
    # A subject can have several problems. Their details, after the colon, may change while they last.
    return event.kind, event.name, event.reason.partition(": ")[0] if event.kind is EventKind.PROBLEM else event.server


def failovers(events: Sequence[Event], snapshot: Snapshot, nodes: Sequence[Node]) -> list[Failover]:
    """Return the failovers that involve this node, the oldest first. The first election is not a failover."""
    names = {node.address: node.name for node in nodes}  # the empty address is this node
    moves = list(_moves(events))
    for instance in snapshot.vrrp.instances:  # its event may no longer be stored
        at, reason = instance.took_over_at, instance.took_over
        if at is None or any(abs(at - move.at) <= SIMULTANEOUS_S for move in moves):
            continue
        if reason and reason.kind in TAKEOVERS:
            moves.append(_Move(at, instance.name, master_of(reason), "", reason))
    merged: list[Failover] = []
    for move in sorted(moves, key=lambda move: move.at):
        source, target = names.get(move.source, move.source), "" if move.target is None else names.get(move.target, move.target)
        last = merged[-1] if merged else None
        if last and move.at - last.at <= SIMULTANEOUS_S and last.source == source and move.instance not in last.instances:
            merged[-1] = last._replace(target=last.target or target, instances=(*last.instances, move.instance))
        else:
            merged.append(Failover(move.at, source, target, (move.instance,), move.reason))
    return merged


class _Move(NamedTuple):
    """The failover of one instance between two addresses. The empty address is this node, and ``None`` an unknown one."""

    at: float
    instance: str
    source: str
    target: str | None
    reason: Reason | str


def _moves(events: Sequence[Event]) -> Iterator[_Move]:
    states: dict[str, str] = {}
    for event in events:
        if event.kind is EventKind.DAEMON and event.state == EventState.STARTED:
            states.clear()  # the time at which a crashed daemon lost its VIPs is unknown
        if event.kind is not EventKind.INSTANCE or event.state == EventState.DUPLICATE_VIP:
            continue
        previous, states[event.name], reason = states.get(event.name), event.state, event.why
        stepped_down = previous == EventState.MASTER and event.state in (EventState.BACKUP, EventState.FAULT, EventState.STOP)
        if event.state == EventState.MASTER and reason and reason.kind in TAKEOVERS:
            yield _Move(event.at, event.name, master_of(reason), "", reason)
        elif reason and reason.kind in _NAMES_NEW_MASTER and previous != EventState.BACKUP:
            yield _Move(event.at, event.name, "", str(reason.values[0]), reason)
        elif stepped_down and not (reason and reason.kind == ReasonKind.WITH_GROUP):
            yield _Move(event.at, event.name, "", None, reason or event.reason)


def incidents(events: Sequence[Event], known_failovers: Sequence[Failover]) -> list[Incident]:
    """Group events into incidents, the latest first. Each failover has an incident of its own."""
    starts = {failover.at: failover for failover in known_failovers}
    grouped: list[Incident] = []
    for event in events:
        failover = starts.pop(event.at, None)
        current = grouped[-1] if grouped else None
        # The cause of a failover can become known much later, when the previous master returns.
        continues = current is not None and (
            abs(event.at - current.events[-1].at) <= QUIET_S or event.state == EventState.CAUSE_FOUND
        )
        if current is None or not continues or (failover and current.failover):
            grouped.append(Incident([event], failover))
        else:
            current.events.append(event)
            grouped[-1] = current._replace(failover=current.failover or failover)
    return grouped[::-1]
