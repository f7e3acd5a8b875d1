"""Tracking: computes the faults and the effective priority of an instance from its trackers.

A tracker adjusts the priority of its instance as follows:

    ============================  =======  =======
    weight                        is up    is down
    ============================  =======  =======
    20                            +20      0
    -20                           0        -20
    20 reverse                    -20      0
    -20 reverse                   0        +20
    0                             0        FAULT
    0 reverse                     FAULT    0
    ============================  =======  =======

A tracked file contains a number, which is multiplied by the weight; a product of -254 or less means FAULT. With weight 0, any
non-zero number means FAULT, or zero if reversed. This follows keepalived's source (``initialise_tracking_priorities``); its
manual is ambiguous (keepalived.conf(5), "track_interface", "track_script", "track_file").
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

import msgspec

from relevo.fsm.fault_kinds import Fault, FaultKind
from relevo.model import Tracked, TrackerKind
from relevo.model.tracker_kinds import PassesOn
from relevo.model.vrrp import PRIORITY_OWNER

FILE_FAULT_THRESHOLD: Final = -254
"""A file's number times its weight causes FAULT at or below this value."""
MAX_FILE_WEIGHT: Final = 253
"""The maximum priority adjustment of a file."""

TrackerReader = Callable[[Tracked], int | None]
"""Returns a tracker's current value: 0 for down, 1 for up, or the number in a file; ``None`` if it is unknown."""

_FAULTS: Final = {
    TrackerKind.INTERFACE: (FaultKind.INTERFACE_DOWN, FaultKind.INTERFACE_UP),
    TrackerKind.SCRIPT: (FaultKind.SCRIPT_FAILED, FaultKind.SCRIPT_SUCCEEDED),
    TrackerKind.PROCESS: (FaultKind.PROCESS_MISSING, FaultKind.PROCESS_RUNNING),
    TrackerKind.BFD: (FaultKind.BFD_DOWN, FaultKind.BFD_UP),
    TrackerKind.VIRTUAL_SERVER: (FaultKind.VIRTUAL_SERVER_DOWN, FaultKind.VIRTUAL_SERVER_UP),
}
"""The faults of a tracker that is down, and of a reversed tracker that is up."""


class TrackerEffect(msgspec.Struct, frozen=True):
    """The effect of one tracker on an instance: a priority adjustment or a fault. ``value`` is as in ``TrackerReader``."""

    tracked: Tracked
    value: int | None
    weight: int = 0
    fault: Fault | None = None

    @property
    def fails(self) -> bool:
        """Whether the tracker is known to lower the priority. A file has no best value, so any negative weight fails."""
        best = 0 if self.tracked.kind is TrackerKind.FILE else max(0, _signed(self.tracked))
        return self.value is not None and self.weight < best

    @property
    def is_adverse(self) -> bool:
        """Whether the tracker lowers the priority or causes FAULT."""
        return self.fails or self.is_service_down or self.fault is not None

    @property
    def is_service_down(self) -> bool:
        return self.tracked.passes_on is PassesOn.ALL_NODES and self.value == 0


class TrackingResult(msgspec.Struct, frozen=True):
    """The faults and effective priority of an instance, and whether a weighted tracker is ``failing``."""

    faults: tuple[Fault, ...]
    priority: int
    failing: bool = False


def tracker_effect(tracked: Tracked, value: int | None) -> TrackerEffect:
    if value is None:  # an unknown value does not affect the priority
        return TrackerEffect(tracked, value)
    if tracked.kind is TrackerKind.FILE:
        return _file_effect(tracked, value)
    up = bool(value)
    if tracked.passes_on is PassesOn.ALL_NODES:  # the node lowers the priority: see ``node.vrrp.takeover_offers``
        return TrackerEffect(tracked, value)
    if tracked.passes_on is PassesOn.ONE_NODE:
        return TrackerEffect(tracked, value, fault=None if up else Fault(FaultKind.ROLE_MISSING, tracked.name))
    if tracked.weight == 0:
        if_down, if_up = _FAULTS[tracked.kind]
        is_fault = up if tracked.reverse else not up
        return TrackerEffect(tracked, value, fault=Fault(if_up if up else if_down, tracked.name) if is_fault else None)
    applies = up if tracked.weight > 0 else not up  # the configured sign selects the state; `reverse` only negates the amount
    return TrackerEffect(tracked, value, _signed(tracked) if applies else 0)


def _file_effect(tracked: Tracked, value: int) -> TrackerEffect:
    if tracked.weight == 0:
        is_fault = value == 0 if tracked.reverse else value != 0
        product = FILE_FAULT_THRESHOLD if is_fault else 0
    else:
        product = value * _signed(tracked)
    if product <= FILE_FAULT_THRESHOLD:
        return TrackerEffect(tracked, value, fault=Fault(FaultKind.FILE, tracked.name))
    return TrackerEffect(tracked, value, min(MAX_FILE_WEIGHT, product))


def _signed(tracked: Tracked) -> int:
    return -tracked.weight if tracked.reverse else tracked.weight


def evaluate(base: int, tracked: Iterable[Tracked], observed: TrackerReader) -> TrackingResult:
    """Return the faults and the effective priority; ``base`` is the configured priority."""
    effects = [tracker_effect(source, observed(source)) for source in tracked]
    priority = base + sum(effect.weight for effect in effects)
    # Priority 0 means that the router is stopping, and 255 that it owns the address (RFC 9568 §5.2.4).
    bounded = base if base == PRIORITY_OWNER else max(1, min(PRIORITY_OWNER - 1, priority))
    faults = tuple(dict.fromkeys(effect.fault for effect in effects if effect.fault is not None))
    return TrackingResult(faults, bounded, any(effect.fails for effect in effects))
