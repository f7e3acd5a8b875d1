"""The Patroni and Galera examples of the guide "Databases", with real clusters. ``test_switchovers`` runs the other two."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pymysql
import pytest

from relevo.model.problem_kinds import Kind
from tests.conftest import program
from tests.interop.databases.guide_rig import WritingClient, start_example, start_servers, write_postgres
from tests.interop.databases.servers import LIMIT_S, PASSWORD, USER, Galera, Patroni, patroni_settings
from tests.netns.maintenance_rig import VIP, DirectRoutingSite
from tests.netns.server_roles import await_state
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.full, pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces", "ebpf")]

ETCD = "10.73.0.50:2379"


class GuidePatroni(Patroni):
    def settings(self):
        return patroni_settings(self, ETCD)

    def switch_to(self, candidate: Patroni) -> bool:
        """Request a switchover, which Patroni rejects until the candidate has registered; return whether it has happened."""
        self.request_switchover(candidate).wait(LIMIT_S)
        return candidate.run("SELECT pg_is_in_recovery()") == [[False]]


def test_clients_follow_a_patroni_switchover(tmp_path: Path) -> None:
    with DirectRoutingSite(tmp_path, 2) as rig:
        urls = [f"--{option}-client-urls=http://{ETCD}" for option in ("listen", "advertise")]
        rig.client.start([program("etcd"), *urls], cwd=tmp_path)
        first, second = start_servers(rig, GuidePatroni)
        first.run("CREATE TABLE writes (value text)")
        start_example(rig, rig.nodes[0], "ebpf", "HTTP_GET")
        client = rig.enter_context(WritingClient(rig, first.port, write_postgres))
        client.await_writes(5, first.address)
        wait_until(lambda: first.switch_to(second), LIMIT_S, "Patroni switches over")
        client.await_writes(20, second.address)
        await_state(rig.nodes[0], [second.address])
        assert client.successive_servers() == [first.address, second.address]


def test_galera_sessions_survive_a_backup_lock_and_end_when_a_preferred_node_returns(tmp_path: Path) -> None:
    def node_of(session: pymysql.Connection) -> str | None:
        with contextlib.suppress(pymysql.OperationalError), session.cursor() as cursor:
            cursor.execute("SELECT @@wsrep_node_name")
            return cursor.fetchone()[0]
        return None

    def session_on(server: Galera, *kinds: Kind) -> pymysql.Connection:
        await_state(rig.nodes[0], [server.address], *kinds)
        with rig.inside("client"):
            session = pymysql.connect(host=VIP, user=USER, password=PASSWORD.encode())
        assert node_of(session) == server.address
        return session

    on_backups = Kind.SERVICE_ON_BACKUP_SERVERS
    with DirectRoutingSite(tmp_path, 3) as rig:
        first, second, third = start_servers(rig, Galera)
        start_example(rig, rig.nodes[0], "ebpf", "MYSQL_CHECK")
        for server in (first, second):
            server.run("SET GLOBAL read_only = ON")
        on_third = session_on(third, on_backups)
        second.run("SET GLOBAL read_only = OFF")
        session_on(second, on_backups)
        wait_until(lambda: node_of(on_third) is None, LIMIT_S, "the session of the replaced node ends")
        first.run("SET GLOBAL read_only = OFF")

        on_first = session_on(first)
        for _ in range(2):
            with pymysql.connect(user="root", unix_socket=f"{first.directory}/socket") as backup:
                backup.cursor().execute("FLUSH TABLES WITH READ LOCK")
                session_on(second, on_backups)
                assert node_of(on_first) == first.address
            session_on(first)

        first.run("SET GLOBAL wsrep_desync = ON")
        session_on(second, on_backups)
        third.stop()
        second.stop()
        session_on(first, Kind.SERVERS_DOWN)
