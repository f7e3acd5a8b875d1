"""REDIS_CHECK: Redis or Valkey accepts the login, replies to PING, and reports its role. The replies use RESP2.

─▶ AUTH [user] password     ◀─ +OK
─▶ PING                     ◀─ +PONG          -LOADING … while the server reads its data
─▶ INFO                     ◀─ $length, and that many bytes with lines such as role:master
─▶ CLUSTER INFO             ◀─ the same format; only for a node of a Redis Cluster
"""

from __future__ import annotations

import re
from typing import Final

from msgspec.structs import replace

from relevo.fsm.check import Result
from relevo.model.checks import PRIMARY, REPLICA, RedisCheck
from relevo.model.server_states import Failure
from relevo.non_utf8 import encode_lossless
from relevo.probes.database import NOT_REPLICATING, DatabaseExchange, PauseRequest
from relevo.probes.probe_protocol import SocketOptions, Step, exchange_for

MAX_REPLY: Final = 65_536
"""Maximum reply size in bytes. INFO has one line for each replica."""
RUN_ID_LENGTH: Final = 40
_ROLES: Final = {"master": PRIMARY, "slave": REPLICA}
_PAUSE_REQUEST: Final = PauseRequest(b"ECHO\r\n", (b"-",))
"""Redis rejects the missing argument before CLIENT PAUSE would delay the command."""
_LOGIN_ERRORS: Final = (b"-NOAUTH", b"-WRONGPASS", b"-NOPERM", b"-DENIED")


@exchange_for(RedisCheck)
class RedisExchange(DatabaseExchange[RedisCheck]):
    _command = b""
    _reply = b""
    _role_result = Result()

    @property
    def socket_options(self) -> SocketOptions:
        return SocketOptions.of(self.check)

    def handshake_aborted(self) -> Result:
        """A Redis server that has reached ``maxclients`` sends its error only without TLS."""
        return Result(Failure.UNAVAILABLE, "the server closed the connection before the TLS handshake, as it does at maxclients")

    def opened(self) -> Step:
        self.pause_request = _PAUSE_REQUEST
        password = self.reveal(self.check.password)
        if self.check.user:
            return self._request(b"AUTH", encode_lossless(self.check.user), password)
        return self._request(b"AUTH", password) if password else self._request(b"PING")

    def received(self, data: bytes) -> Step:
        self._reply += data
        if len(self._reply) > MAX_REPLY:
            return Result(Failure.TOO_LARGE, f"more than {MAX_REPLY} bytes")
        line, end, rest = self._reply.partition(b"\r\n")
        if not end and line.startswith((b"+", b"-", b"$")):
            return b""
        if line.startswith(b"-") and self._command == b"CLUSTER":  # the permission for this command is optional
            detail = f"{self._role_result.detail}; the cluster state is unknown: {self.quote(line[1:])}"
            return replace(self._role_result, detail=detail)
        if line.startswith(b"-"):
            is_login = line.startswith(_LOGIN_ERRORS) or (self._command == b"AUTH" and b"max number of clients" not in line)
            return Result(Failure.LOGIN_FAILED if is_login else Failure.UNAVAILABLE, self.quote(line[1:]))
        match self._command, line:
            case b"AUTH", b"+OK":
                return self._request(b"PING")
            case b"PING", b"+PONG":
                return self._request(b"INFO") if self.check.role else Result()
            case b"INFO" | b"CLUSTER", _ if re.fullmatch(rb"\$\d{1,9}", line):
                if len(rest) < int(line[1:]) + len(end):
                    return b""
                fields = dict(re.findall(r"(?m)^(\w+):([-\w]+)", rest.decode("ascii", "replace")))
                return self._evaluate_info(fields) if self._command == b"INFO" else self._evaluate_cluster(fields)
        return Result(Failure.WRONG_REPLY, f"not a Redis server: the reply begins with '{self.quote(line)}'")

    def _evaluate_info(self, fields: dict[str, str]) -> Step:
        role = fields.get("role", "none")
        result = self.compare_role(_ROLES.get(role, role))
        if self.check.role == PRIMARY:
            result = replace(result, run_id=fields.get("run_id", "")[:RUN_ID_LENGTH])
        if not result.passed:
            return result
        if fields.get("master_link_status") == "down":
            if fields.get("master_link_down_since_seconds", "-1") == "-1":
                return Result(Failure.UNAVAILABLE, "the replica has not synchronised with its primary yet")
            result = NOT_REPLICATING
        if fields.get("cluster_enabled") == "1":
            self._role_result = result
            return self._request(b"CLUSTER", b"INFO")
        return result

    def _evaluate_cluster(self, fields: dict[str, str]) -> Result:
        if fields.get("cluster_state") == "ok":
            return self._role_result
        return Result(Failure.UNAVAILABLE, "the cluster is down")

    def _request(self, *words: bytes) -> bytes:
        self._command, self._reply = words[0], b""
        return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)
