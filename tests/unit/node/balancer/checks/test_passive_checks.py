"""Failed handshakes run the checks of a server early, within limits, and never remove a server themselves."""

import itertools

import pytest
from msgspec.structs import replace

from relevo.fsm.check import Result, State
from relevo.model import Endpoint, Protocol, RealServer, ServiceKey, TcpCheck
from relevo.model.checks import FileCheck
from relevo.model.server_states import Failure
from relevo.node.balancer.checks.passive_checks import MAX_PER_S, MIN_INTERVAL_S, MIN_QUIET_S
from relevo.node.balancer.inputs import HandshakesFailing, ProbeFinished
from tests.sim.service_host import ServiceHost
from tests.unit.node.balancer.scenario import TIMING, VIP, at, configuration_of, server, service, tcp

KEY = ServiceKey(Protocol.TCP, VIP)
TIMEOUT = Result(Failure.TIMEOUT)


class Node:
    """A balancer whose first checks have passed. ``probes`` are the times of its later probes."""

    def __init__(self, *services):
        self.dead, self.probes = set(), []
        self.host = ServiceHost(self._passes)
        self.host.configure(configuration_of(*services))
        self.host.run(2.0)
        self.probes.clear()

    def _passes(self, check):
        self.probes.append(self.host.now)
        return check.connect not in self.dead

    def report(self, *servers, seconds=0.1):
        """Report the servers ten times per second."""
        for _ in range(round(seconds * 10)):
            assert self.host.recorder.receive(HandshakesFailing(servers), self.host.now) == []
            self.host.run(self.host.now + 0.1)

    def installed(self, key=KEY):
        return {state.server.endpoint for state in self.host.table[key].servers}


def slow(number, **timing):
    return server(number, tcp(number, delay_loop_s=600.0, **timing))


def test_failing_server_is_removed_after_the_retries_of_its_check():
    node = Node(service(slow(1, retry=2), slow(2)))
    node.dead = {at(1)}
    node.report((KEY, at(1)), seconds=2.0)
    assert node.installed() == {at(1), at(2)}
    node.report((KEY, at(1)), seconds=20.0)
    assert node.installed() == {at(2)}
    assert [round(time - 2.0) for time in node.probes] == [0, 1, 2, 3, 5, 9, 17]


def test_restarted_server_returns_soon_and_its_next_failure_is_detected_at_once():
    node = Node(service(slow(1), slow(2)))
    for out_s in (1.0, 2.0, 4.0):
        node.dead = {at(1)}
        node.report((KEY, at(1)), seconds=1.1)
        node.dead = set()
        node.report(seconds=out_s - 0.2)
        assert node.installed() == {at(2)}
        node.report(seconds=0.3)
        assert node.installed() == {at(1), at(2)}


def time_out(node, *numbers, result=TIMEOUT):
    """Report servers, and let their early probes end with ``result``; return the states of their checks."""
    balancer, now = node.host.balancer, node.host.now
    balancer.receive(HandshakesFailing(tuple((KEY, at(number)) for number in numbers)), now)
    probes = balancer.expire(now + 0.1)
    for probe in probes:
        node.host.recorder.receive(ProbeFinished(probe.key, result), now + 3.0)
    return [balancer.services.checks.runners[probe.key].machine.state for probe in probes]


@pytest.mark.parametrize(
    ("servers", "failing", "result", "state"),
    [
        (1, (1,), TIMEOUT, State.RETRYING),
        (3, (1, 2), TIMEOUT, State.RETRYING),
        (3, (1, 2, 3), Result(Failure.CONNECTION_REFUSED), State.RETRYING),
        (3, (1, 2, 3), TIMEOUT, State.UP),
        (3, (1,), Result(Failure.UNREACHABLE, local=True), State.UP),
    ],
    ids=["only server", "some are silent", "all refuse", "all are silent", "no route"],
)
def test_early_failure_is_discarded_if_the_link_of_this_node_may_be_down(servers, failing, result, state):
    node = Node(service(*map(slow, range(1, servers + 1))))
    assert time_out(node, *failing, result=result) == [state] * len(failing)


def test_check_keeps_its_schedule_after_a_discarded_failure():
    node = Node(service(slow(1), slow(2)))
    scheduled_at = node.host.balancer.deadline()
    time_out(node, 1, 2)
    assert node.host.balancer.deadline() == scheduled_at
    node.host.now = scheduled_at - 1.0
    assert time_out(node, 1, 2) == [State.RETRYING] * 2


def test_discarded_failures_do_not_increase_the_hold_off():
    node = Node(service(slow(1), slow(2)))
    for _ in range(3):
        assert time_out(node, 1, 2) == [State.UP] * 2
        node.host.now += MIN_INTERVAL_S + 0.2


