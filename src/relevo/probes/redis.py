"""REDIS_CHECK: Redis or Valkey accepts the login, replies to PING, and reports its role. The replies use RESP2.

─▶ AUTH [user] password     ◀─ +OK
─▶ PING                     ◀─ +PONG          -LOADING … while the server reads its data
─▶ INFO replication         ◀─ $length, and that many bytes with the line role:master or role:slave
"""

from __future__ import annotations

import re
from typing import Final

from relevo.fsm.check import Failure, Result
from relevo.model.checks import PRIMARY, REPLICA, RedisCheck
from relevo.non_utf8 import encode_lossless
from relevo.probes.database import DatabaseExchange
from relevo.probes.probe_protocol import SocketOptions, Step, exchange_for

MAX_REPLY: Final = 65_536
"""Maximum reply size in bytes. INFO has one line for each replica."""
_ROLES: Final = {b"master": PRIMARY, b"slave": REPLICA}
_LOGIN_ERRORS: Final = (b"-NOAUTH", b"-WRONGPASS", b"-NOPERM", b"-DENIED")


@exchange_for(RedisCheck)
class RedisExchange(DatabaseExchange[RedisCheck]):
    _command = b""
    _reply = b""

    @property
    def socket_options(self) -> SocketOptions:
        return SocketOptions.of(self.check)

    def opened(self) -> Step:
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
        if line.startswith(b"-"):
            is_login = line.startswith(_LOGIN_ERRORS) or (self._command == b"AUTH" and b"max number of clients" not in line)
            return Result(Failure.LOGIN if is_login else Failure.UNAVAILABLE, self.quote(line[1:]))
        match self._command, line:
            case b"AUTH", b"+OK":
                return self._request(b"PING")
            case b"PING", b"+PONG":
                return self._request(b"INFO", b"replication") if self.check.role else Result()
            case b"INFO", _ if re.fullmatch(rb"\$\d{1,9}", line):
                if len(rest) < int(line[1:]) + len(end):
                    return b""
                role = re.search(rb"(?m)^role:(\w+)", rest)
                return self.compare_role(_ROLES.get(role[1], role[1].decode()) if role else "none")
        return Result(Failure.REPLY, f"not a Redis server: the reply begins with '{self.quote(line)}'")

    def _request(self, *words: bytes) -> bytes:
        self._command, self._reply = words[0], b""
        return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)
