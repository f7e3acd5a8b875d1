"""Failovers and incidents, derived from the events of one node."""

from itertools import pairwise

import pytest

from relevo.model.reason import Reason, ReasonKind
from relevo.observe.cluster_nodes import Node, Role
from relevo.observe.event_history import Event, EventKind, EventState, History
from relevo.web.incidents import Failover, failovers, incidents
from tests.unit.observe.snapshots import node, router

NODES = [Node(name="lb1", role=Role.MASTER), Node(name="lb2", address="192.0.2.2", role=Role.BACKUP)]
ELECTED = Reason(ReasonKind.NO_ADVERT, ("3.6 s",))
TIMED_OUT = Reason(ReasonKind.MASTER_TIMED_OUT, ("192.0.2.2", "0.4 s", Reason(ReasonKind.HOST_DOWN)))
PREEMPTED = Reason(ReasonKind.MASTER_HIGHER, ("192.0.2.2", "150"))
LINK_DOWN = Reason("interface_down", ("eth0",))


def transition(at, state, reason, name="VI_1"):
    return Event(number=1, at=at, kind=EventKind.INSTANCE, name=name, state=state, why=reason)


def server_event(at, state, server="10.0.0.1"):
    return Event(number=1, at=at, kind=EventKind.SERVER, name="shop", state=state, server=server)


def test_failovers_in_both_directions_are_found_but_the_first_election_is_not():
    events = [transition(1, "MASTER", ELECTED), transition(10, "BACKUP", PREEMPTED), transition(20, "MASTER", TIMED_OUT)]
    events += [transition(30, "FAULT", LINK_DOWN), transition(40, "BACKUP", Reason(ReasonKind.RECOVERED))]
    assert failovers(events, node(), NODES) == [
        Failover(10, "lb1", "lb2", ("VI_1",), PREEMPTED),
        Failover(20, "lb2", "lb1", ("VI_1",), TIMED_OUT),
        Failover(30, "lb1", "", ("VI_1",), LINK_DOWN),
    ]


def test_instances_that_move_together_are_one_failover():
    events = [transition(20, "MASTER", TIMED_OUT), transition(20.1, "MASTER", TIMED_OUT, "VI_2")]
    assert [failover.instances for failover in failovers(events, node(), NODES)] == [("VI_1", "VI_2")]


def test_last_takeover_is_known_after_its_event_was_discarded_and_is_not_counted_twice():
    snapshot = node(**router(took_over_at=20.01, took_over=TIMED_OUT))
    for events in ([], [transition(20, "MASTER", TIMED_OUT)]):
        assert [(each.source, each.target) for each in failovers(events, snapshot, NODES)] == [("lb2", "lb1")]


def test_start_after_a_crash_is_not_shown_as_a_failover_at_that_time():
    started = Event(number=1, at=500, kind=EventKind.DAEMON, name="relevo", state="started")
    assert (
        failovers(
            [transition(1, "MASTER", ELECTED), started, transition(501, "BACKUP", Reason(ReasonKind.STARTED))], node(), NODES
        )
        == []
    )


def test_events_in_close_succession_are_one_incident_with_the_most_significant_as_its_headline():
    events = [server_event(1, "UP"), server_event(5, "DOWN", "10.0.0.2"), server_event(9, "DOWN"), server_event(100, "UP")]
    latest, first = incidents(events, [])
    assert (latest.events, first.headline, first.similar) == (events[3:], events[1], 1)


def test_each_failover_has_its_own_incident():
    events = [server_event(18, "DOWN"), transition(20, "MASTER", TIMED_OUT), transition(25, "BACKUP", PREEMPTED)]
    found = incidents(events, failovers(events, node(), NODES))
    assert [(incident.failover.target, len(incident.events)) for incident in found] == [("lb2", 1), ("lb1", 2)]


def test_headline_prefers_outages_to_warnings_to_operations_to_recoveries():
    order = (
        "DAEMON HAD_CRASHED, INSTANCE DUPLICATE_VIP, SERVICE DOWN, PROBLEM CRITICAL, INSTANCE FAULT, DIRECTOR UNREACHABLE, "
        "WORKER ENDED, SERVICE FAILOVER, SERVER DOWN, PROBLEM WARNING, DAEMON STARTED, DAEMON STOPPING, RELOAD REFUSED, "
        "RELOAD DONE, REQUEST DONE, SERVICE UP, DIRECTOR REACHABLE, SERVER UP, PROBLEM RESOLVED"
    )
    events = [
        Event(number=1, at=1, kind=EventKind[kind], name="", state=EventState[state])
        for kind, state in map(str.split, order.split(","))
    ]
    assert [incidents([lesser, greater], [])[0].headline for greater, lesser in pairwise(events)] == events[:-1]


