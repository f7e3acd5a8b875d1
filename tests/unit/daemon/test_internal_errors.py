"""A bug is logged at a limited rate, and hides only one source of the status."""

import os
import signal

import pytest

from relevo.daemon.balancer.worker import BalancerWorker
from relevo.daemon.control import component as control
from relevo.daemon.internal_errors import MAX_REMEMBERED, REPEAT_S, InternalErrors
from relevo.daemon.mail.component import AlertsComponent
from relevo.daemon.vrrp import worker
from relevo.fsm.reporting import Incident
from relevo.host.files.run_dir import SOCKET_NAME
from relevo.model.problem_kinds import IncidentKind
from relevo.observe.health import health_of
from relevo.probes.probe_socket import ProbeSocket
from tests.support.waiting import wait_until
from tests.unit.in_process_daemon import FIRST, TIMEOUT_S, RunningDaemon, instance, real_server, service

SECRET = "hunter2"


def bug(*_):
    raise KeyError(SECRET)


BUG_FRAME = f'File "{__file__}", line {bug.__code__.co_firstlineno + 1}, in bug'


def logged(errors, location, now, text="failed"):
    incident = Incident(text, kind=IncidentKind.INTERNAL_ERROR, traceback=(location,))
    return [line.text for line in errors.lines(incident, now)]


def test_traceback_is_logged_once_for_each_location_and_the_error_once_a_minute():
    errors = InternalErrors()
    assert logged(errors, "line 1", 0) == ["failed", "line 1"]
    assert logged(errors, "line 2", 0) == ["failed", "line 2"]
    assert logged(errors, "line 1", 0, "another subject failed") == ["another subject failed"]
    assert logged(errors, "line 1", REPEAT_S - 1) == []
    assert logged(errors, "line 1", REPEAT_S) == ["failed"]
    assert logged(errors, "line 1", REPEAT_S + 1) == []


def test_oldest_location_is_forgotten_at_the_limit():
    errors = InternalErrors()
    for number in range(MAX_REMEMBERED + 1):
        logged(errors, f"line {number}", 0)
    assert logged(errors, "line 1", 0) == []
    assert logged(errors, "line 0", 0) == ["failed", "line 0"]


@pytest.fixture
def start_daemon(lone_host, tmp_path):
    """The daemon's own context manager would reject a log with a traceback."""
    daemons = []

    def start():
        daemons.append(RunningDaemon(tmp_path, service(4100, FIRST)))
        wait_until((daemons[0].run_dir / SOCKET_NAME).exists, TIMEOUT_S, "the socket")
        return daemons[0]

    yield start
    for daemon in daemons:
        os.kill(daemon.pid, signal.SIGTERM)
        assert daemon.wait_for_exit() == 0
        assert SECRET not in daemon.log()


def test_bug_in_the_reconciliation_is_an_internal_error_and_is_retried(start_daemon, monkeypatch):
    reconcile, calls = BalancerWorker._reconcile, []

    async def fail_three_times(worker):
        calls.append(worker)
        if len(calls) <= 3:
            bug()
        await reconcile(worker)

    monkeypatch.setattr(BalancerWorker, "_reconcile", fail_three_times)
    monkeypatch.setattr("relevo.daemon.balancer.worker.RETRY_S", 0.01)
    daemon = start_daemon()
    wait_until(lambda: "responding again" in daemon.log(), TIMEOUT_S, "the retry")
    assert daemon.log().count("cannot reconcile the table: internal error: KeyError\n") == 1
    assert daemon.log().count(BUG_FRAME) == 1
    assert "internal error in Relevo: KeyError" in daemon.log()


def test_bug_in_a_health_check_leaves_a_traceback(start_daemon, monkeypatch):
    monkeypatch.setattr(ProbeSocket, "handle_events", bug)
    with real_server(FIRST, 4100):
        daemon = start_daemon()
        wait_until(lambda: BUG_FRAME in daemon.log(), TIMEOUT_S, "the traceback")
    assert "cannot run a health check: internal error: KeyError\n" in daemon.log()


def test_bug_in_a_request_fails_each_command_and_leaves_one_traceback(start_daemon, monkeypatch):
    monkeypatch.setattr(control, "handle", bug)
    daemon = start_daemon()
    for _ in range(2):
        output = daemon.relevo("events")
        assert "KeyError" in output.err
        assert SECRET not in output.err
    assert daemon.log().count(BUG_FRAME) == 1


def problems(snapshot):
    return [str(problem) for problem in health_of(snapshot).problems]


@pytest.mark.usefixtures("lone_host")
def test_failing_component_or_worker_snapshot_is_one_problem_and_ends_no_process(tmp_path, monkeypatch):
    def fail_once(owner, name):
        """Fail the first call, and for a component all calls until a file exists. A worker cannot read files."""
        original, calls = getattr(owner, name), []

        def patched(*arguments):
            calls.append(arguments)
            if len(calls) == 1 or (owner is AlertsComponent and not (tmp_path / "repaired").exists()):
                raise OSError("no access")
            return original(*arguments)

        monkeypatch.setattr(owner, name, patched)

    fail_once(AlertsComponent, "snapshot")
    fail_once(worker, "vrrp_snapshot")
    missing = "component alerts is missing from the status: OSError: no access"
    with RunningDaemon(tmp_path, instance(4100)) as daemon:
        snapshot = daemon.wait_for_state("MASTER")
        assert missing in problems(snapshot)
        assert snapshot.workers[0].restarts == 0
        assert "it cannot report its state: OSError: no access" in daemon.log()
        (tmp_path / "repaired").touch()
        daemon.wait_for(lambda snapshot: missing not in problems(snapshot))
