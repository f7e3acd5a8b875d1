"""Handles a virtual router of which the kernel rejects every VIP: it lets another node take over, or else is master without them.

::

    all rejected ─▶ FAULT ── an advert from another master ──▶ FAULT: that node has the addresses
                      │
                      └──── no advert for longer than a backup waits ──▶ master without them, at the lowest priority

Every ten seconds a retry checks whether the kernel now accepts one of them.

A master that has any of its VIPs keeps its state and priority, as in keepalived, and so does a member of a sync group. The other
nodes may reject the same address, and adverts cannot show that. A fault would interrupt the working VIPs, and the lowest priority
on every node would disable the weights of trackers. The exception is a VIP that the master has had until now, which indicates a
local fault. The router then has the lowest priority but no fault, so that it serves the other VIPs until a backup preempts it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from relevo.fsm.base import earliest
from relevo.fsm.fault_kinds import Fault, FaultKind
from relevo.fsm.vrrp.timers import master_down_s
from relevo.model import VrrpInstance
from relevo.model.vrrp import PRIORITY_LAST_RESORT
from relevo.node.vrrp.inputs import InterfaceAddress, NetworkState

RETRY_INTERVAL_S: Final = 10.0
"""Seconds between retries of the rejected addresses."""


class AddressFailures:
    """The rejected addresses of one virtual router, and whether it may be master without them."""

    def __init__(self) -> None:
        self.rejected: tuple[InterfaceAddress, ...] = ()  # all VIPs, a lost one, or none
        self.is_partial = False  # whether it is a lost one
        self._reason = ""
        self.is_retrying = False
        self._retry_at: float | None = None
        self._tolerate_at: float | None = None  # without an advert by this time, no other node is master
        self._tolerated = False  # whether it may be master without the rejected addresses

    @property
    def fault(self) -> Fault | None:
        """The fault, while another node may be master."""
        return Fault(FaultKind.VIRTUAL_ADDRESS, self._reason) if self.rejected and not self._tolerated else None

    def priority(self, wanted: int) -> int:
        """Return the priority to advertise."""
        return min(wanted, PRIORITY_LAST_RESORT) if self.rejected and self._tolerated else wanted

    def record_failure(self, vips: Iterable[InterfaceAddress], reason: str, instance: VrrpInstance, now: float) -> None:
        """Record that the kernel has rejected all ``vips``, the last of them for ``reason``."""
        if self.is_partial:
            self.reset()
        self.rejected, self._reason = tuple(vips), reason
        self.is_retrying, self._retry_at = False, now + RETRY_INTERVAL_S
        if not self._tolerated and self._tolerate_at is None:
            self._wait(instance, now)

    def record_loss(self, vip: InterfaceAddress, now: float) -> None:
        """Record that the kernel rejects one of several VIPs, which it has accepted before."""
        self.reset()
        self.rejected, self._retry_at = (vip,), now + RETRY_INTERVAL_S
        self.is_partial = self._tolerated = True

    def record_other_master(self, instance: VrrpInstance, now: float) -> None:
        if self.rejected and not self.is_partial:
            self._tolerated = False
            self._wait(instance, now)

    def deadline(self) -> float | None:
        return earliest((self._retry_at, self._tolerate_at))

    def expire(self, now: float) -> bool:
        """Start a retry, or allow MASTER state without the addresses, when due; return whether the latter has happened."""
        if self._tolerate_at is not None and self._tolerate_at <= now:
            self._tolerate_at, self._tolerated = None, True
            return True
        if self._retry_at is not None and self._retry_at <= now:
            self._retry_at, self.is_retrying = None, True
        return False

    def confirm(self) -> None:
        """Clear the fault after a successful retry. After a failed one, ``record_failure`` has cleared ``is_retrying``."""
        if self.is_retrying:
            self.reset()

    def observe(self, network: NetworkState) -> None:
        """Clear the fault if one of the addresses now exists, or if its interface is gone."""
        if not self.rejected:
            return
        present, links = {observed.set for observed in network.addresses}, {link.index for link in network.links.values()}
        if any(address in present or address.index not in links for address in self.rejected):
            self.reset()

    def retry_now(self, now: float) -> None:
        """Retry immediately, because the network has changed."""
        if self._retry_at is not None:
            self._retry_at = now

    def reset(self) -> None:
        self.rejected = ()
        self.is_retrying = self.is_partial = self._tolerated = False
        self._retry_at = self._tolerate_at = None

    def _wait(self, instance: VrrpInstance, now: float) -> None:
        """Wait for the master-down interval plus one second, because the other nodes may hit the same failure first."""
        down = master_down_s(instance.version, instance.priority, instance.advert_interval_s, instance.down_timer_adverts)
        self._tolerate_at = now + down + 1.0
