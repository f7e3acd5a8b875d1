"""Switchovers of real databases under writing clients. HAProxy serves the next port of the VIP; ``-s`` prints both results."""

from __future__ import annotations

import contextlib
import subprocess
import time
from collections.abc import Iterator
from functools import partial
from itertools import pairwise
from pathlib import Path
from statistics import median

import pytest
from pg8000.native import Error

from relevo.model.problem_kinds import Kind
from relevo.observe.health import health_of
from tests.conftest import program
from tests.databases.guide_rig import WritingClient, database_servers, start_example, write_postgres, write_redis
from tests.databases.servers import LIMIT_S, PASSWORD, Postgres, Redis, Server
from tests.netns.maintenance_rig import DIRECTORS, DirectRoutingPair
from tests.netns.server_roles import await_state, role_endpoint
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.full, pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces", "ebpf")]

SWITCHOVERS = 20
WRITES_WITH_TWO_PRIMARIES = 100
HAPROXY_CHECKS = {  # with the interval, the retries and the rise of the guide's examples
    Postgres: "option httpchk GET /\ndefault-server port 8008 rise 1",
    Redis: rf"""
        option tcp-check
        tcp-check send AUTH\ {PASSWORD}\r\n
        tcp-check expect string +OK
        tcp-check send info\ replication\r\n
        tcp-check expect string role:master
        default-server rise 3""",
}


@contextlib.contextmanager
def haproxy(rig: DirectRoutingPair, node: str, servers: list[Server]) -> Iterator[None]:
    lines = ["listen db", f"bind :{servers[0].port + 1}", "timeout connect 2s", "timeout client 1m", "timeout server 1m"]
    lines += [HAPROXY_CHECKS[type(servers[0])], "default-server check inter 1s fall 2 on-marked-down shutdown-sessions"]
    lines += [f"server {server.address} {server.address}:{server.port}" for server in servers]
    (file := rig.directory / f"{node}.haproxy").write_text("\n".join(lines) + "\n")
    with rig.network.inside(node):
        process = subprocess.Popen([program("haproxy"), "-q", "-f", file])
    with process:
        try:
            yield
        finally:
            process.kill()


def is_primary(server: Postgres) -> bool:
    """HAProxy's own PostgreSQL check cannot see the role, so its recipes run this query behind an HTTP endpoint."""
    with contextlib.suppress(Error, OSError):
        return server.run("SELECT pg_is_in_recovery()") == [[False]]
    return False


def switch_over(primary: Server, replica: Postgres | Redis, *, crashes: bool) -> None:
    if crashes:
        primary.kill()
    elif isinstance(primary, Redis):
        primary.run(f"REPLICAOF {replica.address} {replica.port}")
    else:
        primary.stop()
    replica.promote()


def await_healthy(rig: DirectRoutingPair, primary: Server, clients: list[WritingClient]) -> None:
    for client in clients:
        client.await_writes(5, primary.address)
    for node in DIRECTORS:
        await_state(rig, node, [primary.address])
        wait_until(lambda node=node: not health_of(rig.snapshot(node)).problems, LIMIT_S, f"{node} is healthy")
    for client in clients:  # HAProxy must have removed the former primary too
        wait_until(lambda client=client: set(client.reached[-10:]) == {primary.address}, LIMIT_S, "only the primary is used")


def summary(client: WritingClient, stored: set[str], periods: list[tuple[float, float]]) -> str:
    writes = client.acknowledged
    gaps = [max(b.at - a.at for a, b in pairwise(writes) if start < b.at <= end) for start, end in periods]
    lost, changes = sum(write.value not in stored for write in writes), len(client.successive_servers()) - 1
    outage = f"median {median(gaps):.1f} s, maximum {max(gaps):.1f} s"
    return f"{lost} of {len(writes)} writes lost; {changes} server changes; without service: {outage}"


@pytest.mark.parametrize(("kind", "plane"), [(Postgres, "ebpf"), (Redis, "proxy")])
def test_two_servers_never_get_new_connections_during_switchovers(tmp_path: Path, kind: type[Server], plane: str) -> None:
    with contextlib.ExitStack() as stack:
        rig = stack.enter_context(contextlib.closing(DirectRoutingPair(tmp_path, 2)))
        primary, other = servers = stack.enter_context(database_servers(rig, kind))
        if kind is Postgres:
            primary.run("CREATE TABLE writes (value text)")
            for server in servers:
                rules = server.data / "pg_hba.conf"
                rules.write_text(f"host all postgres all trust\n{rules.read_text()}")  # SCRAM would slow the clients down
                server.run("SELECT pg_reload_conf()")
                stack.enter_context(role_endpoint(rig, server.address, partial(is_primary, server)))
        for node in DIRECTORS:
            stack.enter_context(haproxy(rig, node, servers))
            start_example(rig, node, plane, kind.keyword)
        write = write_postgres if kind is Postgres else write_redis
        clients = [stack.enter_context(contextlib.closing(WritingClient(rig, primary.port + n, write))) for n in (0, 1)]
        expected, periods = [primary.address], []
        await_healthy(rig, primary, clients)

        for number in range(1, SWITCHOVERS + 1):
            crashes, started = number % 2 == 0, time.monotonic()
            switch_over(primary, other, crashes=crashes)
            primary, other = other, primary
            expected.append(primary.address)
            for client in clients:
                client.await_writes(5, primary.address)
            periods.append((started, time.monotonic()))
            if crashes:
                other.start()  # as a primary
                clients[0].await_writes(WRITES_WITH_TWO_PRIMARIES)
                await_state(rig, "lb1", [primary.address], Kind.SEVERAL_WRITERS)
            if number == SWITCHOVERS // 2:  # both servers still pass
                rig.kill("lb1")
                clients[0].await_writes(20)
                with rig.network.inside("lb1"):
                    subprocess.run([program("ip"), "link", "set", "eth0", "up"], check=True)
                start_example(rig, "lb1", plane, kind.keyword)
                clients[0].await_writes(20)
            other.follow(primary)
            await_healthy(rig, primary, clients)

        for client in clients:
            client.close()
        rows = primary.run("SELECT value FROM writes" if kind is Postgres else "SMEMBERS writes")
        stored = {value for (value,) in rows} if kind is Postgres else set(rows.split())
        for name, client in zip(("Relevo", "HAProxy"), clients, strict=True):
            print(f"\n{kind.__name__}, {name}: {summary(client, stored, periods)}")  # noqa: T201 - the measurement
        assert clients[0].successive_servers() == expected
        assert len(clients[1].successive_servers()) > len(expected), "the scenario must expose a balancer that uses both"
