"""PGSQL_CHECK, MYSQL_CHECK and REDIS_CHECK against real servers."""

from __future__ import annotations

import signal

import pytest

from relevo.model import Endpoint
from relevo.model.server_states import Failure
from tests.conftest import shell
from tests.interop.databases.servers import PASSWORD, USER, MariaDb, PgBouncer, Postgres, Redis, Server, resolving
from tests.support.waiting import wait_until
from tests.unit.probes.certificates import self_signed
from tests.unit.probes.from_text import outcome, results

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("lone_host")]

LOGIN = (f"user {USER}", f"password {PASSWORD}")
NOT_REPLICATING = "unavailable: the replica does not replicate"


def check(server: Server, *lines: str, ca: str = "") -> str:
    outside = ca and f"SSL {{\nca {ca}\n}}\n"
    return outcome(server.keyword, Endpoint(server.address, server.port), *LOGIN, *lines, outside=outside)


def wait_for_result(replica: Server, expected: str) -> None:
    wait_until(lambda: check(replica, "role replica") == expected, 30, f"the check reports '{expected}'")


def assert_login_and_tls(server: Server, other_ca: str, *tls: str) -> None:
    assert check(server) == "ok"
    assert check(server, "password incorrect").startswith(Failure.LOGIN_FAILED)
    assert outcome(server.keyword, Endpoint(server.address, server.port), f"user {USER}").startswith("login failed: ")
    assert check(server, "role primary") == "primary"
    assert check(server, "role replica") == f"{Failure.WRONG_ROLE}: primary, expected replica"
    (result,) = results(server.keyword, Endpoint(server.address, server.port), *LOGIN, *tls)
    assert (result.passed, result.certificate.name) == (True, "localhost")
    assert check(server, *tls, "sni_name localhost", ca=server.certificate) == "ok"
    assert check(server, *tls, "sni_name other", ca=server.certificate).startswith("tls: certificate: Hostname mismatch")
    assert check(server, *tls, ca=other_ca).startswith("tls: certificate: ")
    assert "credentials are not sent" in check(server, *tls, ca="/missing")


def assert_queries(server: Server) -> None:
    assert check(server, """query "SELECT 'a:b%' != '' AS \\"x\\", now()" """) == "ok"
    for value in ("1 = 2", "NULL", "0", "'0'", "'OFF'", "'false'"):
        assert check(server, f'query "SELECT {value}"') == "query failed: the first value is false, 0, empty or NULL"
    assert check(server, 'query "SELECT 1 LIMIT 0"') == "query failed: no row was returned"
    assert check(server, 'query "SELEKT 1"').startswith(Failure.QUERY_FAILED)
    assert check(server, "tls", """query "SELECT repeat('x', 300000)" """) == "too large: more than 262144 bytes"
    assert check(server, "database missing").startswith("login failed: ")


def test_postgresql_login_role_query_and_tls(tmp_path) -> None:
    with Postgres(tls=True) as primary, Postgres(port=5433, primary=primary) as replica:
        assert_login_and_tls(primary, self_signed(tmp_path)[0], "tls")
        assert_queries(primary)
        assert check(replica, "tls") == "tls: the server does not offer TLS"
        assert check(replica, "role primary") == "wrong role: replica, expected primary"
        wait_for_result(replica, "replica")
        replica.run("SELECT pg_wal_replay_pause()")
        assert check(replica, "role replica") == NOT_REPLICATING
        replica.run("SELECT pg_wal_replay_resume()")
        assert check(replica, "role replica") == "replica"
        primary.stop()
        wait_for_result(replica, NOT_REPLICATING)
        primary.start()
        replica.promote()
        assert check(replica, "role primary") == "primary"
        assert check(replica, 'query "SHOW transaction_read_only"').startswith(Failure.QUERY_FAILED)
        replica.run(f"ALTER ROLE {USER} SET default_transaction_read_only = on")
        assert check(replica, "role primary", 'query "SHOW transaction_read_only"') == "primary"
        replica.run(f"ALTER ROLE {USER} RESET ALL; ALTER DATABASE postgres SET default_transaction_read_only = on")
        assert check(replica, "role primary") == "wrong role: read-only primary, expected primary"
        assert "timeout" in check(primary, "connect_timeout 2", 'query "SELECT pg_sleep(999)"')
        wait_until(lambda: not primary.run(f"SELECT 1 FROM pg_stat_activity WHERE usename = '{USER}'"), 30, "the query ends")


def test_pgbouncer_is_unavailable_while_paused_disabled_full_or_without_its_server() -> None:
    with Postgres() as server, PgBouncer(primary=server) as pooler:
        assert (check(pooler), check(pooler, "role primary", 'query "SELECT 1"')) == ("ok", "primary")
        assert check(pooler, "database pgbouncer", 'query "SHOW VERSION"') == "ok"
        for line in ("password incorrect", "database missing", "user missing"):
            assert check(pooler, line).startswith(Failure.LOGIN_FAILED)
        for command, undo in (
            ("PAUSE", "RESUME"),
            ("DISABLE postgres", "ENABLE postgres"),
            ("SET max_client_conn = 0", "SET max_client_conn = 9"),
        ):
            pooler.run(command)
            assert check(pooler, "role primary", "connect_timeout 3").startswith(Failure.UNAVAILABLE), command
            pooler.run(undo)
            assert check(pooler) == "ok"
        pooler.run("SET query_wait_timeout = 1")
        server.stop()
        for _ in range(2):  # the first query waits, and later ones are rejected at once
            assert check(pooler).startswith(Failure.UNAVAILABLE)


