"""Health checks in a ``vrrp_script``: their results, roles, and the check at the VIP."""

import math
from itertools import groupby

import pytest

from relevo.config import compile_text
from relevo.fsm.check import Result
from relevo.fsm.reporting import ClearProblem, ProblemLog, RaiseProblem
from relevo.model import TrackerKind
from relevo.model.problem_kinds import Kind
from relevo.model.server_states import Failure
from relevo.node.trackers import ListSessions, Trackers
from relevo.node.vip_checks import RunCheck
from relevo.node.vrrp.inputs import Observation

PASSED, REFUSED, NOT_RUN = Result(), Result(Failure.CONNECTION_REFUSED), Result.not_run("cannot read /password")
HTTP = "HTTP_GET {\nurl {\npath /\n}\n}"
FAST = f"{HTTP}\ninterval 0.2\ntimeout 0.7\npasses_on all_nodes"
TIMEOUT = Result(Failure.TIMEOUT)


def configuration(script, vips="192.0.2.80"):
    instance = f"vrrp_instance V {{\ninterface eth0\nvirtual_router_id 1\nvirtual_ipaddress {{\n{vips}\n}}\n"
    return compile_text(f"vrrp_script chk {{\n{script}\n}}\n{instance}track_script {{\nchk\n}}\n}}\n", "file").configuration


class Node:
    def __init__(self, script=HTTP, **options):
        self.trackers, self.now, self.targets = Trackers(), 0.0, []
        self.trackers.configure(configuration(script, **options), {}, 0.0)

    def run(self, seconds, result, elsewhere=None):
        """Answer the checks of the loopback address with ``result``, and the others from ``elsewhere``."""
        end, effects = self.now + seconds, []
        while (due := self.trackers.deadline()) < end:
            for start in self.trackers.expire(due):
                assert isinstance(start, RunCheck)
                self.targets.append(address := start.check.connect.address)
                effects += self.trackers.check_ended(start.run, result if address == "127.0.0.1" else elsewhere[address], due)
        self.now = end
        return effects

    def become_master(self, is_master=True):
        return self.trackers.master_changed("V", self.now, is_master=is_master)


def of_type(kind, effects):
    return [effect for effect in effects if isinstance(effect, kind)]


def test_check_fails_after_three_runs_and_names_its_reason():
    node = Node()
    node.run(1, PASSED)
    assert not of_type(Observation, node.run(2, REFUSED))
    assert of_type(Observation, node.run(1, REFUSED)) == [Observation(TrackerKind.SCRIPT, 0, "chk")]
    assert str(node.trackers.findings()[TrackerKind.SCRIPT, "chk"]) == "HTTP_GET to 127.0.0.1:80 failed (connection refused)"


def test_service_on_every_node_reports_its_first_failure_and_the_end_of_it():
    node = Node(f"{HTTP}\npasses_on all_nodes")
    node.run(1, PASSED)
    observed = of_type(Observation, node.run(2, REFUSED) + node.run(2, PASSED))
    assert [(each.value, each.is_falling) for each in observed] == [(1, True), (1, False)]


def test_check_that_cannot_run_keeps_its_status_and_raises_one_problem():
    node = Node()
    node.run(1, PASSED)
    assert [(type(effect), effect.kind) for effect in node.run(10, NOT_RUN)] == [(RaiseProblem, Kind.CHECK_NOT_RUN)]
    assert [type(effect) for effect in node.run(1, PASSED)] == [ClearProblem]


def test_check_that_has_never_run_delays_no_instance_but_prevents_preemption():
    node = Node()
    assert of_type(Observation, node.run(3, NOT_RUN)) == [Observation(TrackerKind.SCRIPT, None, "chk", is_refused=True)]
    assert of_type(Observation, node.run(1, PASSED)) == [Observation(TrackerKind.SCRIPT, 1, "chk")]


@pytest.mark.parametrize(
    ("check", "failure", "is_other_role"),
    [
        (HTTP, Failure.STATUS, True),
        (HTTP, Failure.CONNECTION_REFUSED, False),
        ("REDIS_CHECK {\nrole primary\n}", Failure.WRONG_ROLE, True),
        ("REDIS_CHECK {\nrole primary\n}", Failure.LOGIN_FAILED, False),
        ("TCP_CHECK {\nconnect_port 8032\n}", Failure.CONNECTION_REFUSED, True),
        ("TCP_CHECK {\nconnect_port 8032\n}", Failure.TIMEOUT, False),
    ],
)
def test_only_an_answer_of_the_service_is_another_role(check, failure, is_other_role):
    node = Node(f"{check}\npasses_on one_node")
    effects = node.run(1, Result(failure))
    assert (node.trackers.scripts["chk"].has_other_role, not of_type(ProblemLog, effects)) == (is_other_role, is_other_role)


