"""Handles an address that the kernel rejects: the virtual router lets another node take over, or else serves without it.

::

    rejected ─▶ FAULT ── an advert from another master ──▶ FAULT: that node has the addresses
                  │
                  └──── no advert for longer than a backup waits ──▶ master without them, at the lowest priority

If no other node takes over, such a master is better than none, because it has the other addresses. Every ten seconds a trial
checks whether the kernel now accepts the rejected ones.
"""

from __future__ import annotations

from typing import Final

from relevo.fsm.base import earliest
from relevo.fsm.faults import Fault, FaultKind
from relevo.fsm.vrrp.timers import master_down_s
from relevo.model import VrrpInstance
from relevo.model.vrrp import PRIORITY_LAST_RESORT
from relevo.node.vrrp.inputs import SetAddress, World

TRY_S: Final = 10.0
"""Seconds between trials of the rejected addresses."""


class Placing:
    """The rejected addresses of one virtual router, and whether it may be master without them."""

    def __init__(self) -> None:
        self.refused: dict[SetAddress, str] = {}
        self.tries = False
        """Whether a trial is in progress."""
        self._try_at: float | None = None
        self._alone_at: float | None = None  # without an advert by this time, no other node is master
        self._tolerated = False  # whether it may be master without the rejected addresses

    @property
    def fault(self) -> Fault | None:
        """The fault, while another node may be master."""
        return Fault(FaultKind.ADDRESS, next(iter(self.refused.values()))) if self.refused and not self._tolerated else None

    def priority(self, wanted: int) -> int:
        """Return the priority to advertise."""
        return min(wanted, PRIORITY_LAST_RESORT) if self.refused and self._tolerated else wanted

    def refuse(self, address: SetAddress, reason: str, instance: VrrpInstance, now: float) -> None:
        """Record that the kernel rejected an address."""
        self.refused[address] = reason
        self.tries, self._try_at = False, now + TRY_S
        if not self._tolerated and self._alone_at is None:
            self._wait(instance, now)

    def heard(self, instance: VrrpInstance, now: float) -> None:
        """Record that another node is master."""
        if self.refused:
            self._tolerated = False
            self._wait(instance, now)

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        return earliest((self._try_at, self._alone_at))

    def expire(self, now: float) -> bool:
        """Start a trial, or allow MASTER state without the addresses, when due; return whether the latter has happened."""
        if self._alone_at is not None and self._alone_at <= now:
            self._alone_at, self._tolerated = None, True
            return True
        if self._try_at is not None and self._try_at <= now:
            self._try_at, self.tries = None, True
        return False

    def confirm(self) -> None:
        """Clear the fault after a successful trial. After a failed one, ``refuse`` has already cleared ``tries``."""
        if self.tries:
            self.forget()

    def observe(self, world: World) -> None:
        """Forget the rejected addresses that now exist, and those whose interface is gone."""
        if not self.refused:
            return
        present, links = {observed.set for observed in world.addresses}, {link.index for link in world.links.values()}
        self.refused = {
            address: why for address, why in self.refused.items() if address not in present and address.index in links
        }
        if not self.refused:
            self.forget()

    def hasten(self, now: float) -> None:
        """Retry immediately, because the network has changed."""
        if self._try_at is not None:
            self._try_at = now

    def forget(self) -> None:
        """Forget all rejected addresses."""
        self.refused.clear()
        self.tries = self._tolerated = False
        self._try_at = self._alone_at = None

    def _wait(self, instance: VrrpInstance, now: float) -> None:
        """Wait for the master-down interval plus one second, because the other nodes may hit the same failure first."""
        down = master_down_s(instance.version, instance.priority, instance.advert_interval_s, instance.down_timer_adverts)
        self._alone_at = now + down + 1.0
