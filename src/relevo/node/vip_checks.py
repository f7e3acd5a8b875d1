"""Runs the check of a ``vrrp_script`` at the VIPs of a master, and reports a service that answers only at its own address.

The result is only reported: a peer has the same service, so a failover would not help. A service need not listen on every VIP
of an instance or sync group, so the checks rotate through those of each IP version until one passes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from ipaddress import ip_address
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.fsm.base import earliest
from relevo.fsm.check import Result
from relevo.fsm.reporting import ClearProblem, RaiseProblem, Reportable
from relevo.fsm.track_script import ScriptMachine
from relevo.model import Configuration, Endpoint
from relevo.model.checks import NetworkCheck, ProbeCheck
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import Reason, ReasonKind
from relevo.model.server_states import Failure
from relevo.model.subject import Subject, SubjectKind

MIN_INTERVAL_S: Final = 2.0
MIN_FAILURES: Final = 3
"""Together, these give a service or a notify script six seconds after a takeover to bind the VIP."""
REJECTED_INTERVAL_S: Final = 60.0
"""A server logs each check that it rejects."""
_NO_ANSWER: Final = (Failure.CONNECTION_REFUSED, Failure.TIMEOUT, Failure.UNREACHABLE)
"""Any other failure shows that the service listens. Its access rules may apply to this node, and not to the clients."""


class RunCheck(msgspec.Struct, frozen=True, tag=True):
    """Run a health check; the driver then calls ``Trackers.check_ended`` with the same ``run``."""

    run: int
    check: ProbeCheck


class _Target(msgspec.Struct, frozen=True):
    """The check of a script, and the VIPs of one IP version of the ``instances`` that track it and fail over together."""

    script: str
    check: NetworkCheck
    instances: tuple[str, ...]
    vips: tuple[str, ...]

    @property
    def subject(self) -> str:
        version = ", IPv6" if ":" in self.vips[0] else ""
        return f"{self.instances[0]} (vrrp_script {self.script}{version})"


class _Progress(msgspec.Struct):
    due: float | None
    """``None`` during a run."""
    run: int = 0
    position: int = 0
    failures: int = 0
    is_reported: bool = False
    is_extra: bool = False
    """Whether the current or next run was requested by ``repeat``."""
    has_answer: bool = False
    """Whether a run since ``repeat`` has shown that there is nothing to report."""


class VipChecks:
    def __init__(self, machine_of: Callable[[str], ScriptMachine], masters: set[str], numbers: Iterator[int]) -> None:
        self._machine_of = machine_of
        self._masters = masters
        self._numbers = numbers
        self._targets: list[_Target] = []
        self._active: dict[_Target, _Progress] = {}

    def configure(self, configuration: Configuration, now: float) -> list[Reportable]:
        self._targets = list(dict.fromkeys(_targets(configuration)))
        return self.select_active(now)

    def select_active(self, now: float) -> list[Reportable]:
        """Call this after a change of ``masters``."""
        previous = self._active
        held = (target for target in self._targets if self._masters.issuperset(target.instances))
        self._active = {target: previous.get(target) or _Progress(now + MIN_INTERVAL_S) for target in held}
        ended = (target for target in previous if target not in self._active)
        return [report for target in ended for report in _clear(target, previous[target])]

    def repeat(self, now: float) -> None:
        """Run each check at once. The failure of that run does not count, so a service keeps its time to bind a new VIP."""
        for progress in self._active.values():
            progress.due, progress.run = now, 0  # the result of a run in progress is ignored
            progress.is_extra, progress.has_answer = True, False

    def have_answers(self) -> bool:
        return all(progress.has_answer for progress in self._active.values())

    def deadline(self) -> float | None:
        return earliest(progress.due for progress in self._active.values())

    def expire(self, now: float) -> list[RunCheck]:
        runs = []
        for target, progress in self._active.items():
            if progress.due is not None and progress.due <= now:
                progress.due, progress.run = None, next(self._numbers)
                endpoint = Endpoint(target.vips[progress.position], target.check.connect.port)
                limit_s = self._machine_of(target.script).limit_s
                runs.append(RunCheck(progress.run, replace(target.check, connect=endpoint, connect_timeout_s=limit_s)))
        return runs

    def check_ended(self, run: int, result: Result, now: float) -> list[Reportable]:
        for target, progress in self._active.items():
            if progress.run == run:
                return self._judge(target, progress, result, now)
        return []

    def _judge(self, target: _Target, progress: _Progress, result: Result, now: float) -> list[Reportable]:
        script = self._machine_of(target.script)
        progress.due = now + max(script.script.interval_s, MIN_INTERVAL_S)
        is_extra, progress.is_extra = progress.is_extra, False
        if not result.asked:
            return []
        if result.reason is None or script.reason or not script.up:  # a service that is down has its own problem
            return _clear(target, progress)
        if result.failure not in _NO_ANSWER:
            progress.due = now + max(script.script.interval_s, REJECTED_INTERVAL_S)
            return _clear(target, progress)
        progress.has_answer = False
        if is_extra:
            progress.due = now + MIN_INTERVAL_S
            return []
        progress.failures += 1
        progress.position = (progress.position + 1) % len(target.vips)
        if progress.is_reported:
            return []
        if progress.failures < max(MIN_FAILURES, len(target.vips)):
            progress.due = now + MIN_INTERVAL_S  # a long interval must not delay the report
            return []
        progress.is_reported = True
        values = (target.check.name, target.check.target, ", ".join(target.vips), result.reason)
        owners = tuple(Subject(SubjectKind.INSTANCE, name) for name in target.instances)
        reason = Reason(ReasonKind.ONLY_OWN_ADDRESS, values)
        return [RaiseProblem(Kind.VIP_NOT_SERVED, target.subject, reason, Level.CRITICAL, "relevo doctor", owners=owners)]


def _clear(target: _Target, progress: _Progress) -> list[Reportable]:
    was_reported = progress.is_reported
    progress.failures, progress.is_reported, progress.has_answer = 0, False, True
    return [ClearProblem(Kind.VIP_NOT_SERVED, target.subject)] if was_reported else []


def _targets(configuration: Configuration) -> Iterator[_Target]:
    for script in configuration.trackers.scripts:
        if script.check is None or not script.checks_vips:
            continue
        for instance in configuration.vrrp_instances:
            if not instance.tracks_script(script.name):
                continue
            names = configuration.members_with(instance.name)
            members = (each for each in configuration.vrrp_instances if each.name in names)
            addresses = [ip_address(vip.address) for each in members for vip in each.all_addresses]
            for version in (4, 6):
                if vips := tuple(str(each) for each in addresses if each.version == version and not each.is_link_local):
                    yield _Target(script.name, script.check, names, vips)