@pytest.mark.parametrize("may_be_last", [False, True])
def test_desynced_galera_node_passes_only_if_it_knows_of_no_other_that_could_serve(may_be_last):
    node = Node()
    node.run(10, Result(Failure.UNAVAILABLE, "donor/desynced", is_desynced=True, may_be_last_node=may_be_last))
    assert node.trackers.scripts["chk"].machine.up is may_be_last


def test_result_of_a_replaced_check_is_ignored():
    node = Node()
    (start,) = node.trackers.expire(0.0)
    node.trackers.configure(configuration("TCP_CHECK {\nconnect_port 81\n}"), {}, 0.1)
    assert node.trackers.check_ended(start.run, REFUSED, 0.2) == []


def test_master_reports_a_service_that_refuses_the_vip_until_it_steps_down():
    node = Node()
    node.run(10, PASSED)
    assert set(node.targets) == {"127.0.0.1"}
    node.become_master()
    assert node.run(5, PASSED, {"192.0.2.80": REFUSED}) == []
    (problem,) = node.run(20, PASSED, {"192.0.2.80": REFUSED})
    assert str(problem.reason) == "HTTP_GET passes at 127.0.0.1:80, but fails at 192.0.2.80 (connection refused)"
    assert node.become_master(is_master=False) == [ClearProblem(Kind.VIP_NOT_SERVED, problem.subject)]


def test_check_at_the_vip_waits_as_long_for_a_slow_service():
    node = Node(FAST)
    node.become_master()
    limits_s = {start.check.connect.address: start.check.connect_timeout_s for start in node.trackers.expire(2.0)}
    assert limits_s == {"127.0.0.1": 2.0, "192.0.2.80": 2.0}


def test_service_need_not_listen_on_every_vip():
    vips = {f"192.0.2.{number}": REFUSED for number in range(80, 85)} | {"192.0.2.85": PASSED}
    node = Node(vips="\n".join(vips))
    node.become_master()
    assert not of_type(RaiseProblem, node.run(60, PASSED, vips))


def test_service_that_is_down_is_not_also_reported_for_the_vip():
    node = Node(f"{HTTP}\npasses_on all_nodes")
    node.become_master()
    assert not of_type(RaiseProblem, node.run(60, REFUSED, {"192.0.2.80": REFUSED}))


def test_check_with_its_own_address_does_not_run_at_the_vip():
    node = Node("TCP_CHECK {\nconnect_ip 127.0.0.1\nconnect_port 8404\n}")
    node.become_master()
    node.run(60, PASSED)
    assert set(node.targets) == {"127.0.0.1"}


@pytest.mark.parametrize("result", [Result(Failure.LOGIN_FAILED), Result(Failure.UNAVAILABLE), TIMEOUT, NOT_RUN])
def test_role_is_unknown_while_the_server_does_not_tell_it(result):
    node = Node("REDIS_CHECK {\nrole primary\n}\npasses_on one_node")
    effects = node.run(1, PASSED) + node.run(5, result) + node.run(5, Result(Failure.WRONG_ROLE))
    assert [value for value, _ in groupby(each.value for each in of_type(Observation, effects))] == [1, None, 0]


def test_service_that_rejects_the_check_at_the_vip_answers_there_and_is_asked_rarely():
    node = Node()
    node.become_master()
    assert not of_type(RaiseProblem, node.run(100, PASSED, {"192.0.2.80": Result(Failure.LOGIN_FAILED)}))
    assert node.targets.count("192.0.2.80") == 2


def test_service_that_answers_only_at_the_ipv4_vip_is_reported():
    node = Node(vips="192.0.2.80\n}\nvirtual_ipaddress_excluded {\n2001:db8::80")
    node.become_master()
    (problem,) = of_type(RaiseProblem, node.run(60, PASSED, {"192.0.2.80": PASSED, "2001:db8::80": REFUSED}))
    assert problem.subject == "V (vrrp_script chk, IPv6)"


def run_timed(node, seconds, duration_s, result):
    """Let each run end after ``duration_s`` with ``result``, or time out. Return the observations with their times."""
    begun, observed, running = node.now, [], None
    for step in range(round(seconds * 100)):
        node.now = begun + step / 100
        effects = node.trackers.expire(node.now)
        for start in of_type(RunCheck, effects):
            running, limit_s = (start.run, node.now), start.check.connect_timeout_s
        if running and node.now - running[1] >= min(duration_s, limit_s) - 0.001:
            effects += node.trackers.check_ended(running[0], result if duration_s < limit_s else TIMEOUT, node.now)
            running = None
        observed += [(node.now - begun, each) for each in of_type(Observation, effects)]
    return observed


