"""``relevo reload --verify`` against a daemon."""

import json

import pytest

from relevo.api import schema
from relevo.cli import verified_reload
from relevo.daemon.verification import coordinator, participant
from relevo.model.problem_kinds import Kind
from relevo.observe import reload_verdict
from tests.unit.in_process_daemon import FIRST, RunningDaemon, servers, serves, service

pytestmark = pytest.mark.slow


def is_rejected(daemon):
    return Kind.VERIFICATION_FAILED in [problem.kind for problem in daemon.request(schema.Status()).raised_problems]


def test_failing_script_is_rolled_back_and_not_loaded_by_a_restart(tmp_path, served_port, monkeypatch):
    monkeypatch.setattr(reload_verdict, "ACTIVE_WATCH_S", 0.0)
    for module in verified_reload, coordinator, participant:
        monkeypatch.setattr(module, "POLL_S", 0.05)
    good = service(served_port, FIRST, check="")
    bad = service(served_port, FIRST, check="MISC_CHECK {\nmisc_path /bin/false\nwarmup 3000\n}")
    with RunningDaemon(tmp_path, good) as daemon:
        daemon.wait_for(lambda snapshot: servers(snapshot)[FIRST])
        daemon.file.write_text(bad)
        status, out, err = daemon.relevo("reload", "--verify")
        assert (status, out.startswith("Rolled back: "), "fails MISC_CHECK" in out) == (1, True, True), out
        assert (err.count("planned: 1 change"), is_rejected(daemon), serves(served_port)) == (1, True, {FIRST})
    with RunningDaemon(tmp_path, bad) as daemon:
        snapshot = daemon.wait_for(lambda snapshot: servers(snapshot)[FIRST])
        assert (snapshot.balancer.checks, is_rejected(daemon)) == ([], True)
        assert "needs directors and directors_key" in daemon.request(schema.VerifiedReload(all_nodes=True, wait=True)).reason
        daemon.file.write_text(service(served_port, FIRST))
        status, out, _ = daemon.relevo("reload", "--verify", "--json")
        assert (status, json.loads(out)["result"], is_rejected(daemon)) == (0, "applied", False)
