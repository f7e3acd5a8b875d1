"""MYSQL_CHECK: MySQL, MariaDB and Galera, through PyMySQL."""

from __future__ import annotations

import contextlib
import socket
import ssl
from typing import Any, Final

# Without TLS, MySQL 8 needs the password encrypted with RSA. That login would import these modules, which the sandbox forbids.
import cryptography.hazmat.backends.openssl
import cryptography.hazmat.primitives.asymmetric.rsa  # noqa: F401
from pymysql import Connection, MySQLError
from pymysql.constants import CR, ER

from relevo.fsm.check import Failure, Result
from relevo.model.checks import PRIMARY, REPLICA, SYNCED, MysqlCheck
from relevo.probes.probe_protocol import exchange_for
from relevo.probes.sql import Rows, SqlExchange

_UNAVAILABLE: Final = (ER.CON_COUNT_ERROR, ER.SERVER_SHUTDOWN, ER.UNKNOWN_COM_ERROR)
"""The last error is that of a Galera node that rejects queries."""
_VARIABLES: Final = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('read_only', 'wsrep_reject_queries')"
_GALERA_STATUS: Final = "SHOW GLOBAL STATUS WHERE Variable_name IN ('wsrep_cluster_status', 'wsrep_local_state_comment')"


@exchange_for(MysqlCheck)
class MysqlExchange(SqlExchange):
    product = "MySQL"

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

    def read_role(self) -> str:
        """Return the role. A Galera node that is not synced is neither a primary nor a replica."""
        variables = {row[0]: row[1] for row in self._rows(_VARIABLES)}
        status = {row[0]: row[1].lower() for row in self._rows(_GALERA_STATUS)}
        state: str = status.get("wsrep_local_state_comment", "")  # empty without Galera
        if state and status.get("wsrep_cluster_status") != "primary":
            return "Galera node without quorum"
        if state and variables.get("wsrep_reject_queries", "NONE") != "NONE":
            return "Galera node that rejects queries"
        if self.check.role == SYNCED or state not in ("", SYNCED):
            return state or "not a Galera node"
        return PRIMARY if variables["read_only"] == "OFF" else REPLICA

    def run_query(self, timeout_ms: int) -> Rows:
        is_mariadb = "MariaDB" in self.connection.get_server_info()
        with contextlib.suppress(MySQLError):  # an old server or a proxy may have neither variable
            self._rows(
                f"SET max_statement_time = {timeout_ms / 1000}" if is_mariadb else f"SET max_execution_time = {timeout_ms}"
            )
        return self._rows(self.check.query)

    def _rows(self, query: str) -> Rows:
        with self.connection.cursor() as cursor:
            cursor.execute(query)
            return tuple(cursor.fetchall())

    def describe(self, error: BaseException) -> Result | None:
        match error:
            case MySQLError(args=[CR.CR_SSL_CONNECTION_ERROR, _]):
                return Result(Failure.TLS, "the server does not offer TLS")
            case MySQLError(args=[CR.CR_SERVER_LOST, _]):
                return Result(Failure.RESET)
            case MySQLError(args=[int(code), str(message)]):
                return self.rejection(message, is_unavailable=code in _UNAVAILABLE)
        return None
