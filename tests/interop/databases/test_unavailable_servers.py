"""Full, paused and unsynchronised servers, in each way in which a check can connect to them.

Such a server must be ``unavailable``, because any other failure ends its sessions. A hung server must time out.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import signal
import socket
import subprocess
from collections.abc import Iterable, Iterator

import pymysql
import pytest

from relevo.fsm.check import Result
from relevo.model import Endpoint
from relevo.model.server_states import Failure
from tests.conftest import program, shell
from tests.interop.databases.servers import LIMIT_S, NOBODY, PASSWORD, USER, Galera, MariaDb, PgBouncer, Postgres, Redis, Server
from tests.support.waiting import wait_until
from tests.unit.probes.from_text import results

pytestmark = [pytest.mark.full, pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("lone_host")]

Lines = tuple[str, ...]
WITH_PASSWORD: Lines = (f"user {USER}", f"password {PASSWORD}")
WITHOUT_PASSWORD: Lines = ("user trusted",)
SHORT_TIMEOUT = "connect_timeout 2"


class Checks:
    """Every combination of the logins with and without TLS, and with and without a role."""

    def __init__(self, server: Server, *logins: Lines, roles: Iterable[str] = ("", "primary")) -> None:
        self._server = server
        tls = ("tls", f"connect_port {server.port + 1}") if isinstance(server, Redis) else ("tls",)
        role_lines = [(f"role {role}",) if role else () for role in roles]
        self._ways = [sum(parts, ()) for parts in itertools.product(logins, ((), tls), role_lines)]

    def results(self, *lines: str) -> Iterator[tuple[Lines, Result]]:
        target = Endpoint(self._server.address, self._server.port)
        for way in self._ways:
            yield way, results(self._server.keyword, target, *way, *lines)[0]

    def expect(self, failure: Failure | None, *lines: str) -> None:
        assert {way: str(result.reason) for way, result in self.results(*lines) if result.failure is not failure} == {}

    def expect_timeout_while_hung(self) -> None:
        self._server.send_signal(signal.SIGSTOP)
        try:
            self.expect(Failure.TIMEOUT, "connect_timeout 0.4")
        finally:
            self._server.send_signal(signal.SIGCONT)


# -- PostgreSQL and PgBouncer ------------------------------------------------------------------------------------------


def postgres_checks(server: Postgres) -> Checks:
    server.run("CREATE USER trusted")
    rules = server.data / "pg_hba.conf"
    rules.write_text(f"host all trusted all trust\n{rules.read_text()}")
    server.stop()
    server.start()
    return Checks(server, WITH_PASSWORD, WITHOUT_PASSWORD)


def test_postgresql_that_is_full_or_stopping() -> None:
    with Postgres(tls=True, options=["--max_connections=5", "--superuser_reserved_connections=2"]) as server:
        checks = postgres_checks(server)
        checks.expect(None)
        with contextlib.ExitStack() as sessions:
            administrator = sessions.enter_context(server.connect())
            for limit, failure in ((0, Failure.UNAVAILABLE), (-1, None)):
                administrator.run(f"ALTER DATABASE postgres CONNECTION LIMIT {limit}")
                checks.expect(failure)
            for _ in range(2):  # first only the reserved connections are left, and then none
                for _ in range(2):
                    sessions.enter_context(server.connect())
                checks.expect(Failure.UNAVAILABLE)
            server.send_signal(signal.SIGTERM)  # the server waits for its sessions
            checks.expect(Failure.UNAVAILABLE)


def test_postgresql_that_is_hung_or_cannot_fork() -> None:
    with Postgres(tls=True) as server:
        checks = postgres_checks(server)
        checks.expect_timeout_while_hung()
        subprocess.run([program("prlimit"), f"--pid={server.pid}", "--nproc=1"], user=NOBODY, group=NOBODY, check=True)
        checks.expect(Failure.UNAVAILABLE)


def test_postgresql_replica_that_accepts_no_connections() -> None:
    with Postgres() as primary, Postgres(port=5433, primary=primary, tls=True) as replica:
        checks = Checks(replica, WITH_PASSWORD, roles=("", "replica"))
        checks.expect(None)
        replica.stop()
        process = replica.spawn(*replica._command(), "--hot_standby=off")
        try:
            wait_until(lambda: replica.log.read_text().count("started streaming") == 2, LIMIT_S, "the replica starts")
            checks.expect(Failure.UNAVAILABLE)
        finally:
            process.send_signal(signal.SIGQUIT)
            process.wait(LIMIT_S)


@pytest.mark.parametrize(
    ("settings", "login"),
    [
        ("auth_type = scram-sha-256", WITH_PASSWORD),
        ("auth_type = trust", WITH_PASSWORD[:1]),
        (f"auth_type = scram-sha-256\nauth_user = {USER}", ("user other", "password other")),
    ],
    ids=["auth_file", "trust", "auth_query"],
)
def test_pgbouncer_that_is_paused_disabled_or_full(settings: str, login: Lines) -> None:
    class Pooler(PgBouncer):
        authentication = settings

    with Postgres() as server, Pooler(primary=server, tls=True) as pooler:
        server.run(f"ALTER USER {USER} SUPERUSER; CREATE USER other PASSWORD 'other'")  # auth_query reads the passwords
        checks = Checks(pooler, login)
        for command, undo in (
            ("PAUSE", "RESUME"),  # before the pooler has ever connected to its server
            ("PAUSE", "RESUME"),
            ("KILL postgres", "RESUME postgres"),
            ("DISABLE postgres", "ENABLE postgres"),
            ("SET max_client_conn = 0", "SET max_client_conn = 99"),
        ):
            pooler.run(command)
            checks.expect(Failure.UNAVAILABLE, SHORT_TIMEOUT)
            pooler.run(undo)
            checks.expect(None)
        checks.expect_timeout_while_hung()
        server.stop()
        checks.expect(Failure.UNAVAILABLE, SHORT_TIMEOUT)


def test_pgbouncer_whose_server_is_full() -> None:
    options = ["--max_connections=2", "--superuser_reserved_connections=1"]
    with Postgres(options=options) as server, PgBouncer(primary=server, tls=True) as pooler, server.connect():
        Checks(pooler, WITH_PASSWORD).expect(Failure.UNAVAILABLE, SHORT_TIMEOUT)


# -- MariaDB and Galera ------------------------------------------------------------------------------------------------


def test_mariadb_that_is_full_or_hung() -> None:
    with MariaDb(tls=True, options=["--max-connections=10"]) as server:
        server.run("CREATE USER trusted")
        checks = Checks(server, WITH_PASSWORD, WITHOUT_PASSWORD)
        for limit, failure in ((-1, Failure.UNAVAILABLE), (0, None)):
            server.run(f"ALTER USER {USER}, trusted WITH MAX_USER_CONNECTIONS {limit}")
            checks.expect(failure)
        wait_until(lambda: server.status("Threads_connected") == "1", LIMIT_S, "the checks have logged out")
        with contextlib.ExitStack() as sessions:
            for _ in range(10):
                sessions.enter_context(pymysql.connect(user="root", unix_socket=f"{server.directory}/socket", ssl_disabled=True))
            checks.expect(Failure.UNAVAILABLE)
            for _ in range(5):  # these take the connection that is reserved for an administrator
                sessions.enter_context(socket.create_connection((server.address, server.port)))
            checks.expect(Failure.UNAVAILABLE)
        checks.expect_timeout_while_hung()


def test_galera_node_that_is_desynced_or_has_no_role() -> None:
    def states() -> set[tuple[Failure | None, bool, bool, bool]]:
        return {(each.failure, each.is_desynced, each.may_be_last_node, each.lacks_role) for _, each in checks.results()}

    for number in (1, 2, 3):
        shell(f"ip address add 10.9.0.{number}/32 dev eth0")
    with Galera("10.9.0.1", tls=True) as first, contextlib.ExitStack() as stack:
        first.run("CREATE USER trusted")
        checks = Checks(first, WITH_PASSWORD, WITHOUT_PASSWORD, roles=("synced", "primary"))
        checks.expect(None)
        options = ("-g", "my_wsrep_cluster", "-a", "gcomm://10.9.0.1", "-o", "gmcast.listen_addr=tcp://10.9.0.3:4567")
        arbitrator = stack.enter_context(first.spawn(program("garbd"), *options))
        stack.callback(os.kill, arbitrator.pid, signal.SIGKILL)
        wait_until(lambda: first.status("wsrep_cluster_size") == "2", LIMIT_S, "the arbitrator joins")
        first.run("SET GLOBAL wsrep_desync = ON")
        assert states() == {(Failure.UNAVAILABLE, True, True, False)}
        first.run("SET GLOBAL wsrep_desync = OFF")
        with Galera("10.9.0.2", primary=first):
            first.run("SET GLOBAL wsrep_desync = ON")
            assert states() == {(Failure.UNAVAILABLE, True, False, False)}
            first.run("SET GLOBAL wsrep_desync = OFF")
            first.run("SET GLOBAL wsrep_provider_options = 'gmcast.isolate=1'")
            wait_until(lambda: first.status("wsrep_cluster_status") != "Primary", LIMIT_S, "the node loses its quorum")
            assert states() == {(Failure.WRONG_ROLE, False, False, True)}


# -- Redis -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("has_password", [False, True])
def test_redis_that_is_full_paused_busy_or_unsynchronised(has_password: bool) -> None:
    def run(command: str) -> None:
        session.sendall(f"{command}\r\n".encode())
        assert session.recv(99) == b"+OK\r\n", command

    logins = (WITH_PASSWORD, WITH_PASSWORD[1:] if has_password else ())
    with Redis(tls=True) as server, socket.create_connection((server.address, server.port)) as session:
        run(f"AUTH {PASSWORD}")
        if not has_password:
            run("ACL SETUSER default nopass")
        checks = Checks(server, *logins)
        for limit, failure in ((1, Failure.UNAVAILABLE), (100, None)):
            run(f"CONFIG SET maxclients {limit}")
            checks.expect(failure)
        checks.expect_timeout_while_hung()
        run("REPLICAOF 127.0.0.1 9")
        Checks(server, *logins, roles=("replica",)).expect(Failure.UNAVAILABLE)
        run("CONFIG SET replica-serve-stale-data no")
        checks.expect(Failure.UNAVAILABLE)
        run("REPLICAOF NO ONE")
        run("CONFIG SET lua-time-limit 1")
        session.sendall(b'EVAL "while true do end" 0\r\n')
        checks.expect(Failure.UNAVAILABLE)
        server.run("SCRIPT KILL")
        assert session.recv(999).startswith(b"-ERR")
        run("CLIENT PAUSE 999999 ALL")
        checks.expect(Failure.UNAVAILABLE, SHORT_TIMEOUT)
