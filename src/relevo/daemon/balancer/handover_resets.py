"""Resets the connections that sync cannot transfer, when their VIP moves to another node.

The new master cannot tell them from connections that are still being synced, so it delays their resets for seconds.

Invariant: connections are reset only after another node has taken over. After a fault or a stop without a peer, they continue
when the VIP returns.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from relevo.api.schema import LONG_TIMEOUT_S
from relevo.daemon.balancer.ipc_messages import ListUntransferable, PlaneResponse
from relevo.daemon.clock import is_set_within
from relevo.daemon.send_resets import ResetSender
from relevo.errors import ControlError
from relevo.fsm.reporting import Incident, Reporter
from relevo.model import Configuration
from relevo.model.problem_kinds import IncidentKind
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.effects import InstanceChanged

STOP_WAIT_S: Final = 3.0
"""The longest time by which the resets delay a stop. It covers the wait for the new master, and two probes."""


class HandoverResets:
    """``call`` sends a request to the balancer process."""

    def __init__(
        self, call: Callable[[ListUntransferable, float], Awaitable[PlaneResponse]], sender: ResetSender, report: Reporter
    ) -> None:
        self.masters: set[str] = set()
        self._call = call
        self._sender = sender
        self._report = report
        self._running = 0
        self._is_idle = asyncio.Event()
        self._is_idle.set()

    def request_for(self, change: InstanceChanged, configuration: Configuration) -> ListUntransferable | None:
        """Record a change of state. If it ends connections, return the request that the caller must pass to ``reset``."""
        if change.state == VrrpState.MASTER:
            self.masters.add(change.name)
            return None
        was_master = change.name in self.masters
        self.masters.discard(change.name)
        if not was_master or configuration.global_defs.lvs_sync_daemon is None:
            return None
        for instance in configuration.vrrp_instances:
            if instance.name == change.name:
                self._running += 1
                self._is_idle.clear()
                vips = frozenset(vip.address for vip in instance.all_addresses)
                return ListUntransferable(vips, has_new_master=change.state == VrrpState.BACKUP)
        return None

    async def reset(self, instance: str, request: ListUntransferable) -> None:
        try:
            connections = (await self._call(request, LONG_TIMEOUT_S)).ended
            if connections and instance not in self.masters:  # the VIPs may have returned meanwhile
                await self._sender.reset(connections)
        except ControlError as error:
            text = f"cannot list the connections that cannot move to the new master: {error}"
            self._report(Incident(text, kind=IncidentKind.CONTINUED))
        finally:
            self._running -= 1
            if not self._running:
                self._is_idle.set()

    async def finish(self) -> None:
        """Call this before the data plane stops, because it translates the resets of local servers."""
        if not await is_set_within(self._is_idle, STOP_WAIT_S):
            text = f"the resets of connections that cannot move to the new master were not confirmed within {STOP_WAIT_S:g} s"
            self._report(Incident(text, kind=IncidentKind.AT_STOP))
