"""Notify FIFOs, with and without a reader."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import stat
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from relevo.alerts import fifo
from relevo.alerts.fifo import Fifos
from relevo.model import GlobalDefs, Script
from relevo.model.problem_kinds import Kind
from relevo.model.process import NotifyFifo, NotifyFifos
from tests.processes import write_script
from tests.support.waiting import async_wait_until
from tests.unit.fake_reporter import FakeReporter

SCRIPT_USER = {"script_user": "root"} if os.geteuid() == 0 else {}
FAILS = f"{{}} {Kind.FIFO_FAILS.sentence}: "


class Harness:
    """The FIFOs, and the lines that they logged."""

    def __init__(self) -> None:
        self.lines = FakeReporter()
        self.fifos = Fifos(self.lines)

    def configure(self, **declared: NotifyFifo) -> None:
        self.fifos.configure(GlobalDefs(fifos=NotifyFifos(**declared), **SCRIPT_USER))  # type: ignore[arg-type]


@contextlib.asynccontextmanager
async def open_fifos() -> AsyncIterator[Harness]:
    harness = Harness()
    yield harness
    await harness.fifos.close(2.0)


def read(path: Path) -> str:
    """Return the current content of the FIFO."""
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        return os.read(descriptor, 1 << 20).decode()
    except BlockingIOError:
        return ""
    finally:
        os.close(descriptor)


async def test_each_fifo_gets_its_events_in_order_and_is_removed_on_close(tmp_path: Path) -> None:
    pipes = {name: tmp_path / name for name in ("everything", "vrrp", "services")}
    async with open_fifos() as harness:
        harness.configure(**{name: NotifyFifo(path=str(path)) for name, path in pipes.items()})
        assert stat.S_IMODE(pipes["vrrp"].stat().st_mode) == 0o600
        harness.fifos.write_vrrp("INSTANCE", "VI 1", "MASTER", 150)
        harness.fifos.write_service("VS [192.0.2.1]:tcp:80 UP")
        harness.fifos.write_vrrp("GROUP", "G", "MASTER", 0)
        assert read(pipes["everything"]) == 'INSTANCE "VI 1" MASTER 150\nVS [192.0.2.1]:tcp:80 UP\nGROUP "G" MASTER 0\n'
        assert read(pipes["vrrp"]) == 'INSTANCE "VI 1" MASTER 150\nGROUP "G" MASTER 0\n'
        assert read(pipes["services"]) == "VS [192.0.2.1]:tcp:80 UP\n"
    assert harness.lines == []
    assert not any(path.exists() for path in pipes.values())


async def test_slow_reader_loses_no_lines(tmp_path: Path) -> None:
    path = tmp_path / "pipe"
    count = 5000  # more than a pipe holds
    found: list[str] = []
    async with open_fifos() as harness:
        harness.configure(vrrp=NotifyFifo(path=str(path)))
        for number in range(count):
            harness.fifos.write_vrrp("INSTANCE", f"V{number:04}", "BACKUP", 100)

        def all_read() -> bool:
            found.extend(read(path).splitlines())
            return len(found) == count

        await async_wait_until(all_read, 10)
    assert harness.lines == []
    assert found == [f'INSTANCE "V{number:04}" BACKUP 100' for number in range(count)]


async def test_unread_lines_are_dropped_at_the_limit_and_reported_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fifo, "MAX_QUEUED", 10)
    path = tmp_path / "pipe"
    async with open_fifos() as harness:
        harness.configure(vrrp=NotifyFifo(path=str(path)))
        for number in range(5000):
            harness.fifos.write_vrrp("INSTANCE", f"V{number:04}", "BACKUP", 100)
        read(path)
    begun, ended, lost = harness.lines
    assert begun == f"{FAILS.format(path)}no process is reading the FIFO; further lines are dropped"
    assert ended.startswith("Problem cleared: ")
    assert lost.endswith("lines were dropped")


async def test_reload_with_changed_settings_keeps_fifo_and_lines(tmp_path: Path) -> None:
    path = tmp_path / "pipe"
    node: list[int] = []
    count = 3000  # more than a pipe holds
    async with open_fifos() as harness:
        harness.configure(vrrp=NotifyFifo(path=str(path)))
        node.append(path.stat().st_ino)
        for number in range(count):
            harness.fifos.write_vrrp("INSTANCE", "a rather long name of an instance", "MASTER", number)
        harness.configure(vrrp=NotifyFifo(path=str(path), user="root"))
        harness.fifos.write_vrrp("INSTANCE", "last", "MASTER", count)
        text = ""
        async with asyncio.timeout(10.0):
            while '"last"' not in text:
                text += read(path)
                await asyncio.sleep(0.01)
        assert [int(line.split()[-1]) for line in text.splitlines()] == list(range(count + 1))
        await async_wait_until(lambda: not harness.fifos._tasks, 10)
        assert path.stat().st_ino == node[0], "closing the replaced FIFO must not remove the file"
    assert not path.exists()


async def test_replaced_reader_gets_no_lines_after_reload(tmp_path: Path) -> None:
    path, count = tmp_path / "pipe", 200

    def reader(name: str) -> Script:
        script = tmp_path / name
        write_script(script, f'exec <"$1"\nwhile read -r line; do echo "$line" >>{script}.lines; done')
        return Script((str(script),))

    def lines(name: str) -> list[str]:
        output = tmp_path / f"{name}.lines"
        return output.read_text().splitlines() if output.exists() else []

    async with open_fifos() as harness:
        harness.configure(vrrp=NotifyFifo(path=str(path), script=reader("old")))
        harness.fifos.write_vrrp("INSTANCE", "V", "MASTER", 0)
        await async_wait_until(lambda: bool(lines("old")), 10)
        harness.configure(vrrp=NotifyFifo(path=str(path), script=reader("new")))
        for number in range(1, count):
            harness.fifos.write_vrrp("INSTANCE", "V", "MASTER", number)
        await async_wait_until(lambda: len(lines("new")) == count - 1, 10)
        assert len(lines("old")) == 1
    assert harness.lines == []


@pytest.mark.parametrize("on_exit", [":", 'rm "$1"'])
async def test_reload_restarts_unchanged_reader_and_loses_no_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, on_exit: str
) -> None:
    """VyOS's reader loads its actions only at its start. Some readers remove the FIFO when they exit."""
    monkeypatch.setattr(fifo, "EXIT_TIMEOUT_S", 0.2)
    table, done, script = tmp_path / "table", tmp_path / "done", tmp_path / "reader"
    loop = f'while read -r line; do echo "$action $line" >>{done}; done <"$1"'
    write_script(script, f"trap '{on_exit}; exit' TERM\naction=$(cat {table})\n{loop}")
    declared = NotifyFifo(path=str(tmp_path / "pipe"), script=Script((str(script),)))
    async with open_fifos() as harness:
        table.write_text("old")
        harness.configure(vrrp=declared)
        harness.fifos.write_vrrp("INSTANCE", "V", "BACKUP", 0)
        await async_wait_until(done.exists, 10)
        table.write_text("new")
        for number in (1, 2, 3):  # the later reloads arrive during the restart
            harness.configure(vrrp=declared)
            harness.fifos.write_vrrp("INSTANCE", "V", "MASTER", number)
            await asyncio.sleep(0)
        await async_wait_until(lambda: "MASTER 3" in done.read_text(), 10)
    assert harness.lines == []
    assert done.read_text().splitlines() == ['old INSTANCE "V" BACKUP 0', *(f'new INSTANCE "V" MASTER {n}' for n in (1, 2, 3))]


