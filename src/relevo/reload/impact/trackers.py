"""The trials of the changed ``vrrp_script`` blocks and provider checks, whose results decide where the VIPs are.

A trial fails if its result would put this node in a worse position than it has now, or would give it another node's role.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from relevo.fsm.check import Result
from relevo.fsm.track_script import ScriptMachine
from relevo.fsm.tracker_weights import tracker_effect
from relevo.model import Check, Configuration, Script, Tracked, TrackerKind, VrrpInstance, VrrpScript
from relevo.model.checks import CheckTiming, MiscCheck
from relevo.model.readiness import Attachment
from relevo.model.reason import Reason, ReasonKind
from relevo.model.reload import Consequence, Impact
from relevo.model.snapshot import InstanceSnapshot, Snapshot, TrackerSnapshot
from relevo.model.tracker_kinds import PassesOn
from relevo.model.vrrp_state import VrrpState
from relevo.reload.impact.checks import assess

_ONCE: Final = CheckTiming(delay_loop_s=0.0, retry=0, delay_before_retry_s=0.0, warmup_s=0.0, alpha=False)
_IS_ATTACHED: Final[Mapping[str, bool]] = {Attachment.ATTACHED: True, Attachment.ELSEWHERE: False}


class TrackerTrial(NamedTuple):
    """A script is represented as a ``MiscCheck``. ``must_pass`` is ``None`` if either result is acceptable on this node."""

    subject: str
    check: Check
    must_pass: bool | None

    def impact(self, results: Mapping[Check, Result | None]) -> Consequence:
        impact, reason = assess(self.check, results)
        has_failed = reason.kind == ReasonKind.CHECK_FAILS
        if has_failed and self.must_pass:
            impact, reason = Impact.HAPPENS, Reason(ReasonKind.TRACKER_TRIAL_FAILS, reason.values)
        elif has_failed:
            impact, reason = Impact.HARMLESS, Reason(ReasonKind.TRACKER_MAY_FAIL, reason.values)
        elif reason.kind == ReasonKind.CHECK_PASSES and self.must_pass is False:
            impact, reason = Impact.HAPPENS, Reason(ReasonKind.TRACKER_TRIAL_PASSES)
        return Consequence(impact, (self.subject,), reason)


def tracker_trials(
    previous: Configuration, new: Configuration, before: Snapshot, uses_changed_file: Callable[[Check], bool]
) -> Iterator[TrackerTrial]:
    scripts = {script.name: script for script in new.trackers.scripts}
    old_instances = {key: each for each in previous.vrrp_instances for key in (each.identity, each.name)}
    running = {instance.name: instance for instance in before.vrrp.instances}
    for instance in new.vrrp_instances:
        old = old_instances.get(instance.identity) or old_instances.get(instance.name)
        old_name = instance.name if old is None else old.name
        for line in (line for line in instance.tracked if line.kind is TrackerKind.SCRIPT):
            script = scripts[line.name]
            check = _as_check(script)
            is_known = old is not None and line in old.tracked and script in previous.trackers.scripts
            if not is_known or uses_changed_file(check):
                must_pass = _must_pass(line, instance, running[old_name]) if old_name in running else None
                yield TrackerTrial(f"{instance.name} vrrp_script {script.name}", check, must_pass)
        provider = instance.address_provider
        if provider and provider.check_script and (old is None or provider != old.address_provider):
            must_pass = _IS_ATTACHED.get(before.attachments.get(old_name, Attachment.UNKNOWN))
            check = _script_check(provider.check_script, provider.timeout_s)
            yield TrackerTrial(f"{instance.name} check_script", check, must_pass)


def is_adverse(tracker: TrackerSnapshot) -> bool:
    line = Tracked(TrackerKind(tracker.kind), tracker.name, tracker.weight, tracker.reverse, PassesOn(tracker.passes_on))
    return tracker_effect(line, tracker.value).is_adverse


def _must_pass(line: Tracked, instance: VrrpInstance, running: InstanceSnapshot) -> bool | None:
    # A tracker that the change removes may only have been renamed.
    others = {each.name for each in instance.tracked} - {line.name}
    predecessors = [tracker for tracker in running.trackers if tracker.name not in others]
    if line.passes_on is not PassesOn.ONE_NODE:
        return None if any(map(is_adverse, predecessors)) else tracker_effect(line, 0).is_adverse
    if running.state == VrrpState.MASTER:
        return True
    has_passed = any(tracker.value for tracker in predecessors if tracker.passes_on == PassesOn.ONE_NODE)
    return False if running.master_address and not has_passed else None


def _as_check(script: VrrpScript) -> Check:
    if script.check is not None:
        return replace(script.check, connect_timeout_s=ScriptMachine(script, 0.0).limit_s)
    return _script_check(script.command, script.timeout_s)


def _script_check(script: Script, timeout_s: float) -> MiscCheck:
    return MiscCheck(timing=_ONCE, script=script, timeout_s=timeout_s)
