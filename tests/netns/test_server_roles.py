"""``single_writer`` and backup servers on each data plane. A file for each server says whether its check passes."""

from __future__ import annotations

import os
import re
import signal
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from relevo.cli.commands import relevo
from relevo.model.problem_kinds import Kind
from relevo.web.rows import ServiceRow
from tests.netns.maintenance_rig import DOWNLOAD, PORT, VIP, DirectRoutingSite
from tests.netns.server_roles import await_state, serve_role
from tests.support.daemon import LIMIT_S
from tests.support.site import Node
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.full, pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

A, B = "10.73.0.11", "10.73.0.12"


@pytest.fixture
def rig(tmp_path: Path) -> Iterator[DirectRoutingSite]:
    with DirectRoutingSite(tmp_path, 2) as built:
        (tmp_path / A).touch()
        for address in (A, B):
            serve_role(built, address, (tmp_path / address).exists)
        yield built


def with_settings(settings: str) -> Callable[[str], str]:
    def edit(text: str) -> str:
        text = text.replace(
            "TCP_CHECK {\nconnect_timeout 1", "HTTP_GET {\nconnect_port 8008\nconnect_timeout 30\nurl {\npath /\n}"
        )
        return text.replace("lb_algo rr", f"lb_algo rr\n{settings}").replace("router_id lb", "script_user root\nrouter_id lb")

    return edit


def output(node: Node, *words: str) -> str:
    return CliRunner().invoke(relevo, [*words, "--run-dir", str(node.run_dir)], catch_exceptions=False).output


def assert_reset(sock: socket.socket) -> None:
    sock.settimeout(LIMIT_S)
    with sock, pytest.raises(ConnectionError):
        sock.sendall(b"write")
        for _ in range(200):
            sock.recv(100_000)


def test_persistent_client_reaches_only_the_writer_across_restarts_and_failovers(rig: DirectRoutingSite, plane: str) -> None:
    lb1, lb2 = rig.nodes
    edit = with_settings("single_writer\npersistence_timeout 600")
    for node in (lb1, lb2):
        rig.start(node, plane, edit=edit)
        await_state(node, [A])
    assert "1/2 servers up, 1 on standby (single writer)" in output(lb1, "status", "--all")
    assert f"Only the writer, {A}:80, receives connections" in output(lb1, "explain", f"{VIP}:80")
    row = ServiceRow(lb1.snapshot().balancer.services[0])
    assert (row.state, row.servers[1].state, str(row.servers[0].reason(0))) == ("UP", "STANDBY", "writer")

    session, _ = rig.open_request(DOWNLOAD)
    (rig.directory / A).rename(rig.directory / B)
    await_state(lb1, [B])
    assert_reset(session)
    with rig.traffic() as results:
        (rig.directory / A).touch()
        await_state(lb1, [B], Kind.SEVERAL_WRITERS)
        lb1.stop()
        wait_until(lambda: rig.request() == B, LIMIT_S, "lb2 serves")
        rig.start(lb1, plane, edit=edit)
        await_state(lb1, [B], Kind.SEVERAL_WRITERS)
        lb2.stop()
        wait_until(lambda: len(lb1.snapshot().balancer.directors) == 1, LIMIT_S, "the hello of lb2 has expired")
        os.kill(lb1.worker_pid("balancer"), signal.SIGKILL)
        await_state(lb1, [B], Kind.SEVERAL_WRITERS)
        assert rig.request() == B
        lb1.stop()
        rig.start(lb1, plane, edit=edit)
        await_state(lb1, [B], Kind.SEVERAL_WRITERS)
    assert A not in results
    (rig.directory / B).unlink()
    await_state(lb1, [], Kind.SERVICE_DOWN)
    wait_until(lambda: f"{A}:80 may have outdated data" in output(lb1, "status"), LIMIT_S, "the status names the cause")
    output(lb1, "server", "all", A, "ready")
    await_state(lb1, [A])
    assert rig.request() == A
    if plane == "ipvs":
        lb1.host.run("ipvsadm", "-a", "-t", f"{VIP}:80", "-r", B)
        await_state(lb1, [A])


def test_backup_server_takes_over_and_a_tracking_instance_stays_master(rig: DirectRoutingSite, plane: str) -> None:
    lb1, _ = rig.nodes
    flag = rig.directory / "failover"
    edit = with_settings(f'failover_up "/usr/bin/touch {flag}"\nfailover_down "/bin/rm {flag}"')
    tracking = f"track_virtual_server {{\n{VIP} {PORT}\n}}\npriority"
    (rig.directory / B).touch()
    rig.start(
        lb1, plane, lambda text: edit(text).replace(f"real_server {B}", f"backup_real_server {B}").replace("priority", tracking)
    )
    await_state(lb1, [A])
    assert {rig.request() for _ in range(4)} == {A}
    assert "it is a backup server" in output(lb1, "status", "--all")
    started = len(lb1.log())

    (rig.directory / A).unlink()
    await_state(lb1, [B], Kind.SERVICE_ON_BACKUP_SERVERS)
    wait_until(flag.exists, LIMIT_S, "failover_up has run")
    assert rig.request() == B
    assert "The backup servers receive the traffic" in output(lb1, "explain", f"{VIP}:80")

    (rig.directory / A).touch()
    await_state(lb1, [A])
    wait_until(lambda: not flag.exists(), LIMIT_S, "failover_down has run")
    assert re.findall("FAILOVER|FAILBACK", output(lb1, "events")) == ["FAILOVER", "FAILBACK"]
    assert "FAULT" not in lb1.log()[started:]
