"""The log: its reader can stall, exit and restart; lines cannot be forged, and dropped lines are counted."""

from __future__ import annotations

import fcntl
import os
import re
import select
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from relevo.alerts import log_output
from relevo.alerts.log_output import Journal
from relevo.model.process import Processes
from relevo.severity import Severity


class Syslog:
    """A syslog daemon that can be stopped and started."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._socket: socket.socket | None = None

    def start(self) -> None:
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.bind(str(self._path))
        self._socket.setblocking(False)

    def stop(self) -> None:
        assert self._socket is not None
        self._socket.close()
        self._path.unlink()

    def lines(self) -> list[str]:
        assert self._socket is not None
        found = []
        while True:
            try:
                found.append(self._socket.recv(65536).decode())
            except BlockingIOError:
                return found

    def texts(self) -> list[str]:
        return [line.rpartition("]: ")[2] for line in self.lines()]


@pytest.fixture
def syslog(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Syslog:
    monkeypatch.setattr(log_output, "_SOCKET", str(tmp_path / "log"))
    monkeypatch.delenv("JOURNAL_STREAM", raising=False)
    return Syslog(tmp_path / "log")


@pytest.fixture
def pipe(monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[int, int]]:
    """Replace the journal's standard error with a pipe of one page."""
    ours, theirs = os.pipe()
    fcntl.fcntl(theirs, fcntl.F_SETPIPE_SZ, 4096)
    monkeypatch.setattr(log_output, "STDERR", theirs)
    monkeypatch.delenv("JOURNAL_STREAM", raising=False)
    yield ours, theirs
    os.close(ours)
    os.close(theirs)


