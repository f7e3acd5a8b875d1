"""The problems that are derived from the counters of handshakes and of refused connections."""

import pytest
from msgspec.structs import replace

from relevo.fsm.reporting import RaiseProblem
from relevo.model import Forwarding, Protocol, ServiceKey, VirtualAddress, VrrpInstance
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import ReasonKind
from relevo.model.service_table import Handshakes
from relevo.node.balancer.inputs import CountersRead
from relevo.node.vrrp.effects import LocalAddresses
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
    ("forwarding", "handshakes", "terminates", "cause"),
    [
        (Forwarding.DR, TIMES_OUT, False, ReasonKind.NO_VIP_ON_SERVER),
        (Forwarding.TUN, TIMES_OUT, False, ReasonKind.NO_TUNNEL_ON_SERVER),
        (Forwarding.NAT, TIMES_OUT, False, ReasonKind.NO_RETURN_ROUTE),
        (Forwarding.NAT, TIMES_OUT, True, ReasonKind.SERVICE_PORT_FILTERED),
        (Forwarding.FULLNAT, TIMES_OUT, False, ReasonKind.SERVICE_PORT_FILTERED),
        (Forwarding.NAT, REFUSES, False, ReasonKind.SERVICE_PORT_CLOSED),
    ],
)
def test_server_whose_handshakes_fail_is_a_problem_until_they_succeed(forwarding, handshakes, terminates, cause):
    traffic = Traffic(server(1, forwarding=forwarding), server(2), capabilities={"terminates": terminates})
    traffic.run(3, handshakes, WORKS)
    assert {name: problem.reason.kind for name, problem in traffic.problems.items()} == {FIRST_FAILS: cause}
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
    monitor = traffic.host.balancer.traffic
    assert monitor.handshakes(KEY, at(1), None) == REFUSES
    traffic.dead = {at(1)}
    traffic.run(2)
    assert (at(1) in traffic.table(), monitor.handshakes(KEY, at(1), None)) == (False, REFUSES)
    traffic.dead = set()
    traffic.run(2).run(1, WORKS)
    assert monitor.handshakes(KEY, at(1), WORKS) == REFUSES + WORKS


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