def test_healthy_server_stays_and_is_probed_at_doubling_intervals():
    node = Node(service(slow(1), slow(2)))
    node.report((KEY, at(1)), seconds=9.5 * MIN_INTERVAL_S)
    assert node.installed() == {at(1), at(2)}
    assert [round(time - 2.0) for time in node.probes] == [0, 5, 15, 35]
    assert node.host.balancer.passive_checks.triggered == 4


def with_blocked_client(delay_loop_s):
    """Return a node whose only server has been reported for two minutes."""
    node = Node(service(server(1, tcp(1, delay_loop_s=delay_loop_s, retry=0))))
    node.report((KEY, at(1)), seconds=120.0)
    node.probes.clear()
    return node


@pytest.mark.parametrize("delay_loop_s", [3.0, 6.0, 60.0])
def test_false_alarms_converge_to_delay_loop(delay_loop_s):
    node = with_blocked_client(delay_loop_s)
    node.report((KEY, at(1)), seconds=130.0)
    assert {round(later - earlier) for earlier, later in itertools.pairwise(node.probes)} == {delay_loop_s}


@pytest.mark.parametrize("ends_with_failure", [False, True], ids=["the reports end", "the server fails and returns"])
def test_hold_off_is_reset(ends_with_failure):
    node = with_blocked_client(30.0)
    if ends_with_failure:
        node.dead = {at(1)}
        node.report((KEY, at(1)), seconds=31.0)
        assert node.installed() == set()
        node.dead = set()
    node.report(seconds=31.0 if ends_with_failure else MIN_QUIET_S)
    assert node.installed() == {at(1)}
    node.dead = {at(1)}
    node.report((KEY, at(1)), seconds=0.2)
    assert node.installed() == set()


def test_early_probes_of_all_servers_are_limited_together():
    timing = replace(TIMING, delay_loop_s=600.0)
    endpoints = [Endpoint(f"10.0.{number // 250}.{number % 250}", 80) for number in range(5 * MAX_PER_S)]
    servers = [RealServer(endpoint=end, checks=(TcpCheck(timing=timing, connect=end, connect_timeout_s=1),)) for end in endpoints]
    node = Node(service(*servers))
    node.report(*((KEY, endpoint) for endpoint in endpoints), seconds=2.0)
    assert 2.5 * MAX_PER_S < len(node.probes) <= 3 * MAX_PER_S


def test_passive_check_off_keeps_the_schedule():
    node = Node(service(slow(1), passive_check=False))
    node.report((KEY, at(1)), seconds=2.0)
    assert node.probes == []


def test_check_that_services_share_is_probed_once_for_all():
    other = ServiceKey(Protocol.TCP, Endpoint(VIP.address, 81))
    node = Node(service(slow(1)), service(slow(1), endpoint=other.endpoint))
    node.report((other, at(1)))
    assert len(node.probes) == 1
    node.report((KEY, at(1)), seconds=1.0)
    assert len(node.probes) == 1


def test_server_without_a_port_is_found_by_the_port_of_its_service():
    node = Node(service(replace(slow(1), endpoint=Endpoint(at(1).address))))
    node.report((KEY, at(1)))
    assert len(node.probes) == 1


def test_unknown_servers_and_checks_without_probes_are_ignored():
    node = Node(service(server(1, FileCheck(track_file="load")), sorry_server=at(9)))
    node.report((KEY, at(1)), (KEY, at(9)), (ServiceKey.of_mark(7), at(1)))
    assert node.host.balancer.passive_checks.triggered == 0


def test_server_that_has_begun_to_rise_returns_to_its_schedule():
    node = Node(service(slow(1, retry=0, rise=3), slow(2)))
    node.dead = {at(1)}
    node.report((KEY, at(1)))
    node.dead = set()
    node.host.run(60.0)
    assert [round(time - 2.0) for time in node.probes] == [0, 1]


@pytest.mark.parametrize(("is_backup", "after_s", "is_discarded"), [(True, 14.5, True), (True, 15, False), (False, 1, False)])
def test_common_cause_needs_failures_within_15_s_and_ignores_unused_backup_servers(is_backup, after_s, is_discarded):
    balancer = Node(service(slow(1, retry=0), slow(2), replace(slow(3), backup=is_backup))).host.balancer
    for number, now in ((2, 2.0), (1, 2.0 + after_s)):
        balancer.receive(HandshakesFailing(((KEY, at(number)),)), now)
        balancer.expire(now)
    (runner,) = balancer.services.checks_of((KEY, at(1)))
    balancer.receive(ProbeFinished(runner.key, TIMEOUT), now)
    assert runner.machine.up is is_discarded
