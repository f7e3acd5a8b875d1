"""The connection log and ``relevo trace --watch`` in a complete daemon."""

from __future__ import annotations

import json
import re
import resource
import threading
from pathlib import Path

import pytest

from relevo.model.connection_log import RECORD
from relevo.model.problem_kinds import Kind
from relevo.model.snapshot import Snapshot
from tests.support.waiting import wait_for_value, wait_until
from tests.unit.in_process_daemon import FIRST, VIRTUAL, RunningDaemon, connection, following, relevo, servers, service


@pytest.fixture(autouse=True)
def _fast_polls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("relevo.daemon.connection_log.component.POLL_S", 0.02)
    monkeypatch.setattr("relevo.node.problem_registry.FLAP_WINDOW_S", 0)


def configuration(port: int, log: object, plane: str = "proxy") -> str:
    return f"global_defs {{\ndata_plane {plane}\n{log and f'connection_log {log}'}\n}}\n{service(port, FIRST, check='')}"


def connect(daemon: RunningDaemon, port: int) -> int:
    """Open and close a connection, and return the client's port."""
    daemon.wait_for(lambda snapshot: servers(snapshot)[FIRST])
    with connection(VIRTUAL, port) as (client, _):
        return client.getsockname()[1]


def lines(file: Path, count: int) -> list[str]:
    wait_until(lambda: file.exists() and file.read_text().count("\n") >= count, 30)
    return file.read_text().splitlines()


def problem(snapshot: Snapshot) -> str:
    return "".join(str(each.reason) for each in snapshot.raised_problems if each.kind == Kind.LOG_INCOMPLETE)


def test_log_follows_rotation_and_reloads_and_is_complete_at_the_stop(tmp_path: Path, served_port: int) -> None:
    file = tmp_path / "connections"
    with RunningDaemon(tmp_path, configuration(served_port, file)) as daemon:
        for _ in range(2):
            ends = f"client=127.0.0.1:{connect(daemon, served_port)} service={VIRTUAL}:{served_port} server={FIRST}:{served_port}"
            (line,) = lines(file, 1)
            assert re.fullmatch(rf"[\d-]+T[\d:.]+Z TCP {ends} duration_s=[\d.]+ end=closed bytes_in=0 bytes_out=11", line)
            assert file.rename(tmp_path / "rotated").stat().st_mode & 0o777 == 0o600
        wait_until(lambda: f"connection log: {file}, 2 lines written, 0 lost" in daemon.relevo("status").out, 30)
        daemon.reload(configuration(served_port, ""))
        daemon.wait_for(lambda snapshot: snapshot.balancer.connection_log is None)
        daemon.reload(configuration(served_port, "journal json"))
        with connection(VIRTUAL, served_port):
            daemon.relevo("stop")
            daemon.wait_for_exit()
    (record,) = map(json.loads, re.findall("Relevo_connections: (.*)", daemon.log()))
    assert list(record) == ["time", "protocol", "client", "service", "server", "duration_s", "end", "bytes_in", "bytes_out"]
    assert (record["server"], record["end"], file.exists()) == ({"address": FIRST, "port": served_port}, "shutdown", False)


def test_symbolic_link_and_partial_write_are_reported_and_lost_lines_are_counted(tmp_path: Path, served_port: int) -> None:
    file, target, size = tmp_path / "connections", tmp_path / "target", 1 << 20
    target.write_text("x" * size + "\n")
    file.symlink_to(target)
    with RunningDaemon(tmp_path, configuration(served_port, file)) as daemon:
        daemon.wait_for(lambda snapshot: "symbolic links are not allowed" in problem(snapshot))
        resource.prlimit(daemon.pid, resource.RLIMIT_FSIZE, (size + 10, -1))  # a write is cut short, as on a full disk
        target.rename(file)
        daemon.wait_for(lambda snapshot: not problem(snapshot))
        connect(daemon, served_port)
        daemon.wait_for(lambda snapshot: "No space left" in problem(snapshot))
        resource.prlimit(daemon.pid, resource.RLIMIT_FSIZE, (-1, -1))
        assert re.fullmatch(r"[\d-]{10}T\S+ lost=1", lines(file, 2)[1])
        for count in (3, 4):  # the second poll begins after a successful write
            connect(daemon, served_port)
            lines(file, count)
        assert "No space left" in problem(daemon.wait_for(servers))


def test_hung_disk_blocks_neither_clients_nor_the_stop(tmp_path: Path, served_port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("relevo.daemon.connection_log.writer.append_lines", lambda *_: threading.Event().wait())
    monkeypatch.setattr("relevo.daemon.connection_log.writer.BUFFER_SIZE", RECORD.size)
    ports = []
    with RunningDaemon(tmp_path, configuration(served_port, tmp_path / "connections")) as daemon:
        daemon.wait_for(lambda snapshot: ports.append(connect(daemon, served_port)) or "faster" in problem(snapshot))
    assert f"connection_log: {len(ports)} lines were not written" in daemon.log()


def test_watch_shows_each_short_connection_without_a_configured_log(running: RunningDaemon, served_port: int) -> None:
    watch = ("trace", "--run-dir", running.run_dir, "-wj")
    with connection(VIRTUAL, served_port), following(*watch, "127.0.0.2") as others, following(*watch, "127.0.0.1") as output:
        wait_until(output, 30)
        ports = [connect(running, served_port) for _ in range(20)]
        wait_until(lambda: len(output()) >= 41, 30)
        shown = [(each["connection"]["client"]["port"], each["what"], each["end"]) for each in map(json.loads, output()[1:])]
        assert sorted(shown) == sorted((port, *change) for port in ports for change in (("opened", None), ("ended", "closed")))
        assert others() == []


def test_watch_reports_a_gap(tmp_path: Path, served_port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("relevo.daemon.connection_log.component.BUFFER_SIZE", RECORD.size)
    with RunningDaemon(tmp_path, configuration(served_port, "")) as daemon:
        connect(daemon, served_port)
        with following("trace", "--run-dir", daemon.run_dir, "-w", "127.0.0.2") as output:
            assert "may be missing" in wait_for_value(lambda: connect(daemon, served_port) and output(), 30)[0]


def test_watch_states_that_it_only_polls_a_data_plane_without_records(tmp_path: Path) -> None:
    with RunningDaemon(tmp_path, configuration(80, "journal", "memory")) as daemon:
        assert daemon.wait_for(servers).balancer.connection_log is None
        with following("trace", "--run-dir", daemon.run_dir, "-w", "127.0.0.1") as output:
            assert "may be missing: data plane memory does not report the end" in wait_for_value(output, 30)[0]


@pytest.mark.parametrize(
    ("log", "plane", "message"),
    [
        ("connections.log", "proxy", "is not a log destination"),
        ("journal xml", "proxy", "is not a log format"),
        ("/no/connections", "proxy", "the directory /no does not exist"),
        ("journal", "memory", "connection_log has no effect"),
    ],
)
def test_check_reports_an_unusable_log(tmp_path: Path, log: str, plane: str, message: str) -> None:
    (tmp_path / "conf").write_text(configuration(80, log, plane))
    assert message in "".join(relevo("check", tmp_path / "conf")[1:])
