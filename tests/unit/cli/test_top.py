"""``relevo top`` in a real terminal: it draws the daemon's state and sends overrides. ``test_screen`` covers the layout."""

from __future__ import annotations

import os
import queue
import select
import termios
from pathlib import Path

import pytest

from relevo.api import schema
from relevo.cli.top import command as top
from relevo.cli.top.cells import Style
from relevo.model import ServerMode
from tests.support.waiting import wait_until
from tests.unit.in_process_daemon import FIRST, SECOND, RunningDaemon, start_relevo, status_of


def test_top_requires_a_terminal(running: RunningDaemon) -> None:
    assert running.relevo("top").status == 2


@pytest.mark.parametrize("name", ["nonesuch", "dumb"])
def test_unsupported_terminal_gets_an_error_message(name: str, running: RunningDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    keyboard, terminal = os.openpty()
    monkeypatch.setenv("TERM", name)
    try:
        assert status_of(start_relevo(["top", "--run-dir", running.run_dir], terminal, terminal, terminal)) == 1
        assert f"TERM={name}".encode() in os.read(keyboard, 1 << 16)
    finally:
        os.close(keyboard)
        os.close(terminal)


@pytest.mark.parametrize("name", ["xterm", "vt100"])  # a serial console can neither hide the cursor nor show colours
def test_the_server_under_the_cursor_is_drained(name: str, running: RunningDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    keyboard, terminal = os.openpty()
    termios.tcsetwinsize(terminal, (24, 120))
    monkeypatch.setenv("TERM", name)
    shown = bytearray()

    def shows(text: str) -> bool:
        while select.select([keyboard], [], [], 0)[0]:
            shown.extend(os.read(keyboard, 1 << 16))
        return text.encode() in shown

    pid = start_relevo(["top", "--run-dir", running.run_dir], terminal, terminal, terminal)
    try:
        wait_until(lambda: shows(FIRST) and shows(SECOND), 30, "both servers")
        os.write(keyboard, b"\x1bOBdy")  # down, drain, yes
        snapshot = running.wait_for(
            lambda snapshot: shows("") and any(server.override for server in snapshot.balancer.services[0].servers)
        )
        assert [server.override for server in snapshot.balancer.services[0].servers] == ["", "drain"]
    finally:
        os.write(keyboard, b"q")
        status = status_of(pid)
        os.close(keyboard)
        os.close(terminal)
    assert status == 0


def test_unsaved_override_is_a_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(top, "send_request", lambda *_: schema.ServersSet(write_error="orders.json: No space left on device"))
    updates: top.UpdateQueue = queue.SimpleQueue()
    top._send(Path(), schema.Server("all", FIRST, ServerMode.READY), updates)
    text, style = updates.get_nowait()
    assert ("No space left on device" in text, style) == (True, Style.WARN)
