"""Finds tracker weights that cause no failover: a check fails, the priority falls, and the address stays where it is.

::

    priority 100, track_script { chk weight -5 }      95 is still more than the other node's 90
    nopreempt,    track_script { chk weight -50 }     a backup with nopreempt takes over from a silent master alone

``preempt_failing_master`` mends both: the priority falls to that of the last resort, whatever the weight.

A tracked file is left out: its weight is multiplied by a number that is not known here.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from relevo.config.files.remark import Remark
from relevo.config.text.diagnostics import Severity
from relevo.model import Tracked, TrackerKind, VrrpInstance
from relevo.model.vrrp import PRIORITY_LAST_RESORT, PRIORITY_OWNER

REMEDY: Final = "write preempt_failing_master on every node; or weight 0, with which a failure is FAULT"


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
            when = f"when '{tracked.name}' fails alone" if together else f"when '{tracked.name}' fails"
            message = f"{when}, '{own.name}' has priority {left} and the other node {theirs}: the address stays"
            hint = f"the weight must be greater than the difference of the priorities; or {REMEDY}"
            yield _remark(Severity.NOTE if together else Severity.WARNING, message, hint, own, tracked)


def _not_preempted(own: VrrpInstance, other: VrrpInstance) -> Iterator[Remark]:
    if other.preempt:
        return
    for tracked in _weighted(own):
        left, theirs = _priority(own, failing=(tracked,)), _priority(other, failing=())
        if other.preempt_failing_master and left == PRIORITY_LAST_RESORT < theirs:  # the one case in which it takes over
            continue
        message = (
            f"the weight of '{tracked.name}' moves nothing beside nopreempt: "
            f"the address of '{own.name}' stays on a master where it fails"
        )
        is_last = other.preempt_failing_master and theirs == PRIORITY_LAST_RESORT
        hint = "priority 1 is that of a node that fails: write a higher one" if is_last else REMEDY
        yield _remark(Severity.WARNING, message, hint, own, tracked)


def _weighted(instance: VrrpInstance) -> list[Tracked]:
    return [tracked for tracked in instance.tracked if tracked.weight and tracked.kind is not TrackerKind.FILE]


def _priority(instance: VrrpInstance, failing: Sequence[Tracked]) -> int:
    """Return the effective priority, as ``machines.tracker`` has it, when all but the ``failing`` sources are at their best."""
    if instance.priority == PRIORITY_OWNER:
        return PRIORITY_OWNER
    if failing and instance.preempt_failing_master:
        return PRIORITY_LAST_RESORT
    gains = sum(max(0, -tracked.weight if tracked.reverse else tracked.weight) for tracked in _weighted(instance))
    return max(1, min(PRIORITY_OWNER - 1, instance.priority + gains - sum(abs(tracked.weight) for tracked in failing)))


def _remark(severity: Severity, message: str, hint: str, instance: VrrpInstance, tracked: Tracked) -> Remark:
    keyword = f"track_{tracked.kind.value}"
    return Remark(severity, message, hint, ("vrrp_instance", instance.name, keyword, tracked.name), keyword)
