"""Runs MISC_CHECK. The balancer cannot start programs, so ``MiscChecks`` calls the supervisor's ``MiscCommands``.

    balancer ── RunCheck(7, "[192.0.2.1]:tcp:80", "10.0.0.1:80", 0) ──▶ supervisor
    balancer ◀── CheckEnded(7, status=1, "exited with status 1") ────── supervisor

The message identifies a check, not a command, so a compromised balancer can run only the configured commands.
"""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Callable
from functools import partial
from typing import Final

from relevo.daemon.balancer.ipc_messages import CancelCheck, CheckEnded, RunCheck
from relevo.errors import HostError
from relevo.fsm.check import Result, Weight
from relevo.fsm.events import Log
from relevo.fsm.reporting import Reporter, raise_or_clear
from relevo.host.processes.run_command import CommandResult, Outcome, run_with_last_line
from relevo.host.processes.script_security import Command, prepare_startable, script_of
from relevo.model import Configuration, Script
from relevo.model.checks import MiscCheck
from relevo.model.problem_kinds import Kind
from relevo.model.reload import check_names
from relevo.model.server_states import Failure
from relevo.model.subject import SubjectKind, owners
from relevo.node.balancer.inputs import CheckKey

FIRST_WEIGHT: Final = 2
"""Exit status of a dynamic MISC_CHECK that means weight 0."""
STARTS_AT_ONCE: Final = 4
"""Number of commands that are started before the supervisor yields to other work."""
MAX_RUNS_PER_CHECK: Final = 2
"""Concurrent commands per check: one may still be ending because a reload changed the check."""
MAX_RUNNING: Final = 256
"""Maximum number of concurrent commands. Further commands wait."""
RESOURCE_ERRORS: Final = (errno.EAGAIN, errno.ENOMEM, errno.EMFILE, errno.ENFILE)
"""Errors that indicate a shortage of processes, memory or file descriptors."""


class MiscChecks:
    """Tracks the checks whose commands are running. ``send`` sends a request to the supervisor."""

    def __init__(self, send: Callable[[RunCheck | CancelCheck], None]) -> None:
        self._send = send
        self._number = 0
        self._running: dict[int, tuple[CheckKey, MiscCheck]] = {}
        self._numbers: dict[CheckKey, int] = {}

    def start(self, key: CheckKey, check: MiscCheck) -> None:
        self._number += 1
        self._running[self._number] = (key, check)
        self._numbers[key] = self._number
        service, server, (_, number) = key
        self._send(RunCheck(self._number, service, str(server), number))

    def cancel(self, key: CheckKey) -> None:
        """Cancel a check's command, and discard its result."""
        number = self._numbers.pop(key, None)
        if number is not None:
            del self._running[number]
            self._send(CancelCheck(number))

    def ended(self, response: CheckEnded) -> list[tuple[CheckKey, Result]]:
        """Return the result of a command that has ended, if it is still needed."""
        run = self._running.pop(response.number, None)
        if run is None:
            return []
        key, check = run
        del self._numbers[key]
        return [(key, _result_of_script(check, response))]


def _result_of_script(check: MiscCheck, response: CheckEnded) -> Result:
    """Convert an exit status to a result (keepalived.conf(5), "MISC_CHECK"). The check passes if its command is missing."""
    if not response.attempted:
        return Result.not_run(response.reason)
    status = response.status
    if status is None:
        return Result(detail=f"status unknown: {response.reason}")
    if status == 0:
        return Result()
    if check.dynamic and status >= FIRST_WEIGHT:
        return Result(detail=response.reason, weight=Weight(status - FIRST_WEIGHT, instead=True))
    return Result(Failure.SCRIPT_FAILED, response.reason)


def result_of_command(check: MiscCheck, result: CommandResult) -> Result:
    return _result_of_script(check, _response(0, result))


