"""A server that has restarted between two probes leaves the service until ``rise`` is satisfied."""

import pytest

from relevo.fsm.check import Result
from relevo.model.server_states import Failure
from relevo.node.balancer.checks.schedule_checks import Checks
from tests.unit.config.compile_shortcuts import with_server

OLD, NEW = Result(run_id="old"), Result(run_id="new")


def configure(checks, line=""):
    configuration = with_server(f"REDIS_CHECK {{\nrole primary\nretry 5\nrise 2\n{line}\n}}").configuration
    checks.configure(configuration.virtual_servers, {}, 0.0)
    return checks


def probe(checks, result):
    now = checks.deadline()
    (runner,) = checks.due(now)
    checks.finish(runner.key, result, now)
    return runner.machine.up, runner.machine.last.failure


@pytest.mark.parametrize("between", [OLD, Result(), Result(Failure.CONNECTION_REFUSED)])
def test_new_run_id_fails_the_check_once_without_retries(between):
    checks = configure(Checks(lambda: 0.0))
    assert [probe(checks, OLD), probe(checks, between)] == [(True, None), (True, between.failure)]
    assert [probe(checks, NEW) for _ in range(3)] == [(False, Failure.RESTARTED), (False, None), (True, None)]


def test_restart_as_a_replica_does_not_delay_a_later_promotion():
    checks = configure(Checks(lambda: 0.0))
    results = (OLD, Result(Failure.WRONG_ROLE, run_id="new"), NEW)
    assert [probe(checks, result)[1] for result in results] == [None, Failure.WRONG_ROLE, None]


@pytest.mark.parametrize(("line", "failure"), [("connect_port 7000", None), ("connect_timeout 9", Failure.RESTARTED)])
def test_reload_forgets_the_run_id_only_with_another_target(line, failure):
    checks = configure(Checks(lambda: 0.0))
    probe(checks, OLD)
    assert probe(configure(checks, line), NEW)[1] is failure