async def test_reader_finishes_a_recent_line_before_a_reload_restarts_it(tmp_path: Path) -> None:
    started, done, script = tmp_path / "started", tmp_path / "done", tmp_path / "reader"
    write_script(script, f'while read -r line; do : >{started}; sleep 0.1; echo "$line" >>{done}; done <"$1"')
    declared = NotifyFifo(path=str(tmp_path / "pipe"), script=Script((str(script),)))
    async with open_fifos() as harness:
        harness.configure(vrrp=declared)
        harness.fifos.write_vrrp("INSTANCE", "V", "MASTER", 1)
        await async_wait_until(started.exists, 10)
        harness.configure(vrrp=declared)
        await async_wait_until(done.exists, 10)
    assert harness.lines == []


async def test_reload_keeps_unchanged_fifo_and_closes_removed_one(tmp_path: Path) -> None:
    path, other = tmp_path / "pipe", tmp_path / "other"
    async with open_fifos() as harness:
        harness.configure(vrrp=NotifyFifo(path=str(path)))
        harness.fifos.write_vrrp("INSTANCE", "A", "MASTER", 1)
        harness.configure(vrrp=NotifyFifo(path=str(path)), services=NotifyFifo(path=str(other)))
        harness.fifos.write_vrrp("INSTANCE", "B", "MASTER", 1)
        assert read(path) == 'INSTANCE "A" MASTER 1\nINSTANCE "B" MASTER 1\n'
        harness.configure()
        await async_wait_until(lambda: not path.exists() and not other.exists(), 10)
    assert harness.lines == []