def test_incident_ends_after_15_s_without_an_event_but_includes_a_late_cause():
    events = [*(server_event(at, "DOWN") for at in (10, 25, 40, 55.5)), transition(900, EventState.CAUSE_FOUND, None)]
    assert [incident.events for incident in incidents(events, [])] == [events[3:], events[:3]]


@pytest.mark.parametrize(
    ("previous", "state", "reason", "targets"),
    [
        *(("MASTER", state, None, [""]) for state in ("BACKUP", "FAULT", "STOP")),
        ("MASTER", "BACKUP", Reason(ReasonKind.HANDED_OVER, ("192.0.2.2",)), ["lb2"]),
        ("MASTER", "BACKUP", Reason(ReasonKind.HANDED_OVER_TO_BY, ("192.0.2.2", "root")), ["lb2"]),
        ("MASTER", "BACKUP", Reason(ReasonKind.WITH_GROUP), []),
        ("MASTER", "MASTER", None, []),
        ("BACKUP", "BACKUP", PREEMPTED, []),
        ("BACKUP", EventState.CAUSE_FOUND, TIMED_OUT, []),
    ],
)
def test_only_the_instance_that_causes_a_step_down_is_a_failover(previous, state, reason, targets):
    unrelated = [
        Event(number=1, at=2, kind=EventKind.DAEMON, name="VI_1", state=EventState.STOPPING),
        transition(3, EventState.DUPLICATE_VIP, None),
    ]
    events = [transition(1, previous, None), *unrelated, transition(9, state, reason)]
    assert [failover.target for failover in failovers(events, node(), NODES)] == targets


@pytest.mark.parametrize(("at", "reason", "count"), [(22, TIMED_OUT, 1), (22.5, TIMED_OUT, 2), (30, ELECTED, 1), (30, None, 1)])
def test_takeover_in_the_snapshot_is_another_failover_after_2_s(at, reason, count):
    snapshot = node(**router(took_over_at=at, took_over=reason))
    assert len(failovers([transition(20, "MASTER", TIMED_OUT)], snapshot, NODES)) == count


def test_incident_with_a_failover_also_has_its_outage():
    down = Event(number=1, at=22, kind=EventKind.SERVICE, name="shop", state=EventState.DOWN)
    events = [transition(20, "MASTER", TIMED_OUT), server_event(21, "DOWN"), down, server_event(90, "DOWN")]
    assert [incident.outage for incident in incidents(events, failovers(events, node(), NODES))] == [None, down]


def test_incident_is_resolved_once_each_failed_object_has_recovered():
    failures = [server_event(1, "UP"), server_event(2, "DOWN"), server_event(3, "DOWN", "10.0.0.2")]
    events = [*failures, server_event(50, "UP", "10.0.0.2"), server_event(51, "UP")]
    recovery, failure = incidents(events, [])
    assert [failure.is_resolved(events[:end]) for end in (3, 4, 5)] == [False, False, True]
    assert not recovery.is_resolved(events)


@pytest.mark.parametrize(
    ("kind", "failure", "recovery", "is_resolved"),
    [
        ("director", ("192.0.2.2", "UNREACHABLE", ""), ("lb2 (192.0.2.2)", "REACHABLE", ""), True),
        ("director", ("192.0.2.3", "UNREACHABLE", ""), ("lb2 (192.0.2.2)", "REACHABLE", ""), False),
        ("problem", ("VI_1", "CRITICAL", "one problem: 3 lost"), ("VI_1", "RESOLVED", "one problem: 7 lost"), True),
        ("problem", ("VI_1", "CRITICAL", "one problem"), ("VI_1", "RESOLVED", "another problem"), False),
    ],
)
def test_recovery_resolves_only_the_same_peer_or_problem(kind, failure, recovery, is_resolved):
    events = [History().add(at, EventKind(kind), *fields) for at, fields in enumerate((failure, recovery), 1)]
    assert incidents(events, [])[0].is_resolved(events) is is_resolved
