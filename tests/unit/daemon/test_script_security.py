"""``enable_script_security`` in a running daemon: every use of a script, with a link that another user keeps replacing."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import re
import signal
import socket
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from relevo.config import compile_text
from relevo.daemon.vrrp.component import fence
from relevo.host.processes.fork import fork
from relevo.host.processes.script_security import use_scripts
from tests.conftest import free_ports
from tests.forked import in_child
from tests.processes import ROOT_ONLY, write_script
from tests.support.waiting import wait_until
from tests.unit.in_process_daemon import FIRST, SECOND, VIRTUAL, RunningDaemon, instance

pytestmark = ROOT_ONLY

NOBODY = 65_534
USES = (
    *("startup_script", "notify_fifo_script", "vrrp_script", "directory_link", "interpreter", "notify", "notify_master"),
    *("group_notify", "misc_path", "notify_down", "quorum_down", "discover", "fence_script", "shutdown_script"),
)


def configuration(directory: Path) -> str:
    """Return a configuration in which each use runs the link in its own subdirectory, with its name as the argument."""

    def script(use: str, before: str = "", after: str = "") -> str:
        return f'"{before}{directory}/{use}/link{after} {use}"'

    [port], [closed] = free_ports(1, socket.SOCK_DGRAM), free_ports(1)
    notify = f"notify {script('notify')}\nnotify_master {script('notify_master')}"
    commands = (script("vrrp_script"), script("directory_link", after="/script"), script("interpreter", before="/bin/sh "))
    trackers = "".join(f"vrrp_script S{n} {{\nscript {command}\nweight 1\n}}\n" for n, command in enumerate(commands))
    tracking = instance(port, f"{notify}\ntrack_script {{\nS0\nS1\nS2\n}}")
    return f"""
        global_defs {{
            data_plane memory
            script_user root
            enable_script_security
            startup_script {script("startup_script")}
            shutdown_script {script("shutdown_script")}
            notify_fifo {directory}/fifo
            notify_fifo_script {script("notify_fifo_script")}
        }}
        {trackers}
        vrrp_sync_group G {{
            group {{
                V
                W
            }}
            sync_group_tracking_weight
            notify_master {script("group_notify")}
        }}
        {tracking}
        {instance(port).replace("instance V", "instance W").replace("id 41", "id 42").replace(VIRTUAL, "127.0.41.101")}
        virtual_server {VIRTUAL} 80 {{
            protocol TCP
            delay_loop 0.05
            discover command {script("discover")}
            real_server {FIRST} 80 {{
                MISC_CHECK {{
                    misc_path {script("misc_path")}
                }}
            }}
        }}
        virtual_server {VIRTUAL} {closed} {{
            protocol TCP
            delay_loop 0.05
            quorum_down {script("quorum_down")}
            real_server {SECOND} {closed} {{
                notify_down {script("notify_down")}
                TCP_CHECK {{
                    retry 0
                }}
            }}
        }}
    """


def target(use: str, owner: str) -> str:
    return f"../{owner}" if use == "directory_link" else f"../{owner}/script"


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """Create a script of root and one of another user, and a link to the former for each use. Both scripts record their runs."""
    for owner, uid in (("root", 0), ("other", NOBODY)):
        (tmp_path / owner).mkdir()
        script = write_script(tmp_path / owner / "script", f"echo $0 $1 >>{tmp_path}/runs; echo {FIRST}:81")
        os.chown(script, uid, uid)
    (tmp_path / "runs").touch()
    for use in USES:
        (tmp_path / use).mkdir(0o755)
        (tmp_path / use / "link").symlink_to(target(use, "root"))
    return tmp_path


@contextlib.contextmanager
def replacing_links(directory: Path) -> Iterator[None]:
    """Run a process of the other user that points each link to the two scripts in turn."""

    def replace_links() -> None:
        parents = {use: os.open(directory / use, os.O_PATH) for use in USES}  # the user has no access to the parent directory
        os.setuid(NOBODY)
        for owner in itertools.cycle(("other", "root")):
            for use, parent in parents.items():
                os.symlink(target(use, owner), "new", dir_fd=parent)
                os.rename("new", "link", src_dir_fd=parent, dst_dir_fd=parent)
            time.sleep(0.001)

    pid = fork(replace_links, "replace links", [])
    try:
        wait_until(lambda: "other" in os.readlink(directory / USES[-1] / "link"), 30, "the links are being replaced")
        yield
    finally:
        os.kill(pid, signal.SIGKILL)
        assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == -signal.SIGKILL


def run_fence_script(directory: Path) -> str:
    """Run ``fence_script`` as the daemon does after losing a peer, and return the result as text."""
    text = f"""
        global_defs {{
            script_user root
            enable_script_security
            directors 127.0.41.1 127.0.41.2
            witness 127.0.41.3
            fence_script "{directory}/fence_script/link fence_script"
        }}
    """
    compiled = compile_text(text + instance(1), "fence.conf").configuration

    def run() -> str:
        use_scripts([compiled.directors.fence], compiled.global_defs)
        return repr(asyncio.run(fence(compiled, "127.0.41.2")))

    return in_child(run)


def runs(directory: Path) -> set[str]:
    return set((directory / "runs").read_text().splitlines())


def test_every_use_runs_a_script_through_a_link_of_root_by_its_resolved_path(directory: Path) -> None:
    expected = {f"{directory}/root/script {use}" for use in USES if use != "interpreter"}
    expected.add(f"{directory}/interpreter/link interpreter")  # arguments are never changed
    with RunningDaemon(directory / "daemon", configuration(directory)):
        run_fence_script(directory)
        wait_until(lambda: len(runs(directory)) >= len(USES) - 1, 30, "all scripts but shutdown_script have run")
    assert runs(directory) == expected


def test_replaceable_run_and_state_directories_are_reported(tmp_path: Path) -> None:
    (tmp_path / "daemon").mkdir()
    os.chown(tmp_path / "daemon", NOBODY, NOBODY)
    with RunningDaemon(tmp_path / "daemon", "") as daemon:
        wait_until(lambda: "Nothing to run yet" in daemon.log(), 30, "the daemon has started")
    assert "other users can replace the state directory" in daemon.log()
    assert re.search(f"the run directory {daemon.run_dir} .*: {tmp_path}/daemon is writable", daemon.log())


@pytest.mark.parametrize("writable", ["owner", "mode", "sticky"])
def test_no_use_runs_a_script_through_a_link_that_another_user_replaces(directory: Path, writable: str) -> None:
    for use in USES:
        os.lchown(directory / use / "link", NOBODY, NOBODY)
        if writable == "owner":
            os.chown(directory / use, NOBODY, NOBODY)
        else:
            (directory / use).chmod(0o1777 if writable == "sticky" else 0o777)
    cause = "/link is a symbolic link" if writable == "sticky" else " is writable by users other"

    def not_rejected(text: str) -> list[str]:
        return [use for use in USES if f"{directory}/{use}{cause}" not in text]

    with replacing_links(directory):
        fenced = run_fence_script(directory)
        with RunningDaemon(directory / "daemon", configuration(directory)) as daemon:
            daemon.wait_for_state("MASTER")
            wait_until(
                lambda: runs(directory) or not_rejected(fenced + reports(daemon)) == ["shutdown_script"], 30, "all are rejected"
            )
    assert runs(directory) == set()
    assert "shutdown_script" not in not_rejected(reports(daemon))


def reports(daemon: RunningDaemon) -> str:
    """Return the log without the diagnostics of the configuration, which name every script that cannot run."""
    return "\n".join(line for line in daemon.log().splitlines() if str(daemon.file) not in line)
