"""``single_writer`` and backup servers on each data plane. A file for each server says whether its check passes."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import socket
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from relevo.cli.commands import relevo
from relevo.model.problem_kinds import Kind
from relevo.web.rows import ServiceRow
from tests.netns.maintenance_rig import DOWNLOAD, PORT, TIMEOUT_S, VIP, DirectRoutingPair, plane
from tests.netns.server_roles import await_state, role_endpoint
from tests.support.waiting import wait_until

__all__ = ["plane"]
pytestmark = [pytest.mark.full, pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

A, B = "10.73.0.11", "10.73.0.12"


@pytest.fixture
def rig(tmp_path: Path) -> Iterator[DirectRoutingPair]:
    with contextlib.closing(DirectRoutingPair(tmp_path, 2)) as built:
        (tmp_path / A).touch()
        with role_endpoint(built, A, (tmp_path / A).exists), role_endpoint(built, B, (tmp_path / B).exists):
            yield built


def with_settings(rig: DirectRoutingPair, settings: str) -> Callable[[str], str]:
    def edit(text: str) -> str:
        text = text.replace(
            "TCP_CHECK {\nconnect_timeout 1", "HTTP_GET {\nconnect_port 8008\nconnect_timeout 30\nurl {\npath /\n}"
        )
        return text.replace("lb_algo rr", f"lb_algo rr\n{settings}").replace("router_id lb", "script_user root\nrouter_id lb")

    return edit


def output(rig: DirectRoutingPair, *words: str) -> str:
    return CliRunner().invoke(relevo, [*words, "--run-dir", str(rig.daemons["lb1"].run_dir)], catch_exceptions=False).output


def assert_reset(sock: socket.socket) -> None:
    sock.settimeout(TIMEOUT_S)
    with sock, pytest.raises(ConnectionError):
        sock.sendall(b"write")
        for _ in range(200):
            sock.recv(100_000)


def test_persistent_client_reaches_only_the_writer_across_restarts_and_failovers(rig: DirectRoutingPair, plane: str) -> None:
    edit = with_settings(rig, "single_writer\npersistence_timeout 600")
    for node in ("lb1", "lb2"):
        rig.start(node, plane, edit=edit)
        await_state(rig, node, [A])
    assert "1/2 servers up, 1 on standby (single writer)" in output(rig, "status", "--all")
    assert f"Only the writer, {A}:80, receives connections" in output(rig, "explain", f"{VIP}:80")
    row = ServiceRow(rig.snapshot("lb1").balancer.services[0])
    assert (row.state, row.servers[1].state, str(row.servers[0].reason(0))) == ("UP", "STANDBY", "writer")

    session, _ = rig.connect(DOWNLOAD)
    (rig.directory / A).rename(rig.directory / B)
    await_state(rig, "lb1", [B])
    assert_reset(session)
    with rig.traffic() as results:
        (rig.directory / A).touch()
        await_state(rig, "lb1", [B], Kind.SEVERAL_WRITERS)
        rig.stop("lb1")
        wait_until(lambda: rig.request() == B, TIMEOUT_S, "lb2 serves")
        rig.start("lb1", plane, edit=edit)
        await_state(rig, "lb1", [B], Kind.SEVERAL_WRITERS)
        rig.stop("lb2")
        wait_until(lambda: len(rig.snapshot("lb1").balancer.directors) == 1, TIMEOUT_S, "the hello of lb2 has expired")
        os.kill(next(worker.pid for worker in rig.snapshot("lb1").workers if worker.role == "balancer"), signal.SIGKILL)
        await_state(rig, "lb1", [B], Kind.SEVERAL_WRITERS)
        assert rig.request() == B
        rig.stop("lb1")
        rig.start("lb1", plane, edit=edit)
        await_state(rig, "lb1", [B], Kind.SEVERAL_WRITERS)
    assert A not in results
    (rig.directory / B).unlink()
    await_state(rig, "lb1", [], Kind.SERVICE_DOWN)
    wait_until(lambda: f"{A}:80 may have outdated data" in output(rig, "status"), TIMEOUT_S, "the status names the cause")
    output(rig, "server", "all", A, "ready")
    await_state(rig, "lb1", [A])
    assert rig.request() == A
    if plane == "ipvs":
        with rig.network.inside("lb1"):
            subprocess.run(["ipvsadm", "-a", "-t", f"{VIP}:80", "-r", B], check=True)
        await_state(rig, "lb1", [A])


def test_backup_server_takes_over_and_a_tracking_instance_stays_master(rig: DirectRoutingPair, plane: str) -> None:
    flag = rig.directory / "failover"
    edit = with_settings(rig, f'failover_up "/usr/bin/touch {flag}"\nfailover_down "/bin/rm {flag}"')
    tracking = f"track_virtual_server {{\n{VIP} {PORT}\n}}\npriority"
    (rig.directory / B).touch()
    rig.start(
        "lb1",
        plane,
        edit=lambda text: edit(text).replace(f"real_server {B}", f"backup_real_server {B}").replace("priority", tracking),
    )
    await_state(rig, "lb1", [A])
    assert {rig.request() for _ in range(4)} == {A}
    assert "it is a backup server, and the primary servers are in use" in output(rig, "status", "--all")
    started = len(rig.log("lb1"))

    (rig.directory / A).unlink()
    await_state(rig, "lb1", [B], Kind.SERVICE_ON_BACKUP_SERVERS)
    wait_until(flag.exists, TIMEOUT_S, "failover_up has run")
    assert rig.request() == B
    assert "The backup servers receive the traffic" in output(rig, "explain", f"{VIP}:80")

    (rig.directory / A).touch()
    await_state(rig, "lb1", [A])
    wait_until(lambda: not flag.exists(), TIMEOUT_S, "failover_down has run")
    assert re.findall("FAILOVER|FAILBACK", output(rig, "events")) == ["FAILOVER", "FAILBACK"]
    assert "FAULT" not in rig.log("lb1")[started:]
