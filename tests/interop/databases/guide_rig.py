"""Runs the examples of the guide "Databases" on the LAN of ``maintenance_rig``, with clients that write."""

from __future__ import annotations

import contextlib
import itertools
import socket
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, NamedTuple

from pg8000.native import Connection, Error

from tests.interop.databases.servers import LIMIT_S, PASSWORD, USER, Postgres, Server
from tests.netns.maintenance_rig import VIP, DirectRoutingSite
from tests.support.clients import repeating
from tests.support.site import Node
from tests.support.waiting import wait_until
from tests.unit.docs.code_blocks import database_services

WRITE_INTERVAL_S, CLIENT_TIMEOUT_S = 0.05, 2.0


def start_example(rig: DirectRoutingSite, node: Node, plane: str, marker: str) -> None:
    """Start a node with the first example that has this text. The rig has its own instance, addresses and credentials."""
    example = database_services(marker)
    (password := rig.directory / "password").touch(0o600)
    password.write_text(PASSWORD)
    changes = {"192.0.2.80": VIP, "10.0.0.": "10.73.0.1", "user relevo": f"user {USER}", "/etc/relevo/check.password": password}
    for old, new in changes.items():
        example = example.replace(old, str(new))
    rig.start(node, plane, edit=lambda text: text.partition("virtual_server")[0] + example)


def start_servers(rig: DirectRoutingSite, kind: type[Server]) -> list[Any]:
    """Start a server on each host of the rig; the first is the primary."""
    servers: list[Server] = []
    for host in rig.servers:
        inside = partial(rig.inside, host.address)
        servers.append(rig.enter_context(kind(host.address, primary=servers[0] if servers else None, inside=inside)))
    return servers


def prepare_writes(primary: Postgres, *replicas: Postgres) -> None:
    primary.run("CREATE TABLE writes (value text)")
    for server in (primary, *replicas):
        server.prepend_access_rule("host all postgres all trust")  # SCRAM would slow the clients down


def write_postgres(sock: socket.socket, value: str) -> Iterator[str]:
    """Yield the address of the server, and then write the value."""
    with Connection("postgres", sock=sock, ssl_context=False) as connection:
        yield connection.run("SELECT host(inet_server_addr())")[0][0]
        connection.run("INSERT INTO writes VALUES (:value)", value=value)


def write_redis(sock: socket.socket, value: str) -> Iterator[str]:
    sock.sendall(f"AUTH {PASSWORD}\r\nCONFIG GET bind\r\nSADD writes {value}\r\nQUIT\r\n".encode())
    with sock.makefile() as reply:
        lines = reply.read().splitlines()
    yield from lines[5:6]
    if lines[6:7] != [":1"]:
        raise ConnectionError(lines)


class Write(NamedTuple):
    value: str
    server: str
    at: float


class WritingClient(contextlib.ExitStack):
    """Opens a connection for each write. ``reached`` has the server of every connection, even if its write has failed."""

    def __init__(self, rig: DirectRoutingSite, port: int, write: Callable[[socket.socket, str], Iterator[str]]) -> None:
        super().__init__()
        self.reached: list[str] = []
        self.acknowledged: list[Write] = []
        self._host = rig.client
        self._port = port
        self._write = write
        self._values = (f"{port}-{number}" for number in itertools.count())
        self.enter_context(repeating(self._write_once, WRITE_INTERVAL_S))

    def _write_once(self) -> None:
        with contextlib.suppress(OSError, Error), self._host.socket() as sock:
            sock.settimeout(CLIENT_TIMEOUT_S)
            sock.connect((VIP, self._port))
            for server in self._write(sock, value := next(self._values)):
                self.reached.append(server)
            self.acknowledged.append(Write(value, self.reached[-1], time.monotonic()))

    def await_writes(self, count: int, server: str = "") -> None:
        """Wait for this many further writes; with ``server``, for consecutive ones on that server."""
        start = len(self.acknowledged)

        def has_written() -> bool:
            return sum(server in ("", write.server) for write in self.acknowledged[start:][-count:]) == count

        wait_until(has_written, LIMIT_S, f"{count} writes on {server or 'any server'} through port {self._port}")

    def successive_servers(self) -> list[str]:
        return [server for server, _ in itertools.groupby(self.reached)]
