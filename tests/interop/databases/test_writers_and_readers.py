"""The example "Writers and readers" of the guide "Databases", with PostgreSQL on three hosts. Its file is never reloaded."""

from __future__ import annotations

import socket
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
from pg8000.native import Connection

from relevo.model.problem_kinds import Kind
from relevo.observe.health import health_of
from tests.interop.databases.guide_rig import WritingClient, prepare_writes, start_example, start_servers, write_postgres
from tests.interop.databases.servers import LIMIT_S, Postgres
from tests.netns.maintenance_rig import VIP, DirectRoutingSite
from tests.support.site import Node
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.full, pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces", "ebpf")]

WRITE_PORT, READ_PORT = 5432, 5433
SWITCHOVERS = 10
READS = 12


def read_postgres(sock: socket.socket, _value: str) -> Iterator[str]:
    with Connection("postgres", sock=sock, ssl_context=False) as connection:
        yield connection.run("SELECT host(inet_server_addr()), count(*) FROM writes")[0][0]


class WritersAndReadersSite(DirectRoutingSite):
    """Both nodes with the example, and one client of each service."""

    def start_nodes_and_clients(self) -> None:
        for node in self.nodes:
            start_example(self, node, "ebpf", f" {READ_PORT} ")
        self.writer = self.enter_context(WritingClient(self, WRITE_PORT, write_postgres))
        self._reader = self.enter_context(WritingClient(self, READ_PORT, read_postgres))

    def expect(self, primary: Postgres, readable: Sequence[Postgres], *problems: tuple[int, Kind]) -> None:
        """Wait until both nodes use these servers and have only these problems, and the clients reach these servers."""
        addresses = sorted(server.address for server in readable)
        expected = [[primary.address], addresses], {(f"TCP {VIP}:{port}", kind) for port, kind in problems}

        def await_state(node: Node) -> None:
            wait_until(lambda: self._state(node) == expected, LIMIT_S, lambda: f"{node.name}: {self._state(node)} is {expected}")

        for node in self.nodes:
            await_state(node)
        self.writer.await_writes(5, primary.address)
        self._reader.await_writes(READS + 1)  # the first may have connected earlier
        reached = {read.server for read in self._reader.acknowledged[-READS:]}
        assert reached <= set(addresses)

    def expect_readers_without_a_primary(self, replicas: Sequence[Postgres]) -> None:
        def last_nodes() -> list[str]:
            _, readers = self.nodes[0].snapshot().balancer.services
            return [server.address for server in readers.servers if server.last_node and server.gets_connections]

        wait_until(lambda: last_nodes() == sorted(each.address for each in replicas), LIMIT_S, "the replicas stay in service")
        self._reader.await_writes(READS)

    def _state(self, node: Node) -> tuple[list[list[str]], set[tuple[str, Kind]]]:
        snapshot = node.snapshot()
        used = [[server.address for server in each.servers if server.gets_connections] for each in snapshot.balancer.services]
        return used, {(problem.subject, problem.kind) for problem in health_of(snapshot, every_subject=True).problems}


def test_one_file_serves_writers_and_readers_through_switchovers_and_the_loss_of_all_replicas(tmp_path: Path) -> None:
    with WritersAndReadersSite(tmp_path, 3) as site:
        primary, *replicas = start_servers(site, Postgres)
        prepare_writes(primary, *replicas)
        site.start_nodes_and_clients()
        site.expect(primary, replicas)
        writers = [primary.address]
        degraded = (WRITE_PORT, Kind.SERVERS_DOWN)

        for number in range(SWITCHOVERS):
            former, (primary, other) = primary, replicas
            if number % 2:
                former.kill()
            else:
                former.stop()
            site.expect_readers_without_a_primary(replicas)
            primary.promote()
            writers.append(primary.address)
            # The other replica still follows the former primary, so its data is outdated.
            site.expect(primary, [primary], degraded, (READ_PORT, Kind.SERVICE_ON_BACKUP_SERVERS))
            replicas = [other, former]
            for replica in replicas:
                replica.follow(primary)
            site.expect(primary, replicas)

            if number >= SWITCHOVERS - 3:  # each host is the primary once
                hosts = [site.hosts[replica.address] for replica in replicas]
                for host in hosts:
                    host.ip("link set eth0 down")
                site.expect(primary, [primary], degraded, (READ_PORT, Kind.SERVICE_ON_BACKUP_SERVERS))
                for host in hosts:
                    host.ip("link set eth0 up")
                site.expect(primary, replicas)

        assert site.writer.successive_servers() == writers
