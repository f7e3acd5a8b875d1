"""MYSQL_CHECK: MySQL, MariaDB and Galera, through PyMySQL."""

from __future__ import annotations

import contextlib
import socket
import ssl
from collections.abc import Mapping
from importlib import import_module
from typing import Any, Final

# Without TLS, MySQL 8 needs the password encrypted with RSA. That login would import these modules, which the sandbox forbids.
import cryptography.hazmat.backends.openssl
import cryptography.hazmat.primitives.asymmetric.rsa  # noqa: F401
from pymysql import Connection, MySQLError
from pymysql.constants import CR, ER
from pymysql.cursors import DictCursor

from relevo.fsm.check import Result
from relevo.model.checks import PRIMARY, REPLICA, SYNCED, MysqlCheck
from relevo.model.server_states import Failure
from relevo.probes.database import NOT_REPLICATING, READ_ONLY_GALERA_NODE, Rows, SqlExchange
from relevo.probes.probe_protocol import exchange_for

with contextlib.suppress(ImportError):
    import_module("nacl.bindings")  # optional, for MariaDB's ed25519 accounts; the sandbox forbids a later import

_OFFLINE_MODE: Final = 3032
_UNAVAILABLE: Final = (
    ER.CON_COUNT_ERROR,
    ER.TOO_MANY_USER_CONNECTIONS,
    ER.USER_LIMIT_REACHED,
    ER.CANT_CREATE_THREAD,
    ER.OUT_OF_RESOURCES,
    ER.SERVER_SHUTDOWN,
    ER.UNKNOWN_COM_ERROR,  # from a Galera node that rejects queries
    _OFFLINE_MODE,
)
_VARIABLES: Final = (
    "SHOW GLOBAL VARIABLES WHERE Variable_name IN "
    "('read_only', 'offline_mode', 'pxc_maint_mode', 'wsrep_desync', 'wsrep_reject_queries', 'innodb_read_only', "
    "'group_replication_group_name')"
)
_STATUS: Final = (
    "SHOW GLOBAL STATUS WHERE Variable_name IN "
    "('wsrep_cluster_status', 'wsrep_incoming_addresses', 'wsrep_local_state_comment', 'Slave_running')"
)
_REPLICATION_THREADS: Final = ("_IO_Running", "_SQL_Running")
"""The ends of two column names in the status of a replica. They begin with Slave or with Replica."""
_WITHOUT_QUORUM: Final = "Galera node without quorum"
_DESYNCED: Final = ("donor/desynced", "joined")
"""The states of a Galera node during a backup lock or as a donor, and while it catches up afterwards."""