@pytest.mark.parametrize(
    ("lines", "duration_s", "result", "down_s"),
    [
        ("", 0, REFUSED, 0.4),
        ("", 0, Result(Failure.STATUS), 2.0),
        ("", 0, Result(Failure.CONNECTION_RESET), 2.0),
        ("", math.inf, TIMEOUT, 4.0),
        ("fall 3", 0, Result(Failure.STATUS), 0.4),
        ("fall 3", math.inf, TIMEOUT, 2.1),
    ],
)
def test_check_falls_by_the_kind_of_evidence_unless_fall_is_set(lines, duration_s, result, down_s):
    node = Node(f"{FAST}\n{lines}")
    run_timed(node, 1, 0, PASSED)
    first_s = next(at for at, each in run_timed(node, 6, duration_s, result) if each.value == 0)
    assert down_s - 0.001 <= first_s <= down_s + 0.25


def test_slow_service_is_suspect_after_its_timeout_but_never_fails():
    node = Node(FAST)
    run_timed(node, 1, 0, PASSED)
    observed = {(each.value, each.is_falling, each.is_late) for _, each in run_timed(node, 20, 1.9, PASSED)}
    assert observed == {(1, False, True), (1, False, False)}


def test_one_run_that_spans_a_pause_of_the_host_does_not_fail_the_check():
    node = Node(FAST)
    run_timed(node, 1, 0, PASSED)
    (start,) = of_type(RunCheck, node.trackers.expire(2.0))
    assert [each.value for each in of_type(Observation, node.trackers.check_ended(start.run, TIMEOUT, 9.0))] == [1]


def test_failure_names_the_result_and_its_row_of_the_table():
    node = Node(FAST)
    run_timed(node, 1, 0, PASSED)
    run_timed(node, 7, math.inf, TIMEOUT)
    assert str(node.trackers.scripts["chk"].failure) == "timeout (suspicion, tolerated for 4.01 s)"
    node.trackers.sessions_listed("chk", is_hung=True)
    assert str(node.trackers.scripts["chk"].failure).endswith("4.01 s), and the service serves none of its clients")
    node.trackers.check_ended(node.trackers.scripts["chk"].run, REFUSED, node.now)
    assert str(node.trackers.scripts["chk"].failure) == "connection refused (proof of a failure)"


def test_result_expires_if_no_further_one_arrives():
    node = Node(FAST)
    run_timed(node, 1, 0, PASSED)
    assert [(round(at), each.value) for at, each in run_timed(node, 30, 0, NOT_RUN)] == [(10, None)]


def test_only_a_master_lists_its_sessions_after_a_timeout():
    node = Node(FAST)
    for is_master, expected in ((False, []), (True, [ListSessions("chk", ("192.0.2.80",))])):
        node.become_master(is_master)
        node.now += 0.5
        (start,) = of_type(RunCheck, node.trackers.expire(node.now))
        assert of_type(ListSessions, node.trackers.check_ended(start.run, TIMEOUT, node.now)) == expected
    assert [each.is_hung for each in node.trackers.sessions_listed("chk", is_hung=True)] == [True]


def test_rejected_login_is_repeated_rarely_once_the_check_is_down():
    node = Node("REDIS_CHECK {\nrole primary\n}\ninterval 0.2\npasses_on one_node")
    node.run(1, PASSED)
    node.run(5, Result(Failure.LOGIN_FAILED))
    node.targets.clear()
    node.run(60, Result(Failure.LOGIN_FAILED))
    assert len(node.targets) == 12
    assert [each.value for each in of_type(Observation, node.run(5.1, PASSED))] == [1]


def master_after_a_reload():
    node = Node(FAST)
    node.become_master()
    node.run(3, PASSED, {"192.0.2.80": PASSED})
    node.trackers.request_results(node.now)
    assert not node.trackers.has_results()
    return node


@pytest.mark.parametrize(
    ("own", "at_vip", "expected"), [(PASSED, PASSED, True), (PASSED, REFUSED, False), (REFUSED, PASSED, False)]
)
def test_results_after_a_reload_need_a_passed_run_of_each_check(own, at_vip, expected):
    node = master_after_a_reload()
    node.run(0.21, own, {"192.0.2.80": at_vip})
    assert node.trackers.has_results() is expected


def test_additional_run_after_a_reload_leaves_a_service_six_seconds_to_bind_the_vip():
    node = master_after_a_reload()
    assert not of_type(RaiseProblem, node.run(5.9, PASSED, {"192.0.2.80": REFUSED}))
    assert of_type(RaiseProblem, node.run(0.2, PASSED, {"192.0.2.80": REFUSED}))
