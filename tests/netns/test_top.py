"""``relevo top`` in a real terminal, with a thousand servers and a daemon that is killed while it runs."""

from __future__ import annotations

import contextlib
import subprocess
from pathlib import Path

import pytest

from tests.netns.terminal import Terminal
from tests.support.site import Node
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow]

SERVERS = 1000
HEAD = """global_defs {
    data_plane memory
}
virtual_server 127.0.0.1 9999 {
    protocol TCP
    delay_loop 600
    warmup 1
"""
SERVER = "    real_server 127.0.{}.{} 9 {{\n        TCP_CHECK {{\n            retry 0\n        }}\n    }}\n"


def test_top_shows_a_thousand_servers_and_keeps_the_last_state_when_the_daemon_dies(node: Node, tmp_path: Path) -> None:
    servers = (SERVER.format(number // 250, number % 250 + 1) for number in range(SERVERS))
    node.start_with(HEAD + "".join(servers) + "}\n")
    wait_until((node.run_dir / "control.sock").exists, 20, "the control socket exists")
    with contextlib.closing(
        Terminal(tmp_path / "tmux", [*node.program, "top", "-d", "0.2", "--run-dir", str(node.run_dir)])
    ) as terminal:
        # Until all checks have run, rows are reordered, and a prompt is repeated because the remaining capacity changes.
        wait_until(lambda: terminal.shows(f"{SERVERS} of {SERVERS} servers down"), 60, "every server has been checked")
        wait_until(lambda: terminal.shows("127.0.0.1:9 "), 10, "the servers are shown")
        terminal.press("End")
        wait_until(lambda: terminal.shows("127.0.3.250:9"), 10, "the last server is shown")
        terminal.press("Enter")
        wait_until(lambda: terminal.shows("TCP_CHECK 127.0.3.250:9 failed"), 30, "the reason is shown")
        terminal.press("Enter", "/", "2.17", "Enter")
        wait_until(lambda: terminal.shows("127.0.2.17:9") and not terminal.shows("127.0.0.1:9 "), 10, "the search filters")
        terminal.press("d")
        wait_until(lambda: terminal.shows("Remaining servers"), 10, "the confirmation prompt is shown")
        terminal.press("y")
        wait_until(lambda: terminal.shows("drained by"), 10, "the override is shown")
        terminal.press("u", "y")
        wait_until(lambda: terminal.shows(":9: ready") and not terminal.shows("drained by"), 10, "the override is cleared")
        node.process.kill()
        wait_until(
            lambda: terminal.shows("the data below is stale") and terminal.shows("127.0.2.17:9"), 15, "stale data is marked"
        )
        terminal.press("q")
        wait_until(lambda: not (tmp_path / "tmux").exists() or not alive(terminal), 10, "relevo top exits")


def alive(terminal: Terminal) -> bool:
    try:
        terminal.shows("")
    except subprocess.CalledProcessError:
        return False
    return True