@exchange_for(MysqlCheck)
class MysqlExchange(SqlExchange):
    product = "MySQL"
    keeps_connection = True

    def log_in(self, sock: socket.socket, context: ssl.SSLContext | None) -> Any:
        check = self.check
        connection = Connection(
            user=check.user or " ",  # the library's default is the user who started the daemon, usually root
            password=self.reveal(check.password),
            database=check.database or None,
            host=check.sni_name or check.connect.address,
            ssl=context,
            ssl_disabled=context is None,
            autocommit=None,
            program_name="relevo",
            defer_connect=True,
        )
        connection.connect(sock)
        return connection

    def check_state(self) -> Result:
        if not self.check.role:
            return self._check_quorum()
        values = self._values(_VARIABLES) | self._values(_STATUS)
        result = self.compare_role(_role(values, self.check.role))
        if not result.passed:
            return result
        if unavailable := _availability(values):
            return unavailable
        return self._check_replication(values) if self.check.role == REPLICA else result

    def _check_quorum(self) -> Result:
        """A Galera node without quorum accepts the login, but no client's query."""
        with contextlib.suppress(MySQLError):  # a proxy may not implement the statement
            if _lacks_quorum(self._values(_STATUS)):
                return Result(Failure.WRONG_ROLE, _WITHOUT_QUORUM, lacks_role=True)
        return Result()

    def _check_replication(self, values: Mapping[str, str]) -> Result:
        """MariaDB shows the state of its default replication connection to every account. Any other needs a privilege."""
        is_in_cluster = values.get("wsrep_local_state_comment") or values.get("group_replication_group_name")
        has_shared_storage = values.get("innodb_read_only") == "on"
        if is_in_cluster or has_shared_storage or values.get("Slave_running") == "on":
            return Result(detail=REPLICA)
        try:
            with self.connection.cursor(DictCursor) as cursor:
                cursor.execute("SHOW ALL SLAVES STATUS" if self._is_mariadb else "SHOW REPLICA STATUS")
                sources = cursor.fetchall()
        except MySQLError as error:
            return NOT_REPLICATING if self._is_mariadb else self.replication_unknown(str(error.args[-1]))
        threads = [state for source in sources for column, state in source.items() if column.endswith(_REPLICATION_THREADS)]
        return Result(detail=REPLICA) if set(threads) == {"Yes"} else NOT_REPLICATING

    @property
    def _is_mariadb(self) -> bool:
        return "MariaDB" in self.connection.get_server_info()

    def _values(self, query: str) -> dict[str, str]:
        return {name: value.lower() for name, value in self._rows(query)}

    def run_query(self, timeout_ms: int) -> Rows:
        with contextlib.suppress(MySQLError):  # an old server or a proxy may have neither variable
            self._rows(
                f"SET max_statement_time = {timeout_ms / 1000}" if self._is_mariadb else f"SET max_execution_time = {timeout_ms}"
            )
        with self.connection.cursor() as cursor:
            cursor.execute(self.check.query)
            columns = [column[0] for column in cursor.description or ()]
            first = 1 if columns == ["Variable_name", "Value"] else 0  # SHOW STATUS and SHOW VARIABLES
            return [row[first:] for row in cursor.fetchall()]

    def _rows(self, query: str) -> Rows:
        with self.connection.cursor() as cursor:
            cursor.execute(query)
            return tuple(cursor.fetchall())

    def describe(self, error: BaseException) -> Result | None:
        match error:
            case MySQLError(args=[CR.CR_SSL_CONNECTION_ERROR, _]):
                return Result(Failure.TLS, "the server does not offer TLS")
            case MySQLError(args=[CR.CR_SERVER_LOST, _]):
                return Result(Failure.CONNECTION_RESET)
            case MySQLError(args=[int(code), str(message)]):
                return self.rejection(message, is_unavailable=code in _UNAVAILABLE)
            case ImportError(name="nacl"):
                return Result(
                    Failure.LOGIN_FAILED, "the account uses ed25519: install PyNaCl and restart Relevo, or use another plugin"
                )
        return None


def _lacks_quorum(values: Mapping[str, str]) -> bool:
    return bool(values.get("wsrep_local_state_comment")) and values.get("wsrep_cluster_status") != "primary"


def _role(values: Mapping[str, str], expected: str) -> str:
    """Return the role according to the server's variables. A writable Galera node is both synced and a primary."""
    role = PRIMARY if values["read_only"] == "off" else REPLICA
    state = values.get("wsrep_local_state_comment")
    if not state:
        return "not a Galera node" if expected == SYNCED else role
    if _lacks_quorum(values):
        return _WITHOUT_QUORUM
    if values.get("wsrep_reject_queries", "none") != "none":
        return "Galera node that rejects queries"
    if state not in (SYNCED, *_DESYNCED):
        return state
    if expected == SYNCED:
        return SYNCED if role == PRIMARY else READ_ONLY_GALERA_NODE
    return role


def _availability(values: Mapping[str, str]) -> Result | None:
    """Return why a server with the right role should receive no new clients; ``None`` if it should."""
    if values.get("offline_mode") == "on":  # the login of an administrator still succeeds
        return Result(Failure.UNAVAILABLE, "offline_mode is set")
    if values.get("pxc_maint_mode", "disabled") != "disabled":
        return Result(Failure.UNAVAILABLE, "pxc_maint_mode is set")
    state = values.get("wsrep_local_state_comment", "")
    if state in _DESYNCED:
        return Result(Failure.UNAVAILABLE, state, is_desynced=True, may_be_last_node=_may_be_last_node(values))
    return None


def _may_be_last_node(values: Mapping[str, str]) -> bool:
    """Whether a desynced Galera node is the only database node, or may be the donor of the only other one."""
    # ``wsrep_cluster_size`` would include the arbitrators, which have an empty entry in this list.
    nodes = sum(bool(address) for address in values.get("wsrep_incoming_addresses", "").split(","))
    if nodes == 2:
        return values["wsrep_local_state_comment"] == "donor/desynced" and values.get("wsrep_desync") == "off"
    return nodes == 1
