"""The requests and verdicts of the database checks, with scripted replies. ``tests/interop/databases`` uses real servers."""

import socket
import ssl
from contextlib import nullcontext

import pytest
from pg8000.native import DatabaseError, InterfaceError
from pymysql import MySQLError
from scramp import ScramException

from relevo.fsm.check import Result
from relevo.model import Endpoint
from relevo.model.checks import MysqlCheck, PgsqlCheck, RedisCheck
from relevo.model.secret import Secret
from relevo.model.server_states import Failure
from relevo.probes import mysql, pgsql, redis
from relevo.probes.database import NOT_REPLICATING, ClosedByServer, LimitedSocket, LimitedTlsSocket, ReadLimitExceeded
from relevo.probes.probe_protocol import SocketOptions, create_exchange
from tests.unit.node.balancer.scenario import TIMING

COMMON = {"timing": TIMING, "connect": Endpoint("10.0.0.1", 5000), "connect_timeout_s": 2.5}
IS_FALSE = Result(Failure.QUERY_FAILED, "the first value is false, 0, empty or NULL")
NO_ROW = Result(Failure.QUERY_FAILED, "no row was returned")
NO_TLS = Result(Failure.TLS, "the server does not offer TLS")
GALERA = {"wsrep_cluster_status": "Primary", "wsrep_local_state_comment": "Synced"}


class Database:
    """Replaces the connection class of both libraries. ``replies`` has the rows or the exception for a part of a request."""

    def __init__(self):
        self.replies = {}
        self.requests = []
        self.version = "8.0.36"
        self.parameter_statuses = {}
        self.description = None

    def __call__(self, user, sock=None, **options):
        self.options = {"user": user, **options}
        if sock:
            self.connect(sock)
        return self

    def connect(self, sock):
        assert isinstance(sock, LimitedSocket)
        assert sock.getblocking()
        assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)
        self.run("login")

    def run(self, request):
        self.requests.append(request)
        self._rows = next((reply for part, reply in self.replies.items() if part in request), None)
        if isinstance(self._rows, Exception):
            raise self._rows
        return self._rows

    execute = run

    def fetchall(self):
        return self._rows or ()

    def cursor(self, kind=None):
        return nullcontext(self)

    def get_server_info(self):
        return self.version

    def close(self):
        self.run("logout")


@pytest.fixture
def database(monkeypatch):
    database = Database()
    monkeypatch.setattr(mysql, "Connection", database)
    monkeypatch.setattr(pgsql, "Connection", database)
    return database


def probe(kind, context=None, **settings):
    exchange = create_exchange(kind(**COMMON, **settings))
    assert (exchange.socket_options, exchange.restarts_timeout) == (SocketOptions(server_first=True), False)
    return exchange.opened().run(socket.socket(), context)


@pytest.mark.parametrize(
    ("kind", "version", "requests"),
    [
        (MysqlCheck, "10.11.6-MariaDB", [mysql._STATUS, "SET max_statement_time = 2.5", "SELECT 1"]),
        (MysqlCheck, "8.0.36", [mysql._STATUS, "SET max_execution_time = 2500", "SELECT 1"]),
        (PgsqlCheck, "15", ["SELECT true", "SET LOCAL statement_timeout = 2500; SELECT 1"]),
    ],
)
def test_query_has_the_timeout_of_the_check_in_the_unit_of_the_server(database, kind, version, requests):
    database.version = version
    database.replies = {"SELECT": [[1]]}
    assert probe(kind, query="SELECT 1") == Result()
    assert database.requests == ["login", *requests, "logout"]


def test_unknown_timeout_variable_and_failed_logout_do_not_fail_the_check(database):
    database.replies = {"SET": MySQLError(1193, "unknown variable"), "SELECT": [[1]], "logout": BrokenPipeError()}
    assert probe(MysqlCheck, query="SELECT 1") == Result()