async def test_fifo_removed_by_reload_is_deleted_at_stop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fifo, "EXIT_TIMEOUT_S", 0.1)
    path = tmp_path / "pipe"
    async with open_fifos() as harness:
        harness.configure(vrrp=NotifyFifo(path=str(path)))
        for number in range(3000):  # more than a pipe holds, and there is no reader
            harness.fifos.write_vrrp("INSTANCE", "a rather long name of an instance", "MASTER", number)
        harness.configure()
    assert not path.exists()


async def test_reader_script_receives_all_lines(tmp_path: Path) -> None:
    path, copy, script = tmp_path / "pipe", tmp_path / "copy", tmp_path / "reader"
    write_script(script, f'echo "$1" > {copy}\nexec cat "$2" >> {copy}')
    async with open_fifos() as harness:
        harness.configure(vrrp=NotifyFifo(path=str(path), script=Script((str(script), "word"))))
        harness.fifos.write_vrrp("INSTANCE", "A", "BACKUP", 1)
        await async_wait_until(lambda: copy.exists() and "BACKUP" in copy.read_text(), 10)
        harness.fifos.write_vrrp("INSTANCE", "A", "STOP", 1)
    assert copy.read_text() == 'word\nINSTANCE "A" BACKUP 1\nINSTANCE "A" STOP 1\n'


async def test_reader_script_is_restarted_after_exit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fifo, "RESTART_DELAY_S", 0.01)
    path, copy, script = tmp_path / "pipe", tmp_path / "copy", tmp_path / "reader"
    write_script(script, f'read line < "$1"\necho "$line" >> {copy}')
    async with open_fifos() as harness:
        harness.configure(vrrp=NotifyFifo(path=str(path), script=Script((str(script),))))
        for number in range(2):
            harness.fifos.write_vrrp("INSTANCE", f"V{number}", "BACKUP", 1)
            await async_wait_until(lambda number=number: copy.exists() and f"V{number}" in copy.read_text(), 10)  # type: ignore[misc]
    assert f"Reader script of {path} exited with status 0; restarting it" in harness.lines


async def test_path_that_is_not_a_fifo_is_not_written(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_text("precious")
    link = tmp_path / "link"
    link.symlink_to(path)
    async with open_fifos() as harness:
        harness.configure(vrrp=NotifyFifo(path=str(path)), services=NotifyFifo(path=str(link)))
        harness.fifos.write_vrrp("INSTANCE", "A", "BACKUP", 1)

    assert len(harness.lines) == 2
    assert f"{FAILS.format(path)}cannot open the FIFO: {path} is not a FIFO" in harness.lines
    assert path.read_text() == "precious"


@pytest.mark.skipif(os.geteuid() != 0, reason="changing the owner of a FIFO requires root")
async def test_fifo_is_closed_if_chown_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """In a container without CAP_CHOWN, each reload would otherwise leak a descriptor."""

    monkeypatch.setattr(os, "fchown", Mock(side_effect=PermissionError(errno.EPERM, os.strerror(errno.EPERM))))
    async with open_fifos() as harness:
        open_before = len(os.listdir("/proc/self/fd"))
        harness.configure(vrrp=NotifyFifo(path=str(tmp_path / "pipe"), user="root"))
        assert len(os.listdir("/proc/self/fd")) == open_before
    assert harness.lines == [f"{FAILS.format(tmp_path / 'pipe')}cannot open the FIFO: Operation not permitted"]
    async with open_fifos() as harness:
        harness.configure(vrrp=NotifyFifo(path=str(tmp_path / "other")))
    assert harness.lines == []


@pytest.mark.skipif(os.geteuid() != 0, reason="changing the owner of a FIFO requires root")
@pytest.mark.parametrize(("user", "owner"), [("", "nobody"), ("daemon", "daemon")])
async def test_fifo_is_owned_by_its_user_or_the_script_user(tmp_path: Path, user: str, owner: str) -> None:
    async with open_fifos() as harness:
        fifos = NotifyFifos(vrrp=NotifyFifo(path=str(tmp_path / "pipe"), user=user))
        harness.fifos.configure(GlobalDefs(fifos=fifos, script_user="nobody"))
        assert (tmp_path / "pipe").owner() == owner
    assert harness.lines == []