@pytest.fixture
def in_background(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    descriptor = os.open(os.devnull, os.O_WRONLY)
    monkeypatch.setattr(log_output, "STDERR", descriptor)
    yield
    os.close(descriptor)


@pytest.mark.parametrize(("facility", "number"), [("", 3), ("user", 1), ("local6", 22), ("6", 22)])
def test_syslog_gets_facility_severity_time_and_process(syslog: Syslog, facility: str, number: int) -> None:
    syslog.start()
    assert Journal(console=False, facility=facility).write("hello", Severity.WARNING, "vrrp")
    (line,) = syslog.lines()
    stamp = r"[A-Z][a-z]{2} [ \d]\d \d\d:\d\d:\d\d"
    assert re.fullmatch(rf"<{number * 8 + 4}>{stamp} Relevo_vrrp\[{os.getpid()}\]: hello", line)


@pytest.mark.usefixtures("in_background")
def test_lines_are_queued_until_syslog_starts_or_restarts(syslog: Syslog) -> None:
    log = Journal(console=False)
    assert not log.write("before there was one")
    syslog.start()
    assert log.write("one")
    assert syslog.texts() == ["before there was one", "one"]
    syslog.stop()
    assert not log.write("two")
    syslog.start()
    assert log.flush()
    assert syslog.texts() == ["two"]


def test_without_syslog_lines_go_to_standard_error(syslog: Syslog, pipe: tuple[int, int]) -> None:
    assert Journal(console=False).write("alone", Severity.ERROR)
    assert re.fullmatch(rb"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{3} Relevo: error: alone\n", os.read(pipe[0], 4096))


def test_systemd_journal_is_detected_by_stream_not_by_inherited_variable(
    syslog: Syslog, pipe: tuple[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    syslog.start()
    monkeypatch.setenv("JOURNAL_STREAM", "8:12345")
    Journal(console=False).write("to syslog")
    found = os.fstat(pipe[1])
    monkeypatch.setenv("JOURNAL_STREAM", f"{found.st_dev}:{found.st_ino}")
    Journal(console=False).write("to the journal", Severity.NOTICE)
    Journal(console=False, facility="local6").write("with a facility")
    assert syslog.texts() == ["to syslog", "with a facility"]
    assert os.read(pipe[0], 4096) == b"<5>Relevo: to the journal\n"


def test_keepalived_tags_are_used_also_under_systemd(
    syslog: Syslog, pipe: tuple[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    syslog.start()
    stream = os.fstat(pipe[1])
    monkeypatch.setenv("JOURNAL_STREAM", f"{stream.st_dev}:{stream.st_ino}")
    log = Journal(console=True, as_keepalived=Processes())
    for process in "vrrp", "balancer", "web", "":
        log.write("hello", process=process)
    Journal(console=False, as_keepalived=Processes(net_namespace="blue", instance="a")).write("hello", process="vrrp")
    tags = [line.partition("[")[0].split()[-1] for line in syslog.lines()]
    assert tags == ["Keepalived_vrrp", "Keepalived_healthcheckers", "Keepalived", "Keepalived", "Keepalived_vrrp_blue_a"]


def test_echo_writes_each_line_once_to_stderr_and_syslog(
    syslog: Syslog, pipe: tuple[int, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    log = Journal(console=False, echo=True)
    assert log.write("alone")
    syslog.start()
    assert not log.write("both")  # the pipe is full
    assert re.findall(rb"Relevo: (.*)", os.read(pipe[0], 4096)) == [b"alone"]
    assert log.flush()
    stream = os.fstat(pipe[1])
    assert re.findall(rb"Relevo: (.*)", os.read(pipe[0], 4096)) == [b"both"]
    monkeypatch.setenv("JOURNAL_STREAM", f"{stream.st_dev}:{stream.st_ino}")
    assert Journal(console=False, echo=True, as_keepalived=Processes()).write("under systemd")
    assert (syslog.texts(), select.select([pipe[0]], [], [], 0)[0]) == (["both", "under systemd"], [])


def test_full_pipe_does_not_block_and_dropped_lines_are_counted(pipe: tuple[int, int], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_output, "MAX_QUEUED", 3)
    log = Journal(console=True)
    assert log.write("first" + "." * 3000)
    assert not any(log.write(f"line {number}" + "." * 2000) for number in range(8))
    read = b""
    while b"dropped" not in read:
        read += os.read(pipe[0], 4096)
        log.flush()
    texts = re.findall(rb"Relevo: (?:warning: )?([^.\n]*)", read)
    assert texts == [
        b"first",
        b"line 0",
        b"line 1",
        b"line 2",
        b"5 log lines were dropped: the log destination was not accepting them",
    ]


def test_lines_are_not_queued_for_a_closed_reader(monkeypatch: pytest.MonkeyPatch) -> None:
    ours, theirs = os.pipe()
    monkeypatch.setattr(log_output, "STDERR", theirs)
    os.close(ours)
    assert Journal(console=True).write("unread")
    os.close(theirs)


def test_control_characters_cannot_forge_a_line(pipe: tuple[int, int]) -> None:
    Journal(console=True).write("one\n2026-01-01 Relevo: forged\x1b[2J")
    line = os.read(pipe[0], 4096)
    assert line.count(b"\n") == 1
    assert rb"one\x0a2026-01-01 Relevo: forged\x1b[2J" in line


def test_stream_syslog_gets_nul_terminated_lines(syslog: Syslog, tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(tmp_path / "log"))
        listener.listen()
        listener.setblocking(False)
        log = Journal(console=False)
        assert all([log.write("one"), log.write("two")])
        with listener.accept()[0] as stream:
            assert re.fullmatch(rb"<30>[^\0]*: one\0<30>[^\0]*: two\0", stream.recv(1000))


def test_log_file_is_reopened_after_rotation(syslog: Syslog, tmp_path: Path) -> None:
    file = tmp_path / "relevo.log"
    log = Journal(console=False, file=str(file))
    log.write("one")
    previous = file.rename(tmp_path / "relevo.log.1")
    log.write("two")
    assert [path.read_text().split()[-1] for path in (previous, file)] == ["one", "two"]
    assert not log.file_error


@pytest.mark.parametrize("link", [os.symlink, os.link])
def test_log_file_that_is_a_link_is_not_written(syslog: Syslog, tmp_path: Path, link: Callable[..., None]) -> None:
    (tmp_path / "other").touch()
    link(tmp_path / "other", tmp_path / "relevo.log")
    log = Journal(console=False, file=str(tmp_path / "relevo.log"))
    log.write("one")
    assert log.file_error
    assert (tmp_path / "other").read_text() == ""
