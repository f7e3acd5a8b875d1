"""The peer table: one row for each peer address, with everything that this node knows about that peer."""

from __future__ import annotations

from collections.abc import Iterable
from typing import ClassVar

from relevo.fsm.heartbeat import PeerLiveness
from relevo.node.vrrp.effects import Effect


class PeerTable:
    """The engine passes each input to this component before the heartbeat components."""

    INPUTS: ClassVar[tuple[type, ...]] = (PeerLiveness,)

    def __init__(self) -> None:
        self._heartbeats: dict[str, PeerLiveness] = {}

    def heartbeats(self) -> Iterable[PeerLiveness]:
        """Return the heartbeat status of each peer that has one. A lost peer keeps its last status."""
        return self._heartbeats.values()

    def receive(self, observed: PeerLiveness, now: float) -> list[Effect]:
        self._heartbeats[observed.address] = observed
        return []

    def deadline(self) -> float | None:
        return None

    def expire(self, now: float) -> list[Effect]:
        return []
