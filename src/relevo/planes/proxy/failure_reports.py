"""Passive health detection in the proxy: collects the servers whose connection attempts fail, for the balancer."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from relevo.model.service_table import ServerKey
from relevo.planes.user_space_table import Assignment

SLOW_CONNECT_S: Final = 1.0
"""A server is reported when an attempt has taken this long, which is when TCP first retransmits its SYN."""


class FailureReports:
    """The servers with failed or slow attempts that the balancer has not received yet."""

    def __init__(self) -> None:
        self._servers: dict[ServerKey, None] = {}
        self._receiver: Callable[[list[ServerKey]], None] | None = None

    def add(self, assignment: Assignment) -> None:
        self._servers[assignment.service.entry.key, assignment.server.entry.endpoint] = None
        self._deliver()

    def request(self, receiver: Callable[[list[ServerKey]], None]) -> None:
        """Call ``receiver`` once, as soon as there is a server to report. It replaces an earlier receiver."""
        self._receiver = receiver
        self._deliver()

    def _deliver(self) -> None:
        if self._servers and self._receiver is not None:
            receiver, servers = self._receiver, list(self._servers)
            self._receiver, self._servers = None, {}
            receiver(servers)
