"""Sends extra adverts when heartbeats fail, so that a backup can distinguish that from a dead master in time."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from relevo.fsm.vrrp import State
from relevo.node.vrrp.effects import Effect
from relevo.node.vrrp.shared_context import VrrpContext

DURATION_S: Final = 0.5
"""The adverts continue until a backup that detected the failure one heartbeat later has also decided."""
INTERVAL_S: Final = 0.025


class FastAdverts:
    def __init__(self, context: VrrpContext) -> None:
        self._context = context
        self._names: Collection[str] = ()
        self._until = 0.0
        self.send_at: float | None = None

    def start(self, names: Collection[str], now: float) -> None:
        self._names, self.send_at, self._until = names, now, now + DURATION_S

    def expire(self, now: float) -> list[Effect]:
        if self.send_at is None or self.send_at > now:
            return []
        self.send_at = now + INTERVAL_S if now < self._until else None
        routers = filter(None, map(self._context.routers.get, self._names))
        masters = (router for router in routers if router.machine.state is State.MASTER)
        return [packet for router in masters for packet in router.send(router.machine.priority)]
