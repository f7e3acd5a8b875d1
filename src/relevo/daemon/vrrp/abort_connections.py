"""The VRRP process's part of ``reset_connections``: aborts the sockets on a VIP while the kernel can still send their resets.

Invariants:

- A connection is aborted only in the step that releases its VIP, so an aborted failover ends none.
- If its instance changes state, it is aborted only after a successor has taken over at this node's request. After a fault, a
  split brain or a stop without a successor, the VIP may return with its sessions intact.
- This work takes at most about ``LIMIT_S`` in any second. ``daemon.local_connections`` ends the connections that remain.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterable
from typing import Final

from relevo.fsm.events import Log
from relevo.fsm.reporting import Incident, Reportable
from relevo.host.network.netlink import describe
from relevo.host.sockets.abort_socket import abort_connections
from relevo.model import Configuration
from relevo.model.local_connections import ResetScope
from relevo.model.problem_kinds import IncidentKind
from relevo.node.vrrp.effects import Effect, InstanceChanged, LocalAddresses, RemoveAddress, VipsHandedOver
from relevo.node.vrrp.inputs import NetworkState
from relevo.observe.event_history import EventState

LIMIT_S: Final = 0.05
"""Half of the time after which the process counts as stalled, and enough for about 2,000 connections."""


class ConnectionAborter:
    def __init__(self, configuration: Configuration, report: Callable[[Reportable], None]) -> None:
        self._scope = ResetScope(configuration)
        self._report = report
        self._remaining_s = LIMIT_S
        self._renewed_at = -math.inf

    def configure(self, configuration: Configuration) -> None:
        """Call this after the effects of a reload, so that the previous scope applies to the VIPs that the reload removes."""
        self._scope = ResetScope(configuration)

    def abort(self, effects: Iterable[Effect], network: NetworkState) -> None:
        """Abort the connections of the VIPs that ``effects`` are about to release."""
        addresses = self._released(effects, network)
        if not addresses:
            return
        started_at = time.monotonic()
        if started_at - self._renewed_at >= 1:
            self._remaining_s, self._renewed_at = LIMIT_S, started_at
        if self._remaining_s <= 0:
            return
        names = ", ".join(sorted(addresses))
        aborted = 0
        try:
            for count in abort_connections(addresses, self._scope):
                aborted += count
                if time.monotonic() - started_at >= self._remaining_s:
                    break
        except OSError as error:
            self._report(Incident(f"cannot abort the connections of {names}: {describe(error)}", kind=IncidentKind.CONTINUED))
        self._remaining_s -= time.monotonic() - started_at
        if aborted:
            self._report(Log(f"Aborted local connections before the release of {names}: {aborted}"))

    def _released(self, effects: Iterable[Effect], network: NetworkState) -> set[str]:
        """Omit a VIP that only moves to another interface or prefix, and one whose resets could not leave the node."""
        removed = set()
        changed, handed_over = set(), set()
        kept: frozenset[str] | None = None
        for effect in effects:
            if isinstance(effect, RemoveAddress) and effect.address.address in self._scope.instances:
                removed.add(effect.address.address)
            elif isinstance(effect, InstanceChanged) and effect.state != EventState.DELETED:
                changed.add(effect.name)
            elif isinstance(effect, VipsHandedOver):
                handed_over.add(effect.name)
            elif isinstance(effect, LocalAddresses):
                kept = effect.addresses
        if kept is None:  # the VIPs of this node have not changed
            return set()
        may_return = changed - handed_over
        leaving = (address for address in removed - kept if self._scope.instances[address].name not in may_return)
        return {address for address in leaving if self._has_carrier(address, network)}

    def _has_carrier(self, address: str, network: NetworkState) -> bool:
        link = network.links.get(self._scope.client_interface(address))
        return link is not None and link.up
