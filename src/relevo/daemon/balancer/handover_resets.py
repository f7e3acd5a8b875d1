"""Resets the connections that sync cannot transfer, when their VIP moves to another node.

The new master cannot tell them from connections that are still being synced, so it delays their resets for seconds.

Invariant: connections are reset only after another node has taken over. After a fault or a stop without a peer, they continue
when the VIP returns.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from relevo.api.request import LONG_TIMEOUT_S
from relevo.daemon.balancer.ipc_messages import ListUntransferable, PlaneResponse
from relevo.daemon.component import Daemon
from relevo.daemon.send_resets import ResetSender
from relevo.errors import ControlError
from relevo.fsm.reporting import Incident, Reporter
from relevo.model.problem_kinds import IncidentKind
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.effects import InstanceChanged

STOP_WAIT_S: Final = 3.0
"""The longest time by which the resets delay a stop. It covers the wait for the new master, and two probes."""


Call = Callable[[ListUntransferable, float], Awaitable[PlaneResponse]]


class HandoverResets:
    """``call`` sends a request to the balancer process."""

    def __init__(self, daemon: Daemon, call: Call, sender: ResetSender, report: Reporter) -> None:
        self.masters: set[str] = set()
        self._daemon = daemon
        self._call = call
        self._sender = sender
        self._report = report
        self._tasks: set[asyncio.Task[None]] = set()

    def follow(self, change: InstanceChanged) -> None:
        """Record a change of state, and reset the connections that it ends."""
        if change.state == VrrpState.MASTER:
            self.masters.add(change.name)
            return
        was_master, configuration = change.name in self.masters, self._daemon.configuration
        self.masters.discard(change.name)
        if not was_master or configuration.global_defs.lvs_sync_daemon is None:
            return
        if instance := next((each for each in configuration.vrrp_instances if each.name == change.name), None):
            vips = frozenset(vip.address for vip in instance.all_addresses)
            request = ListUntransferable(vips, has_new_master=change.state == VrrpState.BACKUP)
            task = self._daemon.start_task(self._reset(change.name, request), "resets after a handover")
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _reset(self, instance: str, request: ListUntransferable) -> None:
        try:
            connections = (await self._call(request, LONG_TIMEOUT_S)).ended
            if connections and instance not in self.masters:  # the VIPs may have returned meanwhile
                await self._sender.reset(connections)
        except ControlError as error:
            text = f"cannot list the connections that cannot move to the new master: {error}"
            self._report(Incident(text, kind=IncidentKind.CONTINUED))

    async def finish(self) -> None:
        """Call this before the data plane stops, because it translates the resets of local servers."""
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=STOP_WAIT_S)
        if self._tasks:
            text = f"the resets of connections that cannot move to the new master were not confirmed within {STOP_WAIT_S:g} s"
            self._report(Incident(text, kind=IncidentKind.AT_STOP))
