"""Derives from the results of a check why it is down: a failure, another role, or a desynced Galera node."""

from __future__ import annotations

from relevo.fsm.check import Cause, Result
from relevo.model.server_states import Failure
from relevo.node.balancer.checks.schedule_checks import CheckRunner
from relevo.node.balancer.writer.writer_checks import Condition, classify


def update_cause(runner: CheckRunner, *, was_up: bool) -> None:
    """Process the latest result of a check. ``was_up`` is the check's previous status.

    ``retry`` also applies to a standby and to a desynced node, so that one lost probe does not turn them into failed servers.
    """
    result = runner.machine.last
    if runner.machine.up:
        runner.cause, runner.cause_retries = Cause.FAILURE, 0
        return
    if result is None or result.passed:  # the cause remains while ``rise`` is counting
        runner.cause_retries = 0
        return
    cause = _cause_of(runner, result)
    may_be_transient = cause is Cause.FAILURE and result.failure is not Failure.WRONG_ROLE
    has_retries = not was_up and runner.cause_retries < runner.machine.timing.retry
    if may_be_transient and has_retries and runner.cause is not Cause.FAILURE:
        runner.cause_retries += 1
    else:
        runner.cause, runner.cause_retries = cause, 0


def restore_cause(runner: CheckRunner) -> None:
    """Set the cause after a reload or a restart, which may have given the check the result of another."""
    result = runner.machine.last
    if result is not None and not result.passed and not runner.machine.up and not runner.cause_retries:
        runner.cause = _cause_of(runner, result)


def _cause_of(runner: CheckRunner, result: Result) -> Cause:
    if result.is_desynced:
        return Cause.DESYNCED
    if result.lacks_role:
        return Cause.FAILURE
    # Only ``single_writer`` declares that a wrong status or reply of any check means another role.
    if runner.single_writer:
        is_other_role = classify(runner.check, result.failure) is Condition.OTHER_ROLE
    else:
        is_other_role = result.failure is Failure.WRONG_ROLE
    return Cause.OTHER_ROLE if is_other_role else Cause.FAILURE
