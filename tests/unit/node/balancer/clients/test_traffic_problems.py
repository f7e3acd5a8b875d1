"""The problems that are derived from the counters of handshakes and of refused connections."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from relevo.fsm.reporting import RaiseProblem
from relevo.model import Forwarding, Protocol, ServiceKey, VirtualAddress, VrrpInstance
from relevo.model.plane_state import Handshakes
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import Reason, ReasonKind
from relevo.model.subject import SubjectKind, owners
from relevo.node.balancer.clients.history import ServerInterval, ServiceHistory
from relevo.node.balancer.clients.traffic_problems import (
    FailingServer,
    failing_servers,
    mostly_fail,
    refusal,
    unexplained_timeouts,
)
from relevo.node.balancer.inputs import CountersRead
from relevo.node.vrrp.effects import LocalAddresses
from tests.unit.node.balancer.clients.readings import interval, server_state, service_state
from tests.unit.node.balancer.scenario import IDLE, REFUSES, TIMES_OUT, VIP, WORKS, Scenario, at, server, service, tcp

KEY = ServiceKey(Protocol.TCP, VIP)
FIRST_FAILS = (Kind.HANDSHAKES_FAILING, "10.0.0.1:80")
REFUSING = (Kind.CLIENTS_REFUSED, "TCP 192.0.2.1:80")


class Traffic(Scenario):
    """A service with two servers, whose counters the test advances. ``problems`` are those that are raised now."""

    def __init__(self, *servers, capabilities=None, scheduler="rr", **changes):
        super().__init__(service(*(servers or (server(1), server(2))), scheduler=scheduler), **changes)
        self.capabilities = capabilities or {}
        self.counted, self.refused, self.problems, self.ever = {}, {}, {}, set()
        self.run(1)

    def run(self, intervals, *handshakes, refused=None, overloaded=()):
        """Add the ``handshakes`` of each server and the ``refused`` connections in each interval of five seconds."""
        for _ in range(intervals):
            self.wait(5.0)
            table = self.host.table[KEY]
            added = {at(number): new for number, new in enumerate(handshakes, 1)}
            present = [state.server.endpoint for state in table.servers]
            self.counted = {end: self.counted.get(end, IDLE) + added.get(end, IDLE) for end in present}
            self.refused = self.refused | {name: self.refused.get(name, 0) + count for name, count in (refused or {}).items()}
            servers = tuple(
                replace(state, handshakes=self.counted[end], overloaded=end in map(at, overloaded))
                for end, state in zip(present, table.servers, strict=True)
            )
            read = CountersRead((replace(table, servers=servers, refused=self.refused),), **self.capabilities)
            for report in self.host.recorder.receive(read, self.host.now):
                if isinstance(report, RaiseProblem):
                    self.problems[report.kind, report.subject] = report
                else:
                    del self.problems[report.kind, report.subject]
            self.ever |= self.problems.keys()
        return self


@pytest.mark.parametrize(
    ("forwarding", "handshakes", "terminates", "command"),
    [
        (Forwarding.DR, TIMES_OUT, False, ReasonKind.SHOW_VIP),
        (Forwarding.TUN, TIMES_OUT, False, ReasonKind.CAPTURE_ON_SERVER),
        (Forwarding.NAT, TIMES_OUT, False, ReasonKind.SHOW_RETURN_ROUTE),
        (Forwarding.NAT, TIMES_OUT, True, ReasonKind.CAPTURE_ON_SERVER),
        (Forwarding.FULLNAT, TIMES_OUT, False, ReasonKind.CAPTURE_ON_SERVER),
        (Forwarding.NAT, REFUSES, False, ReasonKind.SHOW_LISTENERS),
    ],
)
def test_server_whose_handshakes_fail_is_a_problem_until_they_succeed(forwarding, handshakes, terminates, command):
    traffic = Traffic(server(1, forwarding=forwarding), server(2), capabilities={"terminates": terminates})
    traffic.run(3, handshakes, WORKS)
    assert {name: problem.reason.next_step.kind for name, problem in traffic.problems.items()} == {FIRST_FAILS: command}
    assert not traffic.run(1, WORKS, WORKS).problems


def test_failing_server_is_detected_with_few_clients():
    traffic = Traffic()
    for _ in range(5):
        traffic.run(1, Handshakes(failed=1, confirmed=1), IDLE).run(2).run(1, IDLE, Handshakes(succeeded=1))
    assert traffic.problems.keys() == {FIRST_FAILS}


def test_server_problem_ends_without_traffic_or_with_a_failed_check():
    assert Traffic().run(3, TIMES_OUT, WORKS).run(11).problems
    assert not Traffic().run(3, TIMES_OUT, WORKS).run(12).problems
    traffic = Traffic().run(3, TIMES_OUT, WORKS)
    traffic.dead = {at(1)}
    assert not traffic.run(2, TIMES_OUT, WORKS).problems


def test_server_is_no_problem_before_its_check_has_passed_again():
    traffic = Traffic(server(1, tcp(1, delay_loop_s=60.0)), server(2))
    assert not traffic.run(10, TIMES_OUT, WORKS).problems
    assert traffic.run(3, TIMES_OUT, WORKS).problems


@pytest.mark.parametrize(
    "first",
    [Handshakes(failed=5000), Handshakes(refused=5000), Handshakes(failed=5000, confirmed=200), WORKS + Handshakes(0, 9, 0, 9)],
    ids=["flood", "scan", "flood that repeats ports", "packet loss"],
)
def test_failures_that_the_server_does_not_cause_are_no_problem(first):
    assert not Traffic().run(20, first, WORKS).ever


def test_outage_of_all_servers_blames_none_at_its_start_or_end():
    traffic = Traffic().run(1, WORKS, WORKS).run(1, TIMES_OUT, WORKS).run(10, TIMES_OUT, TIMES_OUT)
    assert not traffic.run(2, TIMES_OUT, WORKS).run(3, WORKS, WORKS).ever


def test_handshake_counters_persist_after_a_server_is_removed():
    traffic = Traffic().run(1, REFUSES, WORKS)
    monitor = traffic.host.balancer.clients
    assert monitor.handshakes.of(KEY, at(1), None) == REFUSES
    traffic.dead = {at(1)}
    traffic.run(2)
    assert (at(1) in traffic.table(), monitor.handshakes.of(KEY, at(1), None)) == (False, REFUSES)
    traffic.dead = set()
    traffic.run(2).run(1, WORKS)
    assert monitor.handshakes.of(KEY, at(1), WORKS) == REFUSES + WORKS


def test_service_with_all_servers_at_their_threshold_is_critical_until_one_has_capacity():
    traffic = Traffic().run(1, refused={"no_destination": 1}, overloaded=(1, 2))
    assert (traffic.problems[REFUSING].level, traffic.problems[REFUSING].reason.kind) == (
        Level.CRITICAL,
        ReasonKind.ALL_OVERLOADED,
    )
    assert traffic.run(10, overloaded=(1, 2)).problems
    assert not traffic.run(1, overloaded=(1,)).problems


@pytest.mark.parametrize(
    ("scheduler", "reason", "cause"),
    [
        ("sh", "no_destination", ReasonKind.HASHED_TO_UNAVAILABLE),
        ("rr", "no_destination", ReasonKind.NO_CAPACITY),
        ("rr", "connect_failed", ReasonKind.CONNECTS_FAIL),
    ],
)
def test_repeated_refusals_are_a_problem_but_one_burst_is_not(scheduler, reason, cause):
    traffic = Traffic(scheduler=scheduler).run(1, refused={reason: 100}).run(3)
    assert not traffic.ever
    assert traffic.run(2, refused={reason: 1}).problems[REFUSING].reason.kind == cause
    assert not traffic.run(3).problems


def test_failed_connection_attempts_end_with_the_first_interval_in_which_all_succeed():
    traffic = Traffic().run(3, refused={"connect_failed": 10})
    assert traffic.run(1, WORKS, WORKS, refused={"connect_failed": 1}).problems
    assert not traffic.run(1, WORKS, WORKS).problems


def test_refusals_of_a_service_without_quorum_are_not_reported_twice():
    traffic = Traffic()
    traffic.dead = {at(1), at(2)}
    traffic.run(1).run(4, refused={"no_destination": 100})
    traffic.dead = set()
    assert not traffic.run(1, refused={"no_destination": 100}).run(3).ever


def test_full_service_without_refused_clients_is_no_problem():
    assert not Traffic().run(5, overloaded=(1, 2)).ever


def test_plane_without_refusal_counters_reports_a_full_service_only_on_the_master():
    instance = VrrpInstance(name="VI_1", interface="eth0", virtual_router_id=1, addresses=(VirtualAddress(address=VIP.address),))
    traffic = Traffic(capabilities={"counts_refusals": False}, vrrp_instances=(instance,))
    traffic.host.recorder.receive(LocalAddresses(frozenset(), frozenset()), traffic.host.now)
    assert not traffic.run(5, overloaded=(1, 2)).ever
    traffic.host.recorder.receive(LocalAddresses(frozenset((VIP.address,)), frozenset()), traffic.host.now)
    assert traffic.run(2, overloaded=(1, 2)).problems.keys() == {REFUSING}


def test_server_problem_names_the_server():
    problem = Traffic().run(3, TIMES_OUT, WORKS).problems[FIRST_FAILS]
    assert problem.level is Level.WARNING
    assert problem.suggested_command == "relevo explain 10.0.0.1:80"
    assert problem.owners == owners(SubjectKind.SERVER, "10.0.0.1:80")


# -- the thresholds of the two rules ---------------------------------------------------------------------------------------


def handshakes(previous, *counts, seconds=4.0, ended_at=100.0, weight=1, passes=True):
    """Return the failing servers after an interval in which each server has had these ``counts``."""
    servers = {at(number): ServerInterval(handshakes=each) for number, each in enumerate(counts, 1)}
    latest = interval(ended_at=ended_at, seconds=seconds, servers=servers, handshakes=sum(counts, IDLE))
    state = service_state(server_state(1, weight=weight), server_state(2), server_state(3))
    return failing_servers(previous, ServiceHistory(state, ended_at, (latest,)), lambda *_: passes, terminates=False)


TIMEOUT = unexplained_timeouts(KEY, Forwarding.NAT)
ONE_FAILURE, KNOWN = Handshakes(0, 1, 0, 1), FailingServer(80, 90, TIMEOUT, 92, 2, 1)


@pytest.mark.parametrize(
    ("counts", "expected"),
    [
        (Handshakes(2, 3, 0, 3), True),
        (Handshakes(3, 3, 0, 3), False),
        (Handshakes(0, 4, 2, 3), True),
        (Handshakes(0, 4, 3, 3), False),
    ],
)
def test_confirmed_failures_must_exceed_the_successes_and_be_half_of_all_failures(counts, expected):
    assert mostly_fail(counts) is expected


def test_failures_count_only_after_another_server_has_worked():
    assert handshakes({}, ONE_FAILURE) == {at(1): FailingServer(100, 100, TIMEOUT, None, 0, 0, False)}
    assert handshakes({}, TIMES_OUT, WORKS) == {at(1): FailingServer(100, 100, TIMEOUT, 100)}
    assert handshakes({at(1): KNOWN}, TIMES_OUT, WORKS, seconds=4.1) == {at(1): KNOWN._replace(failed_at=100)}
    assert handshakes({}, TIMES_OUT, WORKS, weight=0) == {}


@pytest.mark.parametrize(
    ("known", "counts", "failures", "others", "is_problem"),
    [
        (KNOWN, (ONE_FAILURE, Handshakes(1), Handshakes(1)), 3, 3, True),
        (KNOWN, (ONE_FAILURE, Handshakes(1)), 3, 2, False),
        (KNOWN._replace(failures=1), (ONE_FAILURE, Handshakes(2)), 2, 3, False),
        (KNOWN._replace(failures=3), (IDLE, Handshakes(2)), 3, 3, False),
        (KNOWN, (ONE_FAILURE, ONE_FAILURE, Handshakes(2)), 3, 3, True),
        (KNOWN, (ONE_FAILURE, ONE_FAILURE), 0, 0, False),
        (KNOWN._replace(is_problem=True), (ONE_FAILURE, ONE_FAILURE), 0, 0, True),
        (KNOWN._replace(is_problem=True), (IDLE, IDLE), 2, 1, True),
    ],
)
def test_server_problem_needs_three_failures_and_three_successes_of_the_others(known, counts, failures, others, is_problem):
    failing = handshakes({at(1): known}, *counts)[at(1)]
    assert failing.since == 80
    assert failing.failures == failures
    assert failing.others_succeeded == others
    assert failing.is_problem is is_problem


@pytest.mark.parametrize(("refused", "cause"), [(2, ReasonKind.CAUSE_UNKNOWN), (3, ReasonKind.SERVICE_PORT_CLOSED)])
def test_cause_follows_the_latest_failures(refused, cause):
    assert handshakes({at(1): KNOWN}, Handshakes(0, 2, refused, 4))[at(1)].cause.kind is cause


@pytest.mark.parametrize(("ended_at", "is_kept"), [(149.9, True), (150, False)])
def test_failures_of_a_server_are_kept_for_60_s(ended_at, is_kept):
    assert bool(handshakes({at(1): KNOWN}, ended_at=ended_at)) is is_kept


NO_CAPACITY, CONNECTS_FAIL = Reason(ReasonKind.NO_CAPACITY), Reason(ReasonKind.CONNECTS_FAIL)
NO_SERVER, NO_CONNECTION = {"refused": {"no_destination": 1}}, {"refused": {"connect_failed": 1}}
FULL = {"is_full": True}


def refusing(previous, earlier, age_s, latest, *, since=0.0, port_ranges=(), has_served=False, **plane):
    """Return the cause after two intervals with these fields, which end ``age_s`` apart."""
    intervals = (interval(ended_at=100 - age_s, **earlier), interval(ended_at=100, seconds=2, **latest))
    pool = SimpleNamespace(is_serving=True, since=since, service=SimpleNamespace(port_ranges=port_ranges))
    history = ServiceHistory(service_state(), 100, intervals, has_served)
    return refusal(previous, history, pool, **{"is_active": True, "counts_refusals": True} | plane)


@pytest.mark.parametrize(("age_s", "cause"), [(3.9, None), (4, NO_CAPACITY), (11.9, NO_CAPACITY), (12, None)])
def test_refusals_must_recur_after_4_to_12_s(age_s, cause):
    assert refusing(None, NO_SERVER, age_s, NO_SERVER) == cause
    assert refusing(CONNECTS_FAIL, NO_SERVER, age_s, NO_SERVER) == (cause or CONNECTS_FAIL)


@pytest.mark.parametrize(("age_s", "cause"), [(11.9, NO_CAPACITY), (12, None)])
def test_refusal_ends_after_12_s(age_s, cause):
    assert refusing(NO_CAPACITY, NO_SERVER, age_s, {"completed": 1}) == cause


@pytest.mark.parametrize(("completed", "cause"), [(0, CONNECTS_FAIL), (1, None)])
def test_one_successful_connection_ends_the_failed_connections_of_the_proxy(completed, cause):
    assert refusing(CONNECTS_FAIL, NO_CONNECTION, 5, {"completed": completed}) == cause


@pytest.mark.parametrize(("previous", "since", "cause"), [(None, 89.9, NO_CAPACITY), (None, 90, None), (NO_CAPACITY, 98, None)])
def test_refusals_from_before_the_quorum_do_not_count(previous, since, cause):
    assert refusing(previous, NO_SERVER, 5, NO_SERVER, since=since) == cause


@pytest.mark.parametrize(
    ("fields", "options", "cause"),
    [
        ({"refused": {"table_full": 1}}, {}, None),
        ({"refused": {"no_destination": 1, "connect_failed": 1}}, {}, NO_CAPACITY),
        (NO_CONNECTION, {"port_ranges": ((1, 9),)}, None),
        (NO_CONNECTION, {"port_ranges": ((1, 9),), "has_served": True}, CONNECTS_FAIL),
        (NO_SERVER, {"port_ranges": ((1, 9),)}, NO_CAPACITY),
    ],
)
def test_only_refusals_for_which_the_service_is_responsible_count(fields, options, cause):
    assert refusing(None, fields, 5, fields, **options) == cause


def test_full_service_is_a_problem_at_once_only_if_this_node_has_refused_a_client():
    assert refusing(None, {}, 5, FULL | NO_SERVER) == Reason(ReasonKind.ALL_OVERLOADED)
    assert refusing(None, {}, 5, FULL | NO_SERVER, is_active=False) is None
    assert refusing(None, {}, 5, FULL, counts_refusals=False) is None
