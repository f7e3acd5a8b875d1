"""A running daemon with a service that cannot be applied, or that needs a larger data plane."""

from __future__ import annotations

import socket
import subprocess
from pathlib import Path

import pytest

from relevo.observe.health import health_of
from relevo.planes.proxy import engine
from tests.unit import in_process_daemon
from tests.unit.in_process_daemon import FIRST, VIRTUAL, RunningDaemon, connection, real_server, service

pytestmark = pytest.mark.usefixtures("lone_host")
PORT = 8080
PROXY = "global_defs {\ndata_plane proxy\n}\n" + service(PORT, FIRST)


def others(count: int, scheduler: str = "rr", address: str = VIRTUAL, server: str = FIRST) -> str:
    pool = f"real_server {server} {PORT} {{\n}}\n"
    return "".join(f"virtual_server {address} {9000 + n} {{\nprotocol TCP\nlb_algo {scheduler}\n{pool}}}\n" for n in range(count))


def reply_from(port: int) -> str:
    with connection(VIRTUAL, port) as (_, server):
        return server


def wait_until_healthy(daemon: RunningDaemon) -> None:
    daemon.wait_for(lambda snapshot: snapshot.balancer.services[0].servers[0].in_plane and not health_of(snapshot).problems)


def test_port_in_use_fails_the_reload_and_is_a_problem_until_it_is_free(tmp_path: Path) -> None:
    with real_server(FIRST, PORT), RunningDaemon(tmp_path, PROXY) as daemon:
        wait_until_healthy(daemon)
        with socket.create_server((VIRTUAL, 9001)):
            daemon.file.write_text(PROXY + others(3))
            reloaded = daemon.relevo("reload")
            error = f"cannot listen on {VIRTUAL}:9001: Address already in use"
            assert (reloaded.status, reloaded.err.splitlines()[-1]) == (7, f"relevo: cannot apply TCP {VIRTUAL}:9001: {error}")
            again = daemon.relevo("reload")
            assert (again.status, f"existing problem: cannot apply TCP {VIRTUAL}:9001" in again.err) == (0, True)
            assert f"CRITICAL TCP {VIRTUAL}:9001 is down: {error}" in daemon.relevo("status").out
            assert [reply_from(port) for port in (PORT, 9000, 9002)] == [FIRST] * 3
        wait_until_healthy(daemon)
        assert (reply_from(9001), daemon.relevo("reload").status) == (FIRST, 0)


@pytest.mark.full
def test_listeners_leave_descriptors_for_the_clients_of_other_services(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(engine, "connection_limit", lambda: 16)  # 32 descriptors; the daemon is a fork of this process
    with real_server(FIRST, PORT), RunningDaemon(tmp_path, PROXY) as daemon:
        wait_until_healthy(daemon)
        daemon.file.write_text(others(40) + PROXY)
        error = "and 10 more: the limit of open files allows the proxy data plane 28 listening sockets\n"
        for command in ("plan", "reload"):
            result = daemon.relevo(command)
            assert (result.status, result.err.endswith(error)) == (7, True), result.err
        assert reply_from(PORT) == FIRST
        daemon.file.write_text(PROXY + others(20))
        assert [daemon.relevo(command).status for command in ("plan", "reload")] == [0, 0]
        wait_until_healthy(daemon)


@pytest.mark.full
@pytest.mark.usefixtures("ebpf")
def test_reload_resizes_the_ebpf_maps_of_a_sandboxed_balancer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(in_process_daemon, "TIMEOUT_S", 30.0)
    subprocess.run(["ip", "address", "add", "10.0.0.2/24", "dev", "lo"], check=True)  # a source address for FULLNAT
    settings = "global_defs {\ndata_plane ebpf\n}\n"
    with RunningDaemon(tmp_path, settings + others(1, "mh", "192.0.2.1", "10.0.0.1")) as daemon:
        wait_until_healthy(daemon)
        daemon.file.write_text(settings + others(20, "mh\nlb_kind FULLNAT\nsrc_conn_cur 9", "192.0.2.1", "10.0.0.1"))
        assert [daemon.relevo(command).status for command in ("plan", "reload")] == [0, 0]
        snapshot = daemon.wait_for(lambda _: "ebpf: resized the maps" in daemon.log())
        assert [(each.servers[0].in_plane, each.listen_error) for each in snapshot.balancer.services] == [(True, "")] * 20
        assert {worker.restarts for worker in snapshot.workers} == {0}
        assert daemon.relevo("stop").status == 0