@pytest.mark.parametrize("kind", [MysqlCheck, PgsqlCheck])
def test_first_value_of_the_first_row_decides(database, kind):
    cases = [(None, NO_ROW), ([[]], NO_ROW), ([["1", 0], [0]], Result())]
    for rows, expected in cases + [
        ([[value, 1], [1]], IS_FALSE) for value in (0, False, None, "", "0", b"\0", "off", "OFF", b"No", "false", "f ", "N")
    ]:
        database.replies = {"SELECT": rows}
        assert probe(kind, query="SELECT x") == expected, rows


def test_login_uses_the_credentials_and_tls_only_if_configured(database):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    login = {"user": "monitor", "password": Secret(b"secret"), "database": "shop", "sni_name": "db.example"}

    def options(*names):
        return [database.options[name] for name in ("user", "password", "database", "host", *names)]

    assert probe(MysqlCheck) == Result()
    assert database.requests == ["login", mysql._STATUS, "logout"]
    assert options("ssl", "ssl_disabled", "defer_connect") == [" ", b"", None, "10.0.0.1", None, True, True]
    probe(MysqlCheck, context, **login)
    assert options("ssl", "ssl_disabled") == ["monitor", b"secret", "shop", "db.example", context, False]
    probe(PgsqlCheck, user="monitor")
    assert options("ssl_context") == [b"monitor", b"", b"postgres", "10.0.0.1", False]
    probe(PgsqlCheck, context, **login)
    assert options("ssl_context") == [b"monitor", b"secret", b"shop", "db.example", context]
    assert context.sslsocket_class is LimitedTlsSocket


@pytest.mark.parametrize(
    ("variables", "status", "required", "found"),
    [
        ({}, {}, "primary", "primary"),
        ({"read_only": "ON"}, {}, "primary", "replica"),
        ({"read_only": "NO_LOCK"}, {"Slave_running": "ON"}, "replica", "replica"),
        ({"wsrep_reject_queries": "ALL"}, {"wsrep_cluster_status": "Disconnected"}, "primary", "primary"),
        ({}, {}, "synced", "not a Galera node"),
        ({"wsrep_reject_queries": "NONE"}, GALERA, "synced", "synced"),
        ({}, GALERA, "primary", "primary"),
        ({"read_only": "ON"}, GALERA, "primary", "replica"),
        ({}, GALERA | {"wsrep_local_state_comment": "Joining"}, "primary", "joining"),
        ({"read_only": "ON"}, GALERA, "synced", "read-only Galera node"),
        ({}, GALERA | {"wsrep_cluster_status": "non-Primary"}, "synced", "Galera node without quorum"),
        ({"wsrep_reject_queries": "ALL"}, GALERA, "synced", "Galera node that rejects queries"),
        ({"wsrep_reject_queries": "ALL_KILL"}, GALERA, "primary", "Galera node that rejects queries"),
    ],
)
def test_mysql_role_follows_read_only_and_the_galera_state(database, variables, status, required, found):
    database.replies = {"GLOBAL VARIABLES": ({"read_only": "OFF"} | variables).items(), "GLOBAL STATUS": status.items()}
    lacks_role = found not in ("primary", "replica", "read-only Galera node")
    expected = (
        Result(detail=found)
        if found == required
        else Result(Failure.WRONG_ROLE, f"{found}, expected {required}", lacks_role=lacks_role)
    )
    assert probe(MysqlCheck, role=required) == expected


RUNNING = {"Replica_IO_Running": "Yes", "Replica_SQL_Running": "Yes", "Replica_SQL_Running_State": "idle"}
UNKNOWN = Result(detail="replica; the replication state is unknown: denied")


