"""The client's side of each application protocol. Any exception means that the client was not served."""

from __future__ import annotations

import contextlib
import http.client
import re
import socket
from typing import Final

import dns.message

from tests.interop.databases.servers import PASSWORD, USER

TIMEOUT_S: Final = 5.0
"""Long enough for two retransmissions of a SYN."""


class Connection:
    """The constructor logs in and identifies the server."""

    socket_type = socket.SOCK_STREAM
    server: str
    port_at_server = 0
    """The client's port as the server sees it; 0 if the protocol does not report it."""

    def __init__(self, sock: socket.socket) -> None:
        self.sock = sock
        self._log_in()
        self.request()

    def _log_in(self) -> None:
        pass

    def request(self) -> None:
        """Send one request, and wait for its response."""
        raise NotImplementedError

    def receive(self) -> bytes:
        data = self.sock.recv(65536)
        if not data:
            raise ConnectionError("the connection was closed")
        return data

    def quit(self) -> None:
        """Let the server close first where the protocol can, so that the client may use its port again."""

    def _wait_for_close(self) -> None:
        while self.sock.recv(65536):
            pass


class Http(Connection):
    def request(self) -> None:
        self.server, port = self._get("/").read().decode().split()
        self.port_at_server = int(port)

    def download(self) -> None:
        self._get("/download").close()

    def watch(self) -> None:
        self._get("/watch").close()

    def quit(self) -> None:
        self._get("/", "close").read()
        self._wait_for_close()

    def _get(self, path: str, connection: str = "keep-alive") -> http.client.HTTPResponse:
        self.sock.sendall(f"GET {path} HTTP/1.1\r\nHost: example.com\r\nConnection: {connection}\r\n\r\n".encode())
        response = http.client.HTTPResponse(self.sock)
        response.begin()
        assert response.status == 200, response.status
        return response


class Smtp(Connection):
    def _log_in(self) -> None:
        self.server = self.receive().decode().split()[1]

    def request(self) -> None:
        self.sock.sendall(b"NOOP\r\n")
        assert self.receive().startswith(b"250")


class DnsOverTcp(Connection):
    QUERY = dns.message.make_query("example.com", "A").to_wire()

    def request(self) -> None:
        self.server = dns.message.from_wire(self._exchange()).answer[0][0].address

    def _exchange(self) -> bytes:
        self.sock.sendall(len(self.QUERY).to_bytes(2, "big") + self.QUERY)
        length = int.from_bytes(self.sock.recv(2, socket.MSG_WAITALL), "big")
        return self.sock.recv(length, socket.MSG_WAITALL)


class DnsOverUdp(DnsOverTcp):
    socket_type = socket.SOCK_DGRAM

    def _exchange(self) -> bytes:
        """Repeat the query each second from the same port, as TCP repeats a SYN."""
        self.sock.settimeout(1)
        for _ in range(int(TIMEOUT_S)):
            self.sock.send(self.QUERY)
            with contextlib.suppress(TimeoutError):
                return self.receive()
        raise TimeoutError("timed out")


class Sql(Connection):
    def _log_in(self) -> None:
        import pg8000.native

        try:
            self._driver = pg8000.native.Connection(
                USER, password=PASSWORD, database="postgres", sock=self.sock, ssl_context=False
            )
        except Exception:
            # The garbage collector flushes the driver's buffer in any thread, which would wait for the timeout again.
            with contextlib.suppress(OSError):
                self.sock.shutdown(socket.SHUT_RDWR)
            raise

    def request(self) -> None:
        # Only a primary can assign a transaction ID.
        (row,) = self._driver.run("SELECT host(inet_server_addr()), inet_client_port(), txid_current()")
        self.server, self.port_at_server, _ = row

    def begin(self) -> None:
        self._driver.run("BEGIN; SELECT pg_advisory_xact_lock(pg_backend_pid())")

    def insert(self, value: str) -> None:
        self._driver.run(f"INSERT INTO writes VALUES ('{value}')")  # a parameter would cost two more round trips

    def listen(self) -> None:
        self._driver.run("LISTEN jobs")

    def quit(self) -> None:
        self.sock.sendall(b"X\0\0\0\4")  # the driver would close first after this Terminate message
        self._wait_for_close()


class Resp(Connection):
    """The Redis serialisation protocol."""

    def _log_in(self) -> None:
        self._run(f"AUTH {PASSWORD}")
        port, self.server = re.search(r" addr=\S+:(\d+) laddr=(\S+):", self._run("CLIENT INFO")).groups()
        self.port_at_server = int(port)

    def request(self) -> None:
        self._run("INCR orders")

    def begin(self) -> None:
        self._run("MULTI")

    def subscribe(self) -> None:
        self._run("SUBSCRIBE jobs")

    def quit(self) -> None:
        self._run("QUIT")
        self._wait_for_close()

    def _run(self, command: str) -> str:
        self.sock.sendall(f"{command}\r\n".encode())
        reply = self.receive().decode()
        if reply.startswith("-"):
            raise RequestRejected(reply.strip())
        return reply


class RespAtVip(Resp):
    """A server that has the VIP itself reports that as its address, so ``LocalRedis`` also announces the node's."""

    def _log_in(self) -> None:
        super()._log_in()
        self.server = self._run("CONFIG GET replica-announce-ip").split()[-1]


class RequestRejected(Exception):
    """The server has responded with an error, and the connection remains open."""