def test_mariadb_login_role_query_and_tls(tmp_path) -> None:
    with MariaDb(tls=True) as server:
        assert_login_and_tls(server, self_signed(tmp_path)[0], "tls")
        assert_queries(server)
        assert check(server, "role synced") == "wrong role: not a Galera node, expected synced"
        is_read_only = """query "SHOW VARIABLES LIKE 'read_only'" """
        assert check(server, is_read_only).startswith(Failure.QUERY_FAILED)
        server.run("INSTALL SONAME 'auth_ed25519'")
        server.run("CREATE USER edwards IDENTIFIED VIA ed25519 USING PASSWORD('other')")
        assert check(server, "user edwards").startswith(Failure.LOGIN_FAILED)
        server.run("SET GLOBAL read_only = ON")
        assert check(server, is_read_only) == "ok"
        assert check(server, "role replica") == NOT_REPLICATING
        assert check(server, "connect_timeout 0.5", 'query "SELECT NOT sleep(999)"') != "ok"
        wait_until(lambda: server.status("Threads_connected") == "1", 30, "the query ends")


def test_mariadb_replica_needs_both_replication_threads() -> None:
    with (
        MariaDb(options=["--log-bin", "--server-id=2"]) as primary,
        MariaDb(port=3307, options=["--read-only", "--server-id=3"]) as replica,
    ):
        primary.run(f"GRANT REPLICATION SLAVE ON *.* TO {USER}")
        primary.run("RESET MASTER")
        source = f"MASTER_HOST='127.0.0.1', MASTER_USER='{USER}', MASTER_PASSWORD='{PASSWORD}'"
        for name in ("", "named"):  # only the default connection is visible without a privilege
            replica.run(f"CHANGE MASTER '{name}' TO {source}")
            for thread in ("IO_THREAD", "SQL_THREAD"):
                replica.run(f"START SLAVE '{name}'")
                wait_for_result(replica, "replica")
                replica.run(f"STOP SLAVE '{name}' {thread}")
                assert check(replica, "role replica") == NOT_REPLICATING
            replica.run(f"STOP SLAVE '{name}'")
            replica.run(f"RESET SLAVE '{name}' ALL")
            replica.run(f"GRANT SLAVE MONITOR ON *.* TO {USER}")


def test_redis_login_role_and_tls(tmp_path) -> None:
    with Redis(tls=True) as primary, Redis(port=7000, primary=primary) as replica:
        assert_login_and_tls(primary, self_signed(tmp_path)[0], "tls", "connect_port 6380")
        target = Endpoint(replica.address, replica.port)
        assert outcome("REDIS_CHECK", target).startswith("login failed: NOAUTH")
        assert outcome("REDIS_CHECK", target, f"password {PASSWORD}", "role replica") == "replica"
        steps = (rf'send "AUTH {PASSWORD}\r\n"', "expect +OK", r'send "INFO\r\n"', r'expect_regex "^role:master$"')
        assert outcome("TCP_CHECK", Endpoint(primary.address, 6380), "tls", *steps) == "ok"
        primary.kill()
        wait_until(lambda: "master_link_status:down" in replica.run("INFO"), 30, "the replica loses its primary")
        assert check(replica, "role replica") == NOT_REPLICATING
        replica.run("CONFIG SET replica-serve-stale-data no")
        wait_until(
            lambda: check(replica).startswith(f"{Failure.UNAVAILABLE}: MASTERDOWN"), 30, "a replica that rejects reads fails"
        )


def test_redis_reports_a_restart_an_empty_replica_and_a_cluster_that_is_down() -> None:
    with Redis() as server:
        target = Endpoint(server.address, server.port)
        first, second = results("REDIS_CHECK", target, *LOGIN, "role primary", times=2)
        server.kill()
        server.start()
        (third,) = results("REDIS_CHECK", target, *LOGIN, "role primary")
        assert first.run_id == second.run_id != third.run_id
        server.run("REPLICAOF 127.0.0.1 9")
        assert check(server, "role replica") == "unavailable: the replica has not synchronised with its primary yet"
    with Redis(options=["--cluster-enabled", "yes"]) as server:
        assert check(server, "role primary").startswith("primary; the cluster state is unknown: NOPERM")
        server.run(f"ACL SETUSER {USER} +cluster|info")
        assert check(server, "role primary") == "unavailable: the cluster is down"


@pytest.mark.full
def test_tcp_check_causes_no_ban_on_a_nonstandard_port(tmp_path) -> None:
    shell("ip address add 10.9.0.1/24 dev eth0")  # MariaDB never bans the loopback address
    target = Endpoint("10.9.0.1", 3307)
    prefix = resolving(tmp_path, target.address)
    with MariaDb(target.address, target.port, prefix=prefix, options=["--max-connect-errors=50"]) as server:
        assert all(result.passed for result in results("TCP_CHECK", target, times=300, source_nat=True))
        assert check(server) == "ok"
        results("TCP_CHECK", target, "half_open off", times=300, source_nat=True)
        assert "is blocked because of many connection errors" in check(server)


@pytest.mark.full
def test_mysql_check_of_a_hung_server_causes_no_ban(tmp_path) -> None:
    shell("ip address add 10.9.0.1/24 dev eth0")
    target = Endpoint("10.9.0.1", 3306)
    with MariaDb(target.address, prefix=resolving(tmp_path, target.address), options=["--max-connections=500"]) as server:
        for _ in range(2):
            assert check(server) == "ok"
            server.send_signal(signal.SIGSTOP)
            checked = results("MYSQL_CHECK", target, *LOGIN, "connect_timeout 0.03", times=140)
            server.send_signal(signal.SIGCONT)
            assert {result.failure for result in checked} == {Failure.TIMEOUT}
            wait_until(lambda: not shell("ss -Htn state close-wait"), 30, "the server closes the queued connections")
        assert check(server) == "ok"
