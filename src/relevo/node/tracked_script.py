"""The state of one ``vrrp_script``: its current run, its last result, and the observation that follows from them."""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.fsm.base import earliest
from relevo.fsm.check import Result
from relevo.fsm.events import Log
from relevo.fsm.evidence import Evidence, evidence_of
from relevo.fsm.reporting import ProblemLog, Reportable, raise_or_clear
from relevo.fsm.track_script import ScriptMachine
from relevo.model import Script, TrackerKind, VrrpScript
from relevo.model.checks import NetworkCheck, TcpCheck
from relevo.model.problem_kinds import Kind
from relevo.model.reason import Reason, ReasonKind
from relevo.model.server_states import Failure
from relevo.model.subject import Subject, SubjectKind
from relevo.model.tracker_kinds import PassesOn
from relevo.model.trackers import RESULT_EXPIRES_S
from relevo.node.vip_checks import RunCheck
from relevo.node.vrrp.inputs import Observation

_ANSWERS: Final = (
    Failure.WRONG_ROLE,
    Failure.STATUS,
    Failure.DIGEST,
    Failure.REGEX,
    Failure.WRONG_REPLY,
    Failure.QUERY_FAILED,
    Failure.AGENT_SAYS,
)
"""The failures in which a working service may report that it has another role."""
REJECTED_LOGIN_INTERVAL_S: Final = 5.0
"""A server logs each login that it rejects. A check that is down for this reason is repeated only this often."""


class RunScript(msgspec.Struct, frozen=True):
    """Run the command of a ``vrrp_script``; the driver then calls ``script_ended`` with the same ``run``."""

    name: str
    run: int
    script: Script
    timeout_s: float


class StopScript(msgspec.Struct, frozen=True):
    """Terminate the command or check of this run; its result is not needed."""

    run: int


Effect = Reportable | Observation | RunScript | RunCheck | StopScript


