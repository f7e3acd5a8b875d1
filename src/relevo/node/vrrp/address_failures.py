"""What a virtual router does when the kernel refuses one of its addresses: it lets another node try, and else serves without it.

::

    refused ─▶ FAULT ── an advert of another master ──▶ FAULT: that one has the addresses
                 │
                 └──── silence, longer than a backup waits ──▶ master without them, of the lowest priority

If no other node takes over, such a master is better than none: it has the other addresses. Every ten seconds a *trial* finds out
whether the kernel accepts the refused ones by now.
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
"""Seconds between trials whether the kernel would take the addresses by now."""


class Placing:
    """What was refused to one virtual router, and whether it is master all the same."""

    def __init__(self) -> None:
        self.refused: dict[SetAddress, str] = {}
        self.tries = False
        """Whether a trial is under way."""
        self._try_at: float | None = None
        self._alone_at: float | None = None  # nobody else is master then, unless an advert comes before
        self._tolerated = False  # whether it may be master without the refused addresses

    @property
    def fault(self) -> Fault | None:
        """The fault, while another node may be master."""
        return Fault(FaultKind.ADDRESS, next(iter(self.refused.values()))) if self.refused and not self._tolerated else None

    def priority(self, wanted: int) -> int:
        """Return the priority to advertise."""
        return min(wanted, PRIORITY_LAST_RESORT) if self.refused and self._tolerated else wanted

    def refuse(self, address: SetAddress, reason: str, instance: VrrpInstance, now: float) -> None:
        """Record a refusal."""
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
        """Begin a trial, or be master without the addresses, when it is time; return whether the latter has changed."""
        if self._alone_at is not None and self._alone_at <= now:
            self._alone_at, self._tolerated = None, True
            return True
        if self._try_at is not None and self._try_at <= now:
            self._try_at, self.tries = None, True
        return False

    def confirm(self) -> None:
        """End the fault after a successful trial. A failed one has called ``refuse`` before, which clears ``tries``."""
        if self.tries:
            self.forget()

    def observe(self, world: World) -> None:
        """Forget what is there now, and what was for an interface that is gone."""
        if not self.refused:
            return
        present, links = {observed.set for observed in world.addresses}, {link.index for link in world.links.values()}
        self.refused = {
            address: why for address, why in self.refused.items() if address not in present and address.index in links
        }
        if not self.refused:
            self.forget()

    def hasten(self, now: float) -> None:
        """Try at once, because the network has changed."""
        if self._try_at is not None:
            self._try_at = now

    def forget(self) -> None:
        """Forget everything that was refused."""
        self.refused.clear()
        self.tries = self._tolerated = False
        self._try_at = self._alone_at = None

    def _wait(self, instance: VrrpInstance, now: float) -> None:
        """Wait for as long as a backup does, and a second more: the others may find the same out first."""
        down = master_down_s(instance.version, instance.priority, instance.advert_interval_s, instance.down_timer_adverts)
        self._alone_at = now + down + 1.0
