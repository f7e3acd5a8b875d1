"""``relevo plan``, ``reload`` and ``events`` against a daemon: the planned operations are applied and logged."""

from __future__ import annotations

import json
import os
import threading
from pathlib import Path
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from relevo.api import schema
from relevo.cli import events, status
from relevo.cli.reload import command as reload
from relevo.cli.reload import plan
from relevo.cli.reload.distribution import restore_files
from relevo.errors import ControlError
from relevo.host.files.run_dir import SOCKET_NAME
from relevo.host.sockets.unix_socket import private_listener
from relevo.model.problem_kinds import Kind
from relevo.web.i18n import translate_message
from tests.support.waiting import wait_until
from tests.unit.in_process_daemon import FIRST, SECOND, RunningDaemon, following, relevo, servers, service

__all__ = ["events", "plan", "reload", "status"]  # they run in forks


def test_plan_changes_nothing_and_matches_the_reload(
    running: RunningDaemon, served_port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(running.directory)
    assert running.relevo("reload") == (0, "", "nothing to do\n")
    Path("next").write_text(service(served_port, FIRST, check=""))
    planned = running.relevo("plan", "next")
    changes, operations, meaning = planned.out.split("\n\n")
    assert (planned.status, SECOND in changes, SECOND in operations, FIRST in planned.out) == (0, True, True, False)
    assert meaning.startswith("Client impact:") and SECOND in meaning
    assert json.loads(running.relevo("plan", "-j").out)["steps"] == []
    Path("next").replace(running.file)
    summary = f"Reloaded: {planned.err.partition('.')[0]}. Clients are affected.\n"
    assert running.relevo("reload") == (0, f"{changes}\n\n{operations}\n", summary)
    assert json.loads(running.relevo("reload", "-j").out)["steps"] == []
    running.file.unlink()
    for command in ("plan", "reload"):
        refused = running.relevo(command)
        assert (refused.status, refused.out, str(running.file) in refused.err) == (1, "", True)


def test_plan_and_reload_print_keywords_and_json_keeps_field_names(running: RunningDaemon, served_port: int) -> None:
    running.reload(text := service(served_port, FIRST))
    running.wait_for(lambda snapshot: snapshot.balancer.services[0].up)
    running.file.write_text(
        text.replace("delay_loop 0.05", "delay_loop 0.07").replace("TCP_CHECK {", "uthreshold 8\nTCP_CHECK {")
    )
    as_json = running.relevo("plan", "-j").out
    for printed in running.relevo("plan").out, running.relevo("reload").out:
        for field, keyword in ("delay_loop_s", "delay_loop"), ("upper_threshold", "uthreshold"):
            assert (f" {keyword}: " in printed, f": {keyword} " in printed) == (True, True), printed
            assert (field in printed, field in as_json) == (False, True)


def test_rollback_restores_the_file_and_keeps_the_rejected_text(running: RunningDaemon, served_port: int) -> None:
    def kinds() -> list[str]:
        return [problem.kind for problem in running.request(schema.Status()).raised_problems]

    assert "no previous configuration" in running.relevo("reload", "--rollback").err
    good = running.file.read_text()
    running.file.write_text(bad := service(served_port, FIRST, check="") + "virtual_servr {\n}\n")
    assert "virtual_servr" in running.relevo("reload", "--force").err
    planned, back = running.relevo("plan", "--rollback"), running.relevo("reload", "--rollback")
    assert (back.status, f"add server {SECOND}" in back.out, planned.out.startswith(back.out)) == (0, True, True)
    assert (running.file.read_text(), Path(back.err.split()[-1]).read_text(), kinds()) == (good, bad, [])
    *_, done = (event for event in running.request(schema.Events()).events if event.kind == "reload")
    assert translate_message(done.why or done.reason, "es").startswith("cambios: ")
    assert f"real_servers {SECOND}:{served_port}" in done.reason
    assert running.relevo("reload", "--rollback").out == ""
    assert (running.relevo("reload").out, kinds()) == ("", [])


def test_rollback_restores_the_includes_and_sets_a_new_one_aside(tmp_path: Path, served_port: int) -> None:
    deleted, edited, added = (tmp_path / f"{name}.inc" for name in "abc")
    texts = {deleted: service(served_port, FIRST, check="").encode(), edited: b"\xef\xbb\xbf# caf\xe9\n"}
    for file, text in texts.items():
        file.write_bytes(text)
    with RunningDaemon(tmp_path, f"include {tmp_path}/*.inc\n") as daemon:
        daemon.wait_for(bool)
        deleted.unlink()
        edited.write_text("# other\n")
        added.write_text(service(served_port, SECOND, check=""))
        assert daemon.relevo("reload", "--force").status == 0
        assert daemon.relevo("reload", "--rollback").status == 0
        assert {file: file.read_bytes() for file in tmp_path.glob("*.inc")} == texts
        assert daemon.request(schema.Status()).edited_files == ()


def test_restart_does_not_load_a_file_that_a_rollback_has_not_restored(tmp_path: Path, served_port: int) -> None:
    bad = service(served_port, SECOND, check="")
    with RunningDaemon(tmp_path, service(served_port, FIRST, check="")) as daemon:
        daemon.wait_for(bool)
        daemon.reload(bad)
        daemon.request(schema.ReloadPrevious())
    with RunningDaemon(tmp_path, bad) as daemon:
        snapshot = daemon.wait_for(servers)
        assert (list(servers(snapshot)), [each.kind for each in snapshot.raised_problems]) == ([FIRST], [Kind.ROLLED_BACK])


def test_root_restores_no_foreign_file_for_the_daemon_of_another_user(running: RunningDaemon, monkeypatch) -> None:
    running.reload("global_defs {\n}\n")
    running.request(schema.ReloadPrevious())
    monkeypatch.setattr(restore_files, "directory_of_daemon", lambda _: Mock(stat=lambda: Mock(st_uid=os.geteuid() + 1)))
    monkeypatch.setattr(restore_files, "send_request", lambda _, request: running.request(request))
    with pytest.raises(ControlError, match="is not in /etc/keepalived"):
        restore_files.list_rolled_back(None)


def test_events_are_filtered_by_kind_name_and_count_and_can_be_followed(running: RunningDaemon) -> None:
    def kinds(*options: object) -> list[str]:
        return [json.loads(line)["kind"] for line in running.relevo("events", "-j", *options).out.splitlines()]

    running.request(schema.Reload())
    assert kinds()[0] == "daemon"
    assert kinds("-n", 2) == ["reload", "request"]
    assert kinds("-k", "reload") == ["reload"]
    assert kinds("nonesuch") == []
    assert (kinds("--since", "1h"), kinds("--until", "1h")) == (kinds(), [])
    assert running.relevo("events", "--since", "soon").status == running.relevo("events", "-f", "--until", "1h").status == 2
    with following("events", "-f", "-n", 1, "--run-dir", running.run_dir) as lines:
        wait_until(lines, 30)
        running.request(schema.Reload())
        wait_until(lambda: len(lines()) == 3, 30)
        assert [line.split()[2] for line in lines()] == ["request", "reload", "request"]


def test_plan_that_ends_an_outage_reports_client_impact(running: RunningDaemon, served_port: int) -> None:
    def plans(text: str, meaning: str) -> bool:
        down = running.wait_for(lambda snapshot: not snapshot.balancer.services[0].up)
        assert down.balancer.services[0].critical_problem == "service_down"
        running.file.write_text(text)
        planned = running.relevo("plan")
        return meaning in planned.out and planned.err.endswith(". Clients would be affected.\n")

    good = service(served_port, FIRST, SECOND)  # nothing listens on the second address
    running.reload(good.replace("rr\n", "rr\nquorum 2\n"))
    assert plans(good, "quorum is regained")
    running.reload(good.replace("retry 0", "retry 0\nconnect_port 1", 1))
    assert plans(good, "currently down and may return to service")


def test_reload_that_times_out_exits_7_but_one_that_is_not_sent_exits_1(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(schema.Reload, "response_timeout_s", 0.05)
    with private_listener(tmp_path / SOCKET_NAME):
        timed_out = relevo("reload", "--run-dir", tmp_path)
    assert (timed_out.status, "timed out; the reload may still take effect" in timed_out.err) == (7, True)
    assert relevo("reload", "--run-dir", tmp_path).status == 1


def test_reload_exits_7_if_the_daemon_closes_the_connection_after_the_request(tmp_path: Path) -> None:
    def read_request() -> None:
        with listener.accept()[0] as connection, connection.makefile() as requests:
            requests.readline()

    with private_listener(tmp_path / SOCKET_NAME) as listener:
        listener.setblocking(True)
        threading.Thread(target=read_request, daemon=True).start()
        assert CliRunner().invoke(reload.reload, ["--run-dir", str(tmp_path)]).exit_code == 7