@pytest.mark.parametrize(
    ("variables", "sources", "expected"),
    [
        ({}, [RUNNING], Result(detail="replica")),
        ({}, [RUNNING, RUNNING | {"Replica_IO_Running": "Connecting"}], NOT_REPLICATING),
        ({}, [RUNNING | {"Replica_SQL_Running": "No"}], NOT_REPLICATING),
        ({}, [], NOT_REPLICATING),
        ({}, MySQLError(1227, "denied"), UNKNOWN),
        ({"group_replication_group_name": "a1"}, [], Result(detail="replica")),
        ({"innodb_read_only": "ON"}, [], Result(detail="replica")),
    ],
)
def test_mysql_replica_must_replicate_from_all_its_sources(database, variables, sources, expected):
    database.replies = {"VARIABLES": ({"read_only": "ON"} | variables).items(), "REPLICA STATUS": sources}
    assert probe(MysqlCheck, role="replica") == expected


def test_postgresql_replica_without_the_replication_functions_passes(database):
    database.replies = {"pg_is_in_recovery": [[True, True]], "wal_receiver": DatabaseError({"C": "0A000", "M": "denied"})}
    assert probe(PgsqlCheck, role="replica") == UNKNOWN


@pytest.mark.parametrize(
    ("status", "passes"),
    [(GALERA.items(), True), ((GALERA | {"wsrep_cluster_status": "non-Primary"}).items(), False), (MySQLError(1064, "x"), True)],
)
def test_galera_node_without_quorum_fails_a_check_without_role(database, status, passes):
    database.replies = {"STATUS": status}
    assert probe(MysqlCheck).passed is passes


def test_postgresql_runs_the_query_only_with_the_required_role(database):
    database.replies = {"pg_is_in_recovery": [[True, True]], "wal_receiver": [[True]], "SELECT x": [[0]]}
    assert probe(PgsqlCheck, role="primary", query="SELECT x") == Result(Failure.WRONG_ROLE, "replica, expected primary")
    assert probe(PgsqlCheck, role="replica", query="SELECT x") == IS_FALSE
    database.replies = {"pg_is_in_recovery": [[False, False]], "SELECT x": [[1]]}
    assert probe(PgsqlCheck, role="primary", query="SELECT x") == Result(detail="primary")
    database.replies = {"pg_is_in_recovery": [[False, True]]}
    assert probe(PgsqlCheck, role="primary") == Result(Failure.WRONG_ROLE, "read-only primary, expected primary")


@pytest.mark.parametrize("tls", [False, True])
def test_first_postgresql_message_equals_that_of_the_library_which_is_skipped(tls):
    exchange = create_exchange(PgsqlCheck(**COMMON, user="señor", tls=tls))
    for skips, expected in ((False, exchange.first_message()), (True, b"")):
        ours, server = socket.socketpair()
        server.shutdown(socket.SHUT_WR)
        with server:
            with LimitedSocket(fileno=ours.detach()) as sock, pytest.raises(InterfaceError):
                sock.skips_next_message = skips
                exchange.log_in(sock, ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) if tls else None)
            assert server.recv(999) == expected + (b"" if tls else b"X\0\0\0\4")  # the logout


def test_pgbouncer_console_receives_no_sql(database):
    database.parameter_statuses = {"server_version": "1.18.0/bouncer"}
    database.replies = {"POOLS": [["shop"]]}
    assert probe(PgsqlCheck, query="SHOW POOLS") == Result()
    assert database.requests == ["login", "SHOW VERSION", "SHOW POOLS", "logout"]


def test_timeout_means_unavailable_in_the_first_query_and_in_a_login_of_a_responsive_server(database):
    exchange = create_exchange(PgsqlCheck(**COMMON, query="SELECT slow()"))
    outcomes = []
    database.run = lambda _request: outcomes.append(exchange.expired())
    exchange.opened().run(socket.socket(), None)
    login, state, query = outcomes[:3]
    assert (login.expired().failure, login.received(b"N").failure) == (Failure.TIMEOUT, Failure.UNAVAILABLE)
    assert (state.failure, query.failure) == (Failure.UNAVAILABLE, Failure.TIMEOUT)


