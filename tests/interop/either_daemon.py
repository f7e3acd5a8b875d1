"""Runs one test with Relevo and, under ``make proof``, with keepalived: one VRRP instance in a private network namespace."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.conftest import program, shell
from tests.support.waiting import wait_until
from tests.unit.in_process_daemon import RunningDaemon

OWN, VIP = "10.4.0.1", "10.4.0.100"

Start = Callable[[str], Callable[[], int]]
"""Starts a daemon with a configuration, and returns a function that returns the PID of its VRRP process."""


def configuration(global_defs: str = "", instance: str = "", interface: str = "eth0") -> str:
    return f"""
        global_defs {{
            {global_defs}
        }}
        vrrp_instance V {{
            interface {interface}
            version 3
            virtual_router_id 41
            advert_int 0.05
            {instance}
            virtual_ipaddress {{
                {VIP}/24
            }}
        }}
    """


def has_vip() -> bool:
    return f"{VIP}/" in shell("ip -o address")


def vrrp_pid(daemon: RunningDaemon) -> int:
    return next(worker.pid for worker in daemon.wait_for(lambda snapshot: snapshot.workers).workers if worker.role == "vrrp")


@pytest.fixture
def host(lone_host: None) -> None:
    shell(f"ip address add {OWN}/24 dev eth0")


@pytest.fixture(params=["relevo", pytest.param("keepalived", marks=pytest.mark.full)])
def start(request: pytest.FixtureRequest, host: None, tmp_path: Path) -> Iterator[Start]:
    with contextlib.ExitStack() as running:

        def relevo(text: str) -> Callable[[], int]:
            daemon = running.enter_context(RunningDaemon(tmp_path, text))
            vrrp_pid(daemon)
            return lambda: vrrp_pid(daemon)

        def keepalived(text: str) -> Callable[[], int]:
            file, pid_file = tmp_path / "keepalived.conf", tmp_path / "vrrp.pid"
            file.write_text(text)
            command = [program("keepalived"), "-nlGP", "-f", file, "-p", tmp_path / "main.pid", "-r", pid_file]
            running.callback(running.enter_context(subprocess.Popen(command)).terminate)
            wait_until(pid_file.exists, 30, "keepalived has started")
            return lambda: int(pid_file.read_text())

        yield relevo if request.param == "relevo" else keepalived
