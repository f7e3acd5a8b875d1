"""PGSQL_CHECK: PostgreSQL, through pg8000."""

from __future__ import annotations

import socket
import ssl
import time
from typing import Any, Final

from pg8000.native import Connection, DatabaseError, InterfaceError
from scramp import ScramException

from relevo.fsm.check import Failure, Result
from relevo.model.checks import PRIMARY, REPLICA, PgsqlCheck
from relevo.non_utf8 import encode_lossless
from relevo.probes.probe_protocol import exchange_for
from relevo.probes.sql import Rows, SqlExchange

time.strptime("", "")  # its first call, for a date in a result, imports a module, which the sandbox would forbid

_UNAVAILABLE: Final = ("53", "57P")
"""Prefixes of SQLSTATE: the server has no free connection or other resource, or is starting or stopping."""


@exchange_for(PgsqlCheck)
class PgsqlExchange(SqlExchange):
    product = "PostgreSQL"

    def log_in(self, sock: socket.socket, context: ssl.SSLContext | None) -> Any:
        check = self.check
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

    def read_role(self) -> str:
        return REPLICA if self.connection.run("SELECT pg_catalog.pg_is_in_recovery()")[0][0] else PRIMARY

    def run_query(self, timeout_ms: int) -> Rows:
        # LOCAL, because a connection pooler passes the session to other clients.
        return self.connection.run(f"SET LOCAL statement_timeout = {timeout_ms}; {self.check.query}") or ()

    def describe(self, error: BaseException) -> Result | None:
        match error:
            case DatabaseError(args=[{"C": code, "M": message}]):
                return self.rejection(message, is_unavailable=code.startswith(_UNAVAILABLE))
            case InterfaceError() if "SSL" in str(error):
                return Result(Failure.TLS, "the server does not offer TLS")
            case InterfaceError() | ScramException():
                return self.rejection(str(error))
        return None
