"""PGSQL_CHECK: PostgreSQL and PgBouncer, through pg8000."""

from __future__ import annotations

import re
import socket
import ssl
import struct
import time
from typing import Any, Final

from pg8000.native import Connection, DatabaseError, InterfaceError
from scramp import ScramException

from relevo.fsm.check import Result
from relevo.model.checks import PRIMARY, REPLICA, PgsqlCheck
from relevo.model.server_states import Failure
from relevo.non_utf8 import encode_lossless
from relevo.probes.database import NOT_REPLICATING, READ_ONLY_PRIMARY, ClosedByServer, PauseRequest, Rows, SqlExchange
from relevo.probes.probe_protocol import MAX_QUOTED, exchange_for

time.strptime("", "")  # its first call, for a date in a result, imports a module, which the sandbox would forbid

_PROTOCOL_VERSION: Final = 3 << 16
_SSL_REQUEST: Final = struct.pack("!II", 8, 80877103)
_PAUSE_REQUEST: Final = PauseRequest(_SSL_REQUEST, (b"S", b"N"))
"""The reply needs neither a login nor the server behind a connection pooler."""
_UNAVAILABLE: Final = ("53", "57P")
"""Prefixes of SQLSTATE: the server has no free connection or other resource, or is starting or stopping."""
_INSUFFICIENT_RESOURCES: Final = "53000"
_POOLER_ERROR: Final = "08P01"
_POOLER_UNAVAILABLE: Final = re.compile(
    r"no more connections|connections exceeded|is disabled|does not allow connections|shutting down|starting up"
    r"|login has been failing|cannot connect|server conn crashed|query_wait_timeout|client_login_timeout"
    r"|too many (?:clients|connections)|connection slots"
)
"""PgBouncer has one SQLSTATE for all errors, including those that it relays, so only the text gives the cause."""
_FATAL_ERROR: Final = re.compile(rb"S[^\0]+\0(?:V\w+\0)?C(\w{5})\0M([^\0]*)")
"""The start of an ErrorResponse. pg8000 discards the error if the server then closes the connection."""
_STATE: Final = (
    "SELECT pg_catalog.pg_is_in_recovery(), pg_catalog.current_setting('default_transaction_read_only') = 'on' AND EXISTS "
    "(SELECT 1 FROM pg_catalog.pg_settings WHERE name = 'default_transaction_read_only' "
    "AND source NOT IN ('user', 'database user', 'client', 'session'))"
)
"""Whether the server is a replica, and whether it rejects writes. A setting of only the check's account does not count."""
_IS_REPLICATING: Final = (
    "SELECT EXISTS (SELECT 1 FROM pg_catalog.pg_stat_wal_receiver) AND NOT pg_catalog.pg_is_wal_replay_paused()"
)
"""The row exists while the replica is connected to its source. Only its columns need a privilege."""


@exchange_for(PgsqlCheck)
class PgsqlExchange(SqlExchange):
    product = "PostgreSQL"

    def first_message(self) -> bytes:
        """Return the SSLRequest or the StartupMessage, exactly as ``log_in`` would send it."""
        check = self.check
        self.pause_request = _PAUSE_REQUEST
        if check.tls:
            return _SSL_REQUEST
        parameters = {"user": check.user, "database": check.database, "application_name": "relevo", "client_encoding": "UTF8"}
        body = encode_lossless("".join(f"{name}\0{value}\0" for name, value in parameters.items())) + b"\0"
        return struct.pack("!II", 8 + len(body), _PROTOCOL_VERSION) + body

    def log_in(self, sock: socket.socket, context: ssl.SSLContext | None) -> Any:
        check = self.check
        if error := _unframed_error(sock):
            raise DatabaseError({"C": _INSUFFICIENT_RESOURCES, "M": error})
        return Connection(
            encode_lossless(check.user),
            password=self.reveal(check.password),
            database=encode_lossless(check.database),
            host=check.sni_name or check.connect.address,
            sock=sock,
            ssl_context=context or False,
            application_name="relevo",
            startup_params={"client_encoding": "UTF8"},
        )

    @property
    def _is_admin_console(self) -> bool:
        """Whether this is PgBouncer's own database, which accepts only commands such as SHOW."""
        return bool(self.connection.parameter_statuses.get("server_version", "").endswith("/bouncer"))

    def check_state(self) -> Result:
        if not self.check.role:
            # A connection pooler accepts the login even if its server is down.
            self.connection.run("SHOW VERSION" if self._is_admin_console else "SELECT true")
            return Result()
        is_replica, is_read_only = self.connection.run(_STATE)[0]
        if not is_replica:
            return self.compare_role(READ_ONLY_PRIMARY if is_read_only else PRIMARY)
        result = self.compare_role(REPLICA)
        try:
            return NOT_REPLICATING if result.passed and not self.connection.run(_IS_REPLICATING)[0][0] else result
        except DatabaseError as error:  # a server with shared storage may lack these functions
            return self.replication_unknown(error.args[0]["M"])

    def run_query(self, timeout_ms: int) -> Rows:
        if self._is_admin_console:
            return self.connection.run(self.check.query) or ()
        # LOCAL, because a connection pooler passes the session to other clients.
        return self.connection.run(f"SET LOCAL statement_timeout = {timeout_ms}; {self.check.query}") or ()

    def describe(self, error: BaseException) -> Result | None:
        match error:
            case DatabaseError(args=[{"C": code, "M": message}]):
                return self._server_error(code, message)
            case ClosedByServer() if fatal := _FATAL_ERROR.match(error.last_read):
                return self._server_error(fatal[1].decode(), fatal[2].decode(errors="replace"))
            case InterfaceError() if "SSL" in str(error):
                return Result(Failure.TLS, "the server does not offer TLS")
            case InterfaceError() | ScramException():
                return self.rejection(str(error))
        return None

    def _server_error(self, code: str, message: str) -> Result:
        if code == _POOLER_ERROR:
            return self.rejection(message, is_unavailable=bool(_POOLER_UNAVAILABLE.search(message)))
        return self.rejection(message, is_unavailable=code.startswith(_UNAVAILABLE))


def _unframed_error(sock: socket.socket) -> str:
    """Return the error of a server that cannot fork a process. It has the format of protocol 2, which pg8000 cannot read."""
    try:
        reply = sock.recv(MAX_QUOTED, socket.MSG_PEEK | socket.MSG_DONTWAIT)
    except OSError:  # the login reports it
        return ""
    is_unframed = reply.startswith(b"E") and reply[1:2] != b"\0" and reply.endswith(b"\n\0")
    return reply[1:-2].decode(errors="replace") if is_unframed else ""
