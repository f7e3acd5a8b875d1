"""The Patroni and Galera examples of the guide "Databases", with real clusters. ``test_switchovers`` runs the other two."""

from __future__ import annotations

import contextlib
import json
import subprocess
from pathlib import Path

import pymysql
import pytest

from relevo.model.problem_kinds import Kind
from tests.conftest import program
from tests.databases.guide_rig import WritingClient, database_servers, start_example, write_postgres
from tests.databases.servers import LIMIT_S, PASSWORD, USER, Galera, Postgres
from tests.netns.maintenance_rig import VIP, DirectRoutingPair
from tests.netns.server_roles import await_state
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.full, pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces", "ebpf")]

ETCD = "10.73.0.50:2379"


class Patroni(Postgres):
    def kill(self) -> None:
        self.stop()  # otherwise its PostgreSQL would keep running

    def _create(self) -> None:
        self.start()

    def _command(self) -> list[str]:
        settings = {
            "scope": "guide",
            "name": self.address,
            "etcd3": {"host": ETCD},
            "watchdog": {"mode": "off"},
            "restapi": dict.fromkeys(("listen", "connect_address"), f"{self.address}:8008"),
            "bootstrap": {"dcs": {"loop_wait": 1}, "initdb": ["no-sync"]},
            "postgresql": {
                **dict.fromkeys(("listen", "connect_address"), f"{self.address}:{self.port}"),
                "data_dir": str(self.data),
                "bin_dir": str(Path(self._program("postgres")).parent),
                "pgpass": f"{self.directory}/pgpass",
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "parameters": {"unix_socket_directories": str(self.directory), "fsync": "off"},
                "pg_hba": ["local all all trust", "host all,replication all all trust"],
                "basebackup": {"checkpoint": "fast"},
            },
        }
        (file := self.directory / "patroni.yml").write_text(json.dumps(settings))
        return [program("patroni"), str(file)]

    def switch_to(self, candidate: Patroni) -> bool:
        """Request a switchover, which Patroni rejects until the candidate has registered; return whether it has happened."""
        self._spawn(program("patronictl"), "-c", "patroni.yml", "switchover", "--candidate", candidate.address, "--force").wait(
            LIMIT_S
        )
        return candidate.run("SELECT pg_is_in_recovery()") == [[False]]


def test_clients_follow_a_patroni_switchover(tmp_path: Path) -> None:
    with contextlib.ExitStack() as stack:
        rig = stack.enter_context(contextlib.closing(DirectRoutingPair(tmp_path, 2)))
        urls = [f"--{option}-client-urls=http://{ETCD}" for option in ("listen", "advertise")]
        with rig.network.inside("client"):
            stack.callback(stack.enter_context(subprocess.Popen([program("etcd"), *urls], cwd=tmp_path)).kill)
        first, second = stack.enter_context(database_servers(rig, Patroni))
        first.run("CREATE TABLE writes (value text)")
        start_example(rig, "lb1", "ebpf", "HTTP_GET")
        client = stack.enter_context(contextlib.closing(WritingClient(rig, first.port, write_postgres)))
        client.await_writes(5, first.address)
        wait_until(lambda: first.switch_to(second), LIMIT_S, "Patroni switches over")
        client.await_writes(20, second.address)
        await_state(rig, "lb1", [second.address])
        assert client.successive_servers() == [first.address, second.address]


def test_one_backup_server_replaces_a_desynced_galera_node(tmp_path: Path) -> None:
    def node_of_client() -> str:
        with rig.network.inside("client"), pymysql.connect(host=VIP, user=USER, password=PASSWORD.encode()) as connection:
            (cursor := connection.cursor()).execute("SELECT @@wsrep_node_name")
            return cursor.fetchone()[0]

    with contextlib.closing(DirectRoutingPair(tmp_path, 3)) as rig, database_servers(rig, Galera) as (first, *backups):
        start_example(rig, "lb1", "ebpf", "MYSQL_CHECK")
        for desync, serving, kinds in ((0, [first], []), (1, backups, [Kind.SERVICE_ON_BACKUP_SERVERS]), (0, [first], [])):
            first.run(f"SET GLOBAL wsrep_desync = {desync}")
            await_state(rig, "lb1", [server.address for server in serving], *kinds)
            assert {node_of_client() for _ in range(6)} == {serving[0].address}
