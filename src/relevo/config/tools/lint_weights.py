"""Finds tracker weights that cause no failover: a check fails, the priority falls, and the address stays where it is.

::

    priority 100, track_script { chk weight -5 }      95 is still more than the other node's 90
    nopreempt,    track_script { chk weight -50 }     a backup with nopreempt takes over only from a silent master

``preempt_failing_master`` mends both: the priority falls to that of the last resort, whatever the weight.

A tracked file is left out: its weight is multiplied by a number that is not known here.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from relevo.config.text.diagnostics import Severity
from relevo.config.tools.model_diagnostics import Remark
from relevo.model import Tracked, TrackerKind, VrrpInstance
from relevo.model.vrrp import PRIORITY_LAST_RESORT, PRIORITY_OWNER

REMEDY: Final = "write preempt_failing_master on every node; or weight 0, with which a failure is FAULT"


def weights_beside_nopreempt(instance: VrrpInstance) -> Iterator[Remark]:
    """Yield the weights of an instance with ``nopreempt``, supposing that the other node tracks the same."""
    if not instance.preempt:
        yield from _not_preempted(instance, instance)


def ineffective_weights(own: VrrpInstance, peer: VrrpInstance) -> Iterator[Remark]:
    """Yield a remark for each tracker of ``own`` whose failure does not hand the addresses to a healthy ``peer``."""
    return _too_small(own, peer) if peer.preempt else _not_preempted(own, peer)


def _too_small(own: VrrpInstance, peer: VrrpInstance) -> Iterator[Remark]:
    peer_priority = _priority(peer, failing=())
    if _priority(own, failing=()) < peer_priority:  # the peer is master anyway
        return
    trackers = _weighted(own)
    suffice_together = _priority(own, failing=trackers) < peer_priority  # then small weights may be meant to add up
    for tracked in trackers:
        lowered = _priority(own, failing=(tracked,))
        if lowered >= peer_priority:  # a backup preempts a lower priority, and not an equal one (RFC 9568 §6.4.2)
            when = f"when '{tracked.name}' fails alone" if suffice_together else f"when '{tracked.name}' fails"
            message = f"{when}, '{own.name}' has priority {lowered} and the other node {peer_priority}: the address stays"
            hint = f"the weight must be greater than the difference of the priorities; or {REMEDY}"
            yield _remark(Severity.NOTE if suffice_together else Severity.WARNING, message, hint, own, tracked)


def _not_preempted(own: VrrpInstance, peer: VrrpInstance) -> Iterator[Remark]:
    """A peer with ``nopreempt`` takes over in one case: by ``preempt_failing_master``, from a master of the last resort."""
    peer_priority = _priority(peer, failing=())
    peer_is_last_resort = peer_priority == PRIORITY_LAST_RESORT
    hint = REMEDY
    if peer.preempt_failing_master and peer_is_last_resort:
        hint = "priority 1 is that of a node that fails: write a higher one"
    for tracked in _weighted(own):
        falls_to_last_resort = _priority(own, failing=(tracked,)) == PRIORITY_LAST_RESORT
        if peer.preempt_failing_master and falls_to_last_resort and not peer_is_last_resort:
            continue
        message = (
            f"the weight of '{tracked.name}' moves nothing beside nopreempt: "
            f"the address of '{own.name}' stays on a master where it fails"
        )
        yield _remark(Severity.WARNING, message, hint, own, tracked)


def _weighted(instance: VrrpInstance) -> list[Tracked]:
    return [tracked for tracked in instance.tracked if tracked.weight and tracked.kind is not TrackerKind.FILE]


def _priority(instance: VrrpInstance, failing: Sequence[Tracked]) -> int:
    """Return the effective priority, as ``fsm.tracker`` has it, when all but the ``failing`` sources are at their best."""
    if instance.priority == PRIORITY_OWNER:
        return PRIORITY_OWNER
    if failing and instance.preempt_failing_master:
        return PRIORITY_LAST_RESORT
    gained = sum(max(0, -tracked.weight if tracked.reverse else tracked.weight) for tracked in _weighted(instance))
    lost = sum(abs(tracked.weight) for tracked in failing)
    return max(1, min(PRIORITY_OWNER - 1, instance.priority + gained - lost))


def _remark(severity: Severity, message: str, hint: str, instance: VrrpInstance, tracked: Tracked) -> Remark:
    keyword = f"track_{tracked.kind.value}"
    return Remark(severity, message, hint, ("vrrp_instance", instance.name, keyword, tracked.name), keyword)