class TrackedScript:
    """Every method that changes the ``observation`` returns the new one among its effects."""

    def __init__(self, script: VrrpScript, now: float) -> None:
        self.machine = ScriptMachine(script, now)
        self.run: int | None = None
        """The number of the run in progress. The result of a stopped run matches no script, and is ignored."""
        self.observation: Observation | None = None
        """``None`` until the first result."""
        self.last_line = ""
        """The last output of the last run, if that has failed. It may contain secrets, so it is in no snapshot."""
        self._failure: Reason | None = None
        self._has_answered = False  # in the last run; a role that is down then is another role
        self._not_run = ""  # why the last attempt had no result
        self._is_unknown = False  # whether the status of ``machine`` no longer describes the service
        self._is_replaced = False  # whether the status is still that of the previous command
        self._is_late = False  # see ``Observation``
        self._is_hung = False

    @property
    def _script(self) -> VrrpScript:
        return self.machine.script

    @property
    def failure(self) -> Reason | None:
        """While the script is down: the result that has decided it, with its row in the table of ``fsm.evidence``."""
        return Reason(ReasonKind.SERVES_NOBODY, (self._failure,)) if self._failure and self._is_hung else self._failure

    @property
    def has_other_role(self) -> bool:
        return self._script.passes_on is PassesOn.ONE_NODE and self._has_answered and self.machine.up is False

    # -- configuration and time --------------------------------------------------------------------------------

    def reconfigure(self, script: VrrpScript, now: float) -> list[Effect]:
        effects: list[Effect] = []
        if script.test != self._script.test:  # the result of the previous command is obsolete
            effects = self.stop()
            self._is_replaced = True
        self.machine.reconfigure(script, now)
        return effects

    def stop(self) -> list[Effect]:
        effects = self._set_not_run("")
        if self.run is not None:
            effects.append(StopScript(self.run))
        self.run, self.last_line = None, ""
        self._has_answered = self._is_late = self._is_hung = False
        return effects

    def deadline(self) -> float | None:
        return earliest((self.machine.deadline(), self._late_at(), self._expires_at()))

    def _late_at(self) -> float | None:
        """A tolerant check waits for a slow response, but its ``timeout`` already makes the service suspect."""
        script = self._script
        if self.run is None or self._is_late or not script.passes_on or self.machine.limit_s == script.timeout_s:
            return None
        return self.machine.started_at + script.timeout_s

    def _expires_at(self) -> float | None:
        machine = self.machine
        if not self._script.passes_on or not machine.up or machine.last_at is None or self._is_unknown:
            return None
        return machine.last_at + self._script.interval_s + machine.limit_s + RESULT_EXPIRES_S

    def expire(self, now: float) -> list[Effect]:
        """Process the age of the current run and of the last result."""
        late_at, expires_at = self._late_at(), self._expires_at()
        if expires_at is not None and expires_at <= now:
            self._is_unknown = True
            return self._set_not_run(self._not_run or f"no result for {RESULT_EXPIRES_S:g} s") + self.observe()
        if late_at is not None and late_at <= now:
            self._is_late = True
            return self.observe() if self.observation else []
        return []

    def is_due(self, now: float) -> bool:
        due = self.machine.deadline()
        return due is not None and due <= now

    def start(self, run: int, now: float) -> RunScript | RunCheck:
        self.run = run
        self.machine.start(now)
        test = self._script.test
        if isinstance(test, Script):
            return RunScript(self._script.name, run, test, self._script.timeout_s)
        return RunCheck(run, replace(test, connect_timeout_s=self.machine.limit_s))

    # -- results -----------------------------------------------------------------------------------------------

    def script_ended(self, reason: str, now: float, last_line: str, *, has_answered: bool) -> list[Effect]:
        """The exit status of a command is the operator's own verdict, so it counts as proof."""
        self.last_line = last_line if reason else ""
        self._has_answered = has_answered
        evidence = Evidence.PROOF if has_answered else Evidence.TIMEOUT
        return self._judge(reason, evidence, now)

    def check_ended(self, result: Result, now: float) -> list[Effect]:
        if result.may_be_last_node:  # a tracker has no pool with the results of the other Galera nodes
            result = result.as_last_node()
        if not result.asked:
            return self._skip(str(result.detail))
        self._has_answered = _is_answer(result, self._script.check)
        reports_role = self._has_answered and self._script.passes_on is PassesOn.ONE_NODE
        evidence = Evidence.PROOF if reports_role or result.failure is None else evidence_of(result.failure)
        effects = self._judge(result.reason or "", evidence, now)
        if result.failure is Failure.LOGIN_FAILED and not self.machine.up:
            self.machine.postpone(now + REJECTED_LOGIN_INTERVAL_S)
        return effects

    def sessions_listed(self, *, is_hung: bool) -> list[Effect]:
        self._is_hung = is_hung and self.machine.evidence is Evidence.TIMEOUT
        return self.observe() if self.observation else []

    def _skip(self, reason: str) -> list[Effect]:
        """End a run that this node could not perform. The status stays until it expires."""
        self.run, self._is_late = None, False
        self.machine.skip()
        # No instance may wait for its first result, and a role may change meanwhile.
        self._is_unknown |= self.machine.up is None or self._script.passes_on is PassesOn.ONE_NODE
        return self._set_not_run(reason) + self.observe()

    def _judge(self, reason: Reason | str, evidence: Evidence, now: float) -> list[Effect]:
        machine = self.machine
        self.run, self._is_late = None, False
        previous_evidence = machine.evidence
        has_changed = machine.receive(reason, now, evidence)
        if machine.up:
            self._failure = None
        elif reason and (has_changed or machine.evidence is not previous_evidence):
            self._failure = self._describe_failure(now)
        self._is_hung &= machine.evidence is Evidence.TIMEOUT
        self._is_unknown = self._is_role_unknown()
        effects = self._set_not_run("")
        if has_changed:
            effects += self._log_status(reason)
        if self._is_replaced and machine.up is (not reason):
            self._is_replaced = False
            self.observation = None  # report it again: the VRRP process may have forgotten the status of the previous command
        return effects + self.observe()

    def _is_role_unknown(self) -> bool:
        """A server that rejects a check or does not respond to it tells no role, but may still serve its sessions."""
        if self._script.passes_on is not PassesOn.ONE_NODE:
            return False
        if self.machine.is_falling:  # only a passed check shows that the node has the role that it had before
            return self._is_unknown
        return not self.machine.up and self._script.check is not None and self.machine.evidence is not Evidence.PROOF

    # -- reports -----------------------------------------------------------------------------------------------

    def observe(self) -> list[Effect]:
        """Return the current observation if it has changed."""
        previous, self.observation = self.observation, self._describe()
        return [] if self.observation == previous else [self.observation]

    def _describe(self) -> Observation:
        machine, name = self.machine, self._script.name
        if self._is_unknown or machine.up is None:
            return Observation(TrackerKind.SCRIPT, None, name, is_refused=bool(self._not_run))
        if not self._script.passes_on:
            return Observation(TrackerKind.SCRIPT, int(machine.up), name)
        return Observation(
            TrackerKind.SCRIPT,
            int(machine.up),
            name,
            is_falling=machine.is_falling,
            is_late=self._is_late and machine.up and not machine.is_falling,
            suspicion_s=machine.suspicion_s,
            is_hung=self._is_hung,
            has_other_role=self.has_other_role,
        )

    def _set_not_run(self, reason: str) -> list[Effect]:
        previous, self._not_run = self._not_run, reason
        if reason == previous:
            return []
        owner = Subject(SubjectKind.SCRIPT, self._script.name)
        return [raise_or_clear(Kind.CHECK_NOT_RUN, str(owner), reason, suggested_command="relevo check", owners=(owner,))]

    def _log_status(self, reason: Reason | str) -> list[Effect]:
        name = self._script.name
        lines: list[Effect]
        if not reason:
            lines = [Log(f"VRRP_Script({name}) succeeded")]
        elif self.has_other_role:
            lines = [Log(f"VRRP_Script({name}) finds another role ({reason})")]
        else:
            lines = [ProblemLog(f"VRRP_Script({name}) failed ({reason})", kind=Kind.TRACKER_FAILS)]
        if self.last_line:
            lines.append(Log(f"Last output of vrrp_script {name}: {self.last_line}"))
        return lines

    def finding(self) -> Reason | None:
        """Return what the last attempt has looked for and found. The arguments of a command may contain secrets."""
        if self._not_run:
            return Reason(ReasonKind.NOT_RUN, (self._not_run,))
        if self.machine.last_at is None:
            return None
        test, failure = self._script.test, self.machine.reason
        if isinstance(test, Script):
            program = test.argv[0]
            return Reason(ReasonKind.RUN_FAILED, (program, failure)) if failure else Reason(ReasonKind.RUN_SUCCEEDED, (program,))
        if failure:
            return Reason(ReasonKind.CHECK_FAILED, (test.name, test.target, failure))
        return Reason(ReasonKind.CHECK_PASSED, (test.name, test.target))

    def _describe_failure(self, now: float) -> Reason:
        machine = self.machine
        if machine.evidence is Evidence.PROOF:
            return Reason(ReasonKind.PROOF, (machine.reason,))
        return Reason(ReasonKind.SUSPICION, (machine.reason, f"{now - machine.failing_since:.3g} s"))


def _is_answer(result: Result, check: NetworkCheck | None) -> bool:
    """A check that only connects can recognise a role only by a closed port."""
    if result.passed:
        return True
    if isinstance(check, TcpCheck) and not check.steps:
        return result.failure is Failure.CONNECTION_REFUSED
    return result.failure in _ANSWERS
