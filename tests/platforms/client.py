"""The client of the real servers in ``network``."""

from __future__ import annotations

import contextlib
import os
import socket
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from tests.platforms.network import Network

TIMEOUT_S: Final = 60
INTERVAL_S: Final = 0.01


class Connection:
    """A TCP connection, and the name of the server that accepted it."""

    def __init__(self, network: Network, address: str, port: int) -> None:
        with network.namespaces.inside("client"):
            self.socket = network.enter_context(socket.create_connection((address, port), TIMEOUT_S))
        self.server = self.socket.recv(100).decode()

    def echo(self, size: int = 16) -> None:
        self.socket.sendall(data := os.urandom(size))
        with self.socket.makefile("rb") as stream:
            if stream.read(size) != data:
                raise ConnectionError("the response differs from the request")


def query_udp(network: Network, address: str, port: int) -> str:
    """Return the name of the server that responds to a datagram."""
    with network.namespaces.inside("client"):
        sock = network.enter_context(socket.socket(type=socket.SOCK_DGRAM))  # it stays open, so that the next has another port
    sock.settimeout(TIMEOUT_S)
    sock.connect((address, port))
    sock.send(b"?")
    return sock.recv(100).decode()


@contextlib.contextmanager
def repeating(request: Callable[[], None]) -> Iterator[Counter[str]]:
    """Repeat a request in a thread during the block, and count "ok" and each kind of error."""
    results: Counter[str] = Counter()
    stop = threading.Event()

    def repeat() -> None:
        while not stop.wait(INTERVAL_S):
            try:
                request()
                results["ok"] += 1
            except OSError as error:
                results[type(error).__name__] += 1

    with ThreadPoolExecutor() as executor:
        running = executor.submit(repeat)
        try:
            yield results
        finally:
            stop.set()
            running.result()
