"""Changes made with ``relevo ipvsadm``: the daemon reports those that it reverts, and shows those that it keeps."""

from __future__ import annotations

import pytest

from relevo.api import schema
from tests.support.waiting import wait_for_value
from tests.unit.in_process_daemon import FIRST, SECOND, VIRTUAL, CommandOutput, RunningDaemon, relevo


def ipvsadm(running: RunningDaemon, monkeypatch: pytest.MonkeyPatch, line: str) -> CommandOutput:
    monkeypatch.setenv("RELEVO_RUN_DIR", str(running.run_dir))
    return relevo("ipvsadm", *line.split())


def test_reverted_change_is_an_incident_and_not_a_plan_step(
    running: RunningDaemon, served_port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    def undone() -> list[str]:
        return [line for line in running.relevo("events").out.splitlines() if "restoring the configured state" in line]

    running.relevo("server", "all", SECOND, "weight", 4)
    running.wait_for(lambda snapshot: snapshot.balancer.services[0].servers[1].weight == 4)
    assert ipvsadm(running, monkeypatch, f"-e -t {VIRTUAL}:{served_port} -r {FIRST} -m -w 0").status == 0
    server = f"edit server {FIRST}:{served_port} of TCP {VIRTUAL}:{served_port}"
    assert f"table: {server}, NAT, weight 0" in running.relevo("events").out
    assert running.request(schema.Plan()).steps == []
    running.request(schema.Reload())  # triggers the next reconciliation immediately
    (incident,) = wait_for_value(undone, 30)  # the override is not an incident
    assert f"{server}: weight 0 → 1" in incident


def test_manually_added_service_appears_in_status_and_explain(
    running: RunningDaemon, served_port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    added = f"127.0.41.101:{served_port}"
    assert "not configured" not in running.relevo("status").out
    assert ipvsadm(running, monkeypatch, f"-A -t {added}") == (0, "", "")
    for words in (["status"], ["status", added], ["explain", added], ["explain", "127.0.41.101"]):
        ran = running.relevo(*words)
        note = "in the data plane but not configured" if words[0] == "status" else "not in the configuration"
        assert (ran.status, f"TCP {added}" in ran.out, note in ran.out) == (0, True, True), ran
    assert added not in running.relevo("status", VIRTUAL).out
