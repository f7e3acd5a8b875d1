"""Weights that move nothing: a check fails, the priority falls, and the address stays where it is.

::

    priority 100, track_script { chk weight -5 }      95 is still more than the other node's 90
    nopreempt,    track_script { chk weight -50 }     a backup with nopreempt takes over from a silent master alone

A tracked file is left out: its weight is multiplied by a number that is not known here.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from relevo.config.files.remark import Remark
from relevo.config.text.diagnostics import Severity
from relevo.model import Tracked, TrackerKind, VrrpInstance
from relevo.model.vrrp import PRIORITY_OWNER

WITHOUT_WEIGHT: Final = "with weight 0 a failure is FAULT, which gives the address up"


def beside_nopreempt(instance: VrrpInstance) -> Iterator[Remark]:
    """Yield the weights of an instance with ``nopreempt``, supposing that the other node tracks the same."""
    return _not_preempted(instance, instance)


def that_move_nothing(own: VrrpInstance, other: VrrpInstance) -> Iterator[Remark]:
    """Yield the weights of ``own`` whose failure leaves its addresses with it, while ``other`` is well."""
    if not other.preempt:
        yield from _not_preempted(own, other)
        return
    theirs = _priority(other, failing=())
    if _priority(own, failing=()) < theirs:  # it is not master while the other is well
        return
    weighted = _weighted(own)
    # Small weights may be meant to add up.
    together = _priority(own, failing=weighted) < theirs
    for tracked in weighted:
        # A backup preempts a lower priority, and not an equal one (RFC 9568 §6.4.2).
        if (left := _priority(own, failing=(tracked,))) >= theirs:
            message = (
                f"when '{tracked.name}' fails{' alone' * together}, '{own.name}' has priority {left} and the other node {theirs}: "
                "the address stays"
            )
            hint = f"the weight must be greater than the difference of the priorities; {WITHOUT_WEIGHT}"
            yield _remark(Severity.NOTE if together else Severity.WARNING, message, hint, own, tracked)


def _not_preempted(own: VrrpInstance, other: VrrpInstance) -> Iterator[Remark]:
    for tracked in () if other.preempt else _weighted(own):
        message = (
            f"the weight of '{tracked.name}' moves nothing beside nopreempt: "
            f"the address of '{own.name}' stays on a master where it fails"
        )
        yield _remark(Severity.WARNING, message, f"remove nopreempt or the weight; {WITHOUT_WEIGHT}", own, tracked)


def _weighted(instance: VrrpInstance) -> list[Tracked]:
    return [tracked for tracked in instance.tracked if tracked.weight and tracked.kind is not TrackerKind.FILE]


def _priority(instance: VrrpInstance, failing: Iterable[Tracked]) -> int:
    """Return the effective priority, as ``machines.tracker`` has it, when all but the ``failing`` sources are at their best."""
    if instance.priority == PRIORITY_OWNER:
        return PRIORITY_OWNER
    gains = sum(max(0, -tracked.weight if tracked.reverse else tracked.weight) for tracked in _weighted(instance))
    return max(1, min(PRIORITY_OWNER - 1, instance.priority + gains - sum(abs(tracked.weight) for tracked in failing)))


def _remark(severity: Severity, message: str, hint: str, instance: VrrpInstance, tracked: Tracked) -> Remark:
    keyword = f"track_{tracked.kind.value}"
    return Remark(severity, message, hint, ("vrrp_instance", instance.name, keyword, tracked.name), keyword)