@pytest.mark.parametrize(("value", "expected"), [("ON", Result()), ("OFF", IS_FALSE)])
def test_show_status_is_evaluated_by_its_value(database, value, expected):
    database.description = [("Variable_name",), ("Value",)]
    database.replies = {"SHOW": [("wsrep_ready", value)]}
    assert probe(MysqlCheck, query="SHOW STATUS LIKE 'wsrep_ready'") == expected


@pytest.mark.parametrize(
    ("variables", "reason"),
    [
        ({"pxc_maint_mode": "MAINTENANCE"}, "pxc_maint_mode is set"),
        ({"pxc_maint_mode": "DISABLED", "offline_mode": "OFF"}, ""),
        ({"offline_mode": "ON"}, "offline_mode is set"),
    ],
)
def test_galera_node_is_unavailable_in_maintenance(database, variables, reason):
    database.replies = {"VARIABLES": ({"read_only": "OFF"} | variables).items(), "STATUS": GALERA.items()}
    assert probe(MysqlCheck, role="synced") == (Result(Failure.UNAVAILABLE, reason) if reason else Result(detail="synced"))
    assert probe(MysqlCheck, role="replica").failure is Failure.WRONG_ROLE


@pytest.mark.parametrize(
    ("desync", "state", "addresses", "may_be_last"),
    [
        ("OFF", "Donor/Desynced", "a,b,c", False),
        ("OFF", "Donor/Desynced", "a,b", True),
        ("OFF", "Donor/Desynced", "a,,b", True),  # an arbitrator
        ("OFF", "Joined", "a,b", False),
        ("ON", "Donor/Desynced", "a,b", False),
        ("ON", "Donor/Desynced", "a", True),
        ("ON", "Donor/Desynced", ",a", True),
    ],
)
def test_desynced_galera_node_counts_the_other_database_nodes_and_runs_the_query(database, desync, state, addresses, may_be_last):
    status = GALERA | {"wsrep_local_state_comment": state, "wsrep_incoming_addresses": addresses}
    database.replies = {
        "VARIABLES": {"read_only": "OFF", "wsrep_desync": desync}.items(),
        "STATUS": status.items(),
        "mine": [[0]],
    }
    expected = Result(Failure.UNAVAILABLE, state.lower(), is_desynced=True, may_be_last_node=may_be_last)
    assert probe(MysqlCheck, role="synced") == expected
    assert probe(MysqlCheck, role="synced", query="SELECT mine") == IS_FALSE


def test_ed25519_account_without_pynacl_fails_the_login(database):
    database.replies = {"login": ImportError(name="nacl")}
    result = probe(MysqlCheck)
    assert (result.failure, "install PyNaCl" in result.detail) == (Failure.LOGIN_FAILED, True)


def wrapped(error):
    outer = InterfaceError("network error")
    outer.__context__ = error
    return outer