class MiscCommands:
    """Runs the commands. ``send`` sends results to the balancer; ``report`` receives problems and log lines."""

    def __init__(self, send: Callable[[CheckEnded], None], report: Reporter) -> None:
        self._send = send
        self._report = report
        self._defaults = Configuration().global_defs
        self._checks: dict[tuple[str, str, int], MiscCheck] = {}
        self._running: dict[int, asyncio.Task[None]] = {}
        self._starting = asyncio.Semaphore(STARTS_AT_ONCE)
        self._slots = asyncio.Semaphore(MAX_RUNNING)
        self._unusable: set[str] = set()
        self._logged: dict[tuple[str, str, int], str] = {}  # by check: the failure whose output was logged last

    def configure(self, configuration: Configuration) -> None:
        self._defaults = configuration.global_defs
        self._checks = {
            (service.name, str(server.endpoint), name.number): check
            for service in configuration.virtual_servers
            for server in service.real_servers
            for name, check in check_names(server)
            if isinstance(check, MiscCheck)
        }
        self._logged = {key: reason for key, reason in self._logged.items() if key in self._checks}
        scripts = {_name(check.script): script_of(check) for check in self._checks.values()}
        for name in self._unusable - scripts.keys():
            self._report_problem(name, "")
        for script in scripts.values():  # report problems now: the first run may be a minute away
            self._prepared(script)

    def handle(self, request: RunCheck | CancelCheck) -> None:
        number = request.number
        if isinstance(request, CancelCheck):
            if number in self._running:
                self._running[number].cancel()
            return
        check = self._checks.get((request.service, request.server, request.check))
        if check is None:  # a reload has just removed it
            self._send(CheckEnded(number, None, "the check is no longer configured"))
            return
        if len(self._running) >= MAX_RUNS_PER_CHECK * len(self._checks):  # only a compromised balancer requests this many
            self._send(CheckEnded(number, None, "too many check commands are running", attempted=False))
            return
        task = asyncio.create_task(self._run(request, check), name=f"check {request.server}")
        self._running[number] = task
        task.add_done_callback(partial(self._forget, number))  # also called if the task is cancelled before it starts

    def cancel_all(self) -> None:
        """Cancel all commands after the balancer has died. The next worker restarts its request numbers."""
        for task in self._running.values():
            task.cancel()
        self._running.clear()

    async def stop(self) -> None:
        """Cancel all commands, and wait until they have ended."""
        running = list(self._running.values())
        self.cancel_all()
        if running:
            await asyncio.wait(running)

    async def _run(self, request: RunCheck, check: MiscCheck) -> None:
        command = self._prepared(script_of(check))
        if command is None:
            self._send(CheckEnded(request.number, None, "the command cannot run"))
            return
        async with self._slots:
            result, output = await run_with_last_line(command, check.timeout_s, self._starting)
        self._log_output(request, check, result, output)
        self._send(_response(request.number, result))

    def _log_output(self, request: RunCheck, check: MiscCheck, result: CommandResult, output: str) -> None:
        """Log the last line of a failed command, once for consecutive runs that fail in the same way."""
        key = (request.service, request.server, request.check)
        is_weight = check.dynamic and result.outcome is Outcome.EXITED and result.number >= FIRST_WEIGHT
        if result.succeeded or is_weight:
            self._logged.pop(key, None)
        elif output and self._logged.get(key) != result.reason:
            self._logged[key] = result.reason
            self._report(Log(f"Last output of {_name(check.script)} for {request.server} of {request.service}: {output}"))

    def _forget(self, number: int, task: asyncio.Task[None]) -> None:
        if self._running.get(number) is task:  # a restarted balancer reuses numbers from 1
            del self._running[number]

    def _prepared(self, script: Script) -> Command | None:
        """Return the command for a script, or ``None`` if it cannot run."""
        try:
            command = prepare_startable(script, self._defaults)
        except HostError as error:
            self._report_problem(_name(script), str(error))
            return None
        self._report_problem(_name(script), "")
        return command

    def _report_problem(self, script: str, problem: str) -> None:
        if bool(problem) != (script in self._unusable):
            self._unusable ^= {script}
            reason = problem and f"{problem}. Its real servers are treated as up, as in keepalived"
            check = owners(SubjectKind.CHECK, script)
            self._report(raise_or_clear(Kind.CHECK_NOT_RUN, script, reason, suggested_command="relevo check", owners=check))


def _name(script: Script) -> str:
    return f"MISC_CHECK {script.argv[0]}"


def _response(number: int, result: CommandResult) -> CheckEnded:
    match result.outcome:
        case Outcome.EXITED:
            return CheckEnded(number, result.number, result.reason)
        case Outcome.NOT_STARTED:
            return CheckEnded(number, None, result.reason, attempted=result.number not in RESOURCE_ERRORS)
        case _:
            return CheckEnded(number, -1, result.reason)
