"""Invariants 2, 3 and 5 of the writer selection, judged only by the inputs and the table of one node.

``writer_cluster`` checks invariant 1 after each table operation. Invariants 4 and 6 concern a whole scenario.
"""

from __future__ import annotations

from collections.abc import Set

from relevo.model import Endpoint
from relevo.model.server_states import Failure

PRIMARY, REPLICA, STOPPED, SILENT, FULL = ROLES = (
    None,
    Failure.STATUS,
    Failure.CONNECTION_REFUSED,
    Failure.TIMEOUT,
    Failure.UNAVAILABLE,
)
PASSES_BESIDE_WRITER = 3
"""A server that has passed so often, alternating with the writer, was certainly a primary at the same time."""


class Invariants:
    def __init__(self) -> None:
        self._outdated: set[Endpoint] = set()
        self.restart_daemon()

    def restart_daemon(self) -> None:
        self._writer: Endpoint | None = None  # the last server that has received new connections
        self._is_serving = self._has_sessions = False
        self._results: dict[Endpoint, Failure | None] = {}
        self._promotable: set[Endpoint] = set()
        self.restart_balancer()

    def restart_balancer(self) -> None:
        self._passes_beside: dict[Endpoint, int] = {}
        self._passed_after_writer: set[Endpoint] = set()

    def permit(self, server: Endpoint) -> None:
        """The server has been a replica, or an operator or a peer has decided for it."""
        self._promotable.add(server)
        self._outdated.discard(server)

    def record_result(self, server: Endpoint, role: Failure | None) -> None:
        self._results[server] = role
        if role is REPLICA:
            self.permit(server)
        if not self._is_serving or (server == self._writer and role is not PRIMARY):
            self.restart_balancer()
        elif role is not PRIMARY:
            self._passes_beside.pop(server, None)
            self._passed_after_writer.discard(server)
        elif server != self._writer:
            self._passed_after_writer.add(server)
        else:
            for other in self._passed_after_writer - self._promotable:
                self._passes_beside[other] = self._passes_beside.get(other, 0) + 1
                if self._passes_beside[other] >= PASSES_BESIDE_WRITER:
                    self._outdated.add(other)
            self._passed_after_writer = set()

    def record_outdated_on_peers(self, servers: Set[Endpoint]) -> None:
        """A peer has used another writer beside these servers, so this node may end their sessions."""
        if self._writer in servers:
            self._is_serving = self._has_sessions = False

    def check(self, serving: Set[Endpoint], installed: Set[Endpoint], disabled: Set[Endpoint], claimed: Set[Endpoint]) -> None:
        """An operator has removed or overridden the ``disabled`` servers. Peers use the ``claimed`` ones."""
        writer, role = self._writer, self._results.get(self._writer)
        for server in claimed - {writer}:
            self.permit(server)
        self._outdated -= disabled
        if writer not in disabled and claimed <= {writer}:
            if self._has_sessions and not installed:
                assert role is REPLICA, "invariant 2: the writer has lost its sessions without a successor"
            if self._is_serving and writer not in serving and role in (PRIMARY, FULL):
                assert role is FULL, "invariant 3: a writer that passes has lost its clients"
                assert self._promotable - {writer}, "invariant 3: a full writer has lost its clients without a promotion"
        if not disabled:
            assert not serving & self._outdated, "invariant 5: an outdated primary is the writer"
        if serving - {writer}:
            (self._writer,) = serving
            self.restart_balancer()
        self._outdated -= serving
        self._promotable -= serving
        self._is_serving, self._has_sessions = bool(serving), self._writer in installed