@pytest.mark.parametrize(
    ("kind", "step", "error", "expected"),
    [
        (MysqlCheck, "login", MySQLError(1045, "denied"), Result(Failure.LOGIN_FAILED, "denied")),
        *(
            (MysqlCheck, "login", MySQLError(code, "busy"), Result(Failure.UNAVAILABLE, "busy"))
            for code in (1040, 1041, 1047, 1053, 1135, 1203, 1226, 3032)
        ),
        (MysqlCheck, "login", MySQLError(2026, ""), NO_TLS),
        (MysqlCheck, "login", ValueError(), Result(Failure.WRONG_REPLY, "not a MySQL server")),
        (MysqlCheck, "login", ImportError(name="idna"), Result.not_run("the client library cannot load idna")),
        (PgsqlCheck, "login", DatabaseError({"C": "08P01", "M": "no such user"}), Result(Failure.LOGIN_FAILED, "no such user")),
        (
            PgsqlCheck,
            "SELECT",
            ClosedByServer(b"SFATAL\0C08P01\0Mcannot connect\0"),
            Result(Failure.UNAVAILABLE, "cannot connect"),
        ),
        (PgsqlCheck, "SELECT", ClosedByServer(b"SFATAL\0VFATAL\0C57P01\0Mstop\0"), Result(Failure.UNAVAILABLE, "stop")),
        (PgsqlCheck, "SELECT", ClosedByServer(b"I"), Result(Failure.CONNECTION_RESET)),
        (MysqlCheck, "SELECT", MySQLError(2013, ""), Result(Failure.CONNECTION_RESET)),
        (MysqlCheck, "SELECT", MySQLError(1064, "syntax"), Result(Failure.QUERY_FAILED, "syntax")),
        (PgsqlCheck, "login", DatabaseError({"C": "28P01", "M": "denied"}), Result(Failure.LOGIN_FAILED, "denied")),
        (PgsqlCheck, "login", DatabaseError({"C": "53300", "M": "full"}), Result(Failure.UNAVAILABLE, "full")),
        (PgsqlCheck, "login", DatabaseError({"C": "57P03", "M": "starting"}), Result(Failure.UNAVAILABLE, "starting")),
        (PgsqlCheck, "login", InterfaceError("Server refuses SSL"), NO_TLS),
        (PgsqlCheck, "login", InterfaceError("no password"), Result(Failure.LOGIN_FAILED, "no password")),
        (PgsqlCheck, "login", ScramException("bad nonce"), Result(Failure.LOGIN_FAILED, "bad nonce")),
        (PgsqlCheck, "login", ReadLimitExceeded(), Result(Failure.WRONG_REPLY, "not a PostgreSQL server")),
        (PgsqlCheck, "login", wrapped(wrapped(ConnectionResetError())), Result(Failure.CONNECTION_RESET)),
        (PgsqlCheck, "SELECT", DatabaseError({"C": "57014", "M": "cancelled"}), Result(Failure.QUERY_FAILED, "cancelled")),
        (PgsqlCheck, "SELECT", ReadLimitExceeded(), Result(Failure.TOO_LARGE, "more than 262144 bytes")),
        (PgsqlCheck, "SELECT", ValueError("date"), Result(Failure.QUERY_FAILED, "cannot decode the result: date")),
    ],
)
def test_sql_error_has_its_cause_and_an_open_session_logs_out(database, kind, step, error, expected):
    database.replies = {step: error}
    assert probe(kind, query="SELECT 1") == expected
    assert ("logout" in database.requests) is (step != "login")


def test_error_message_does_not_reveal_the_password(database):
    database.replies = {"login": MySQLError(1045, "hunter22 is wrong")}
    assert "hunter22" not in probe(MysqlCheck, password=Secret(b"hunter22")).detail


def test_limited_socket_counts_all_reads_and_sends_each_write_once():
    ours, server = socket.socketpair()
    with server, LimitedSocket(fileno=ours.detach()) as sock:
        file = sock.makefile("rwb")
        for data in (b"a", b"b"):
            file.write(data)
            file.write(b";")
            file.flush()
        assert server.recv(10, socket.MSG_DONTWAIT) == b"a;b;"
        server.sendall(b"12345")
        server.close()
        assert [file.read(size) for size in (0, 2, 3)] == [b"", b"12", b"345"]
        for size in (-1, 2**18 - 4):
            with pytest.raises(ReadLimitExceeded):
                file.read(size)
        with pytest.raises(ClosedByServer) as closed:
            file.read(2**18 - 5)
        assert closed.value.last_read == b"345"


def redis_steps(*replies, **settings):
    exchange = redis.RedisExchange(RedisCheck(**COMMON, **settings))
    return [exchange.opened(), *map(exchange.received, replies)]


def test_redis_logs_in_only_with_credentials():
    ping = b"*1\r\n$4\r\nPING\r\n"
    assert redis_steps(b"+PO", b"NG\r\n") == [ping, b"", Result()]
    assert redis_steps(b"+OK\r\n", password=Secret(b"pw")) == [b"*2\r\n$4\r\nAUTH\r\n$2\r\npw\r\n", ping]
    assert redis_steps(user="u", password=Secret(b"pw")) == [b"*3\r\n$4\r\nAUTH\r\n$1\r\nu\r\n$2\r\npw\r\n"]


