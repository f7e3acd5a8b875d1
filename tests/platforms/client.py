"""The client of the real servers in ``network``."""

from __future__ import annotations

import os
import socket
from typing import Final

from tests.platforms.network import GuideNetwork

TIMEOUT_S: Final = 60


class Connection:
    """A TCP connection, and the name of the server that accepted it."""

    def __init__(self, network: GuideNetwork, address: str, port: int) -> None:
        with network.inside("client"):
            self.socket = network.enter_context(socket.create_connection((address, port), TIMEOUT_S))
        self.server = self.socket.recv(100).decode()

    def echo(self, size: int = 16) -> None:
        self.socket.sendall(data := os.urandom(size))
        with self.socket.makefile("rb") as stream:
            if stream.read(size) != data:
                raise ConnectionError("the response differs from the request")


def query_udp(network: GuideNetwork, address: str, port: int) -> str:
    """Return the name of the server that responds to a datagram."""
    with network.inside("client"):
        sock = network.enter_context(socket.socket(type=socket.SOCK_DGRAM))  # it stays open, so that the next has another port
    sock.settimeout(TIMEOUT_S)
    sock.connect((address, port))
    sock.send(b"?")
    return sock.recv(100).decode()
