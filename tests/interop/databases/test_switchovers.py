"""Switchovers of real databases, with a returning primary and a node failure, while a client keeps opening connections."""

from __future__ import annotations

from pathlib import Path

import pytest

from relevo.model.problem_kinds import Kind
from relevo.observe.health import health_of
from tests.interop.databases.guide_rig import (
    WritingClient,
    prepare_writes,
    start_example,
    start_servers,
    write_postgres,
    write_redis,
)
from tests.interop.databases.servers import LIMIT_S, Postgres, Redis, Server
from tests.netns.maintenance_rig import DirectRoutingSite, stop_without_notice
from tests.netns.server_roles import await_state
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.full, pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces", "ebpf")]

SWITCHOVERS = 20
WRITES_WITH_TWO_PRIMARIES = 100


def switch_over(primary: Server, replica: Postgres | Redis, *, crashes: bool) -> None:
    if crashes:
        primary.kill()
    elif isinstance(primary, Redis):
        primary.run(f"REPLICAOF {replica.address} {replica.port}")
    else:
        primary.stop()
    replica.promote()


def await_healthy(rig: DirectRoutingSite, primary: Server, client: WritingClient) -> None:
    client.await_writes(10, primary.address)
    for node in rig.nodes:
        await_state(node, [primary.address])
        wait_until(lambda node=node: not health_of(node.snapshot()).problems, LIMIT_S, f"{node.name} is healthy")


@pytest.mark.parametrize(("kind", "plane"), [(Postgres, "ebpf"), (Redis, "proxy")])
def test_two_servers_never_get_new_connections_during_switchovers(tmp_path: Path, kind: type[Server], plane: str) -> None:
    with DirectRoutingSite(tmp_path, 2) as rig:
        primary, other = servers = start_servers(rig, kind)
        if kind is Postgres:
            prepare_writes(*servers)
        for node in rig.nodes:
            start_example(rig, node, plane, kind.keyword)
        write = write_postgres if kind is Postgres else write_redis
        client = rig.enter_context(WritingClient(rig, primary.port, write))
        expected = [primary.address]
        await_healthy(rig, primary, client)

        for number in range(1, SWITCHOVERS + 1):
            crashes = number % 2 == 0
            switch_over(primary, other, crashes=crashes)
            primary, other = other, primary
            expected.append(primary.address)
            client.await_writes(5, primary.address)
            if crashes:
                other.start()  # as a primary
                client.await_writes(WRITES_WITH_TWO_PRIMARIES)
                await_state(rig.nodes[0], [primary.address], Kind.SEVERAL_WRITERS)
            if number == SWITCHOVERS // 2:  # both servers still pass
                stop_without_notice(rig.nodes[0])
                client.await_writes(20)
                rig.nodes[0].host.ip("link set eth0 up")
                start_example(rig, rig.nodes[0], plane, kind.keyword)
                client.await_writes(20)
            other.follow(primary)
            await_healthy(rig, primary, client)

        client.close()
        assert client.successive_servers() == expected