@pytest.mark.parametrize(
    ("info", "role"),
    [(b"role:master", "primary"), (b"role:slave", "replica"), (b"role:other", "other"), (b"xrole:master", "none")],
)
def test_redis_role_is_read_from_the_complete_reply(info, role):
    body = b"# Replication\r\n" + info
    steps = redis_steps(b"+PONG\r\n", b"$", b"%d\r\n%b\r" % (len(body), body), b"\n", role="primary")
    expected = (
        Result(detail=role)
        if role == "primary"
        else Result(Failure.WRONG_ROLE, f"{role}, expected primary", lacks_role=role != "replica")
    )
    assert steps[1:] == [b"*1\r\n$4\r\nINFO\r\n", b"", b"", expected]


def bulk(*lines):
    body = "\r\n".join(lines).encode()
    return b"$%d\r\n%b\r\n" % (len(body), body)


@pytest.mark.parametrize(
    ("link", "failure"),
    [
        (["master_link_status:up"], None),
        (["master_link_status:down", "master_link_down_since_seconds:1"], Failure.UNAVAILABLE),
        (["master_link_status:down", "master_link_down_since_seconds:-1"], Failure.UNAVAILABLE),
    ],
)
def test_redis_replica_is_unavailable_until_its_first_synchronisation(link, failure):
    replies = (b"+PONG\r\n", bulk("run_id:a1", "role:slave", *link))
    as_replica, as_primary = (redis_steps(*replies, role=role)[-1] for role in ("replica", "primary"))
    assert (as_replica.failure, as_replica.run_id) == (failure, "")
    assert as_replica.is_desynced is link[-1].endswith("seconds:1")  # only a replica with data may serve as the last one
    assert (as_primary.failure, as_primary.run_id) == (Failure.WRONG_ROLE, "a1")


@pytest.mark.parametrize(
    ("reply", "expected"),
    [
        (bulk("cluster_state:ok"), Result(detail="primary", run_id="a1")),
        (bulk("cluster_state:fail"), Result(Failure.UNAVAILABLE, "the cluster is down")),
        (b"-NOPERM\r\n", Result(detail="primary; the cluster state is unknown: NOPERM", run_id="a1")),
    ],
)
def test_redis_cluster_node_is_unavailable_while_the_cluster_is_down(reply, expected):
    steps = redis_steps(b"+PONG\r\n", bulk("run_id:a1", "role:master", "cluster_enabled:1"), reply, role="primary")
    assert steps[2:] == [b"*2\r\n$7\r\nCLUSTER\r\n$4\r\nINFO\r\n", expected]


@pytest.mark.parametrize(
    ("user", "error", "failure"),
    [
        *(("", error, Failure.LOGIN_FAILED) for error in ("NOAUTH", "WRONGPASS", "NOPERM", "DENIED")),
        ("", "LOADING", Failure.UNAVAILABLE),
        ("u", "ERR invalid password", Failure.LOGIN_FAILED),
        ("u", "ERR max number of clients reached", Failure.UNAVAILABLE),
    ],
)
def test_redis_error_distinguishes_the_login_from_an_unavailable_server(user, error, failure):
    assert redis_steps(b"-", f"{error}\r\n".encode(), user=user)[1:] == [b"", Result(failure, error)]


def test_redis_rejects_foreign_and_endless_replies():
    assert redis_steps(b"SSH")[1] == Result(Failure.WRONG_REPLY, "not a Redis server: the reply begins with 'SSH'")
    assert redis_steps(b"+OK\r\n")[1].failure is Failure.WRONG_REPLY
    assert redis_steps(b"+PONG\r\n", b"$-1\r\n", role="primary")[2].failure is Failure.WRONG_REPLY
    assert redis_steps(b"+" * 65536, b"+")[1:] == [b"", Result(Failure.TOO_LARGE, "more than 65536 bytes")]
