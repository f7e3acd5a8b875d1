"""``relevo reload --verify`` against a daemon."""

import json
import os

import pytest

from relevo.api import schema
from relevo.daemon.host_checks.check_host import HostChecks
from relevo.daemon.reload import participant
from relevo.model.problem_kinds import Kind
from relevo.reload import verdict
from tests.unit.in_process_daemon import FIRST, RunningDaemon, servers, serves, service

pytestmark = pytest.mark.slow


def is_rejected(daemon):
    return Kind.VERIFICATION_FAILED in [problem.kind for problem in daemon.request(schema.Status()).raised_problems]


def test_failing_script_is_refused_or_rolled_back_and_not_loaded_by_a_restart(tmp_path, served_port, monkeypatch):
    monkeypatch.setattr(verdict, "ACTIVE_WATCH_S", 0.0)
    monkeypatch.setattr(participant, "POLL_S", 0.05)
    monkeypatch.setattr(HostChecks, "run_in_daemon", lambda _: (tmp_path / f"host-checks-{os.getpid()}").touch())
    good = service(served_port, FIRST, check="")
    passes_once = f"/bin/mkdir {tmp_path}/tried"
    bad = service(served_port, FIRST, check=f'MISC_CHECK {{\nmisc_path "{passes_once}"\nwarmup 3000\n}}')
    with RunningDaemon(tmp_path, good) as daemon:
        daemon.wait_for(lambda snapshot: servers(snapshot)[FIRST])
        daemon.file.write_text(bad.replace(passes_once, "/bin/false"))
        refused = daemon.request(schema.VerifiedReload(wait=True))
        assert (refused.result, "fails MISC_CHECK" in refused.reason) == ("refused", True)
        daemon.file.write_text(bad)
        status, out, err = daemon.relevo("reload", "--verify")
        assert status == 1, out
        assert out.startswith("Rolled back: ")
        assert "fails MISC_CHECK" in out
        assert err.count(": rolled back") == 1
        assert is_rejected(daemon)
        assert serves(served_port) == {FIRST}
        assert len(list(tmp_path.glob("host-checks-*"))) == 2, "the rollback does not wait for the host checks"
    with RunningDaemon(tmp_path, bad) as daemon:
        snapshot = daemon.wait_for(lambda snapshot: servers(snapshot)[FIRST])
        assert (snapshot.balancer.checks, is_rejected(daemon)) == ([], True)
        assert "needs directors and directors_key" in daemon.request(schema.VerifiedReload(all_nodes=True, wait=True)).reason
        daemon.file.write_text(service(served_port, "127.0.0.99") + "misspelt {\n}\n")
        assert "unknown keyword 'misspelt'" in daemon.request(schema.VerifiedReload(wait=True)).reason
        assert is_rejected(daemon)
        daemon.file.write_text(good)
        assert not is_rejected(daemon), "the file is that of the running configuration again"
        daemon.file.write_text(service(served_port, FIRST))
        status, out, _ = daemon.relevo("reload", "--verify", "--json")
        assert (status, json.loads(out)["result"], is_rejected(daemon)) == (0, "applied", False)
