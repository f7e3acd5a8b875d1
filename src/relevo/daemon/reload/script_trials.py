"""Tries the track scripts that a verified reload changes, before it applies anything.

A script with a weight causes no FAULT, so a typing error in it would only disable the failover that it exists for. A new script
may be meant to fail on some nodes, so it only needs to be able to start.
"""

from __future__ import annotations

import asyncio
from typing import Final, NamedTuple

from relevo.errors import HostError
from relevo.host.processes.run_command import Outcome, run_command
from relevo.host.processes.script_security import Command, prepare_startable
from relevo.model import Configuration, TrackerKind, VrrpScript
from relevo.model.snapshot import Snapshot

MAX_WAIT_S: Final = 6.0
"""A script with a longer timeout that is still running after this time has no result, and is left to the verification."""
STARTS_AT_ONCE: Final = 4


class ScriptFailures(NamedTuple):
    unusable: list[str]
    failing: list[str]
    """The scripts that have succeeded so far."""


async def try_scripts(previous: Configuration, new: Configuration, before: Snapshot) -> ScriptFailures:
    old_commands = {script.name: script.script for script in previous.trackers.scripts}
    lines = [line for instance in new.vrrp_instances for line in instance.tracked if line.kind is TrackerKind.SCRIPT]
    tracked = {line.name for line in lines}
    must_succeed = _succeeding_scripts(before) - {line.name for line in lines if line.reverse}
    starting = asyncio.Semaphore(STARTS_AT_ONCE)
    unusable, trials = [], []
    for script in new.trackers.scripts:
        if script.script is None or script.name not in tracked or script.script == old_commands.get(script.name):
            continue
        try:
            command = prepare_startable(script.script, new.global_defs)
        except HostError as error:
            unusable.append(f"vrrp_script {script.name} cannot run: {error}; install it on every node first")
            continue
        if script.name in must_succeed:
            trials.append(_run(script, command, starting))
    return ScriptFailures(unusable, [failure for failure in await asyncio.gather(*trials) if failure])


def _succeeding_scripts(snapshot: Snapshot) -> set[str]:
    trackers = (tracker for instance in snapshot.vrrp.instances for tracker in instance.trackers)
    return {tracker.name for tracker in trackers if tracker.kind == TrackerKind.SCRIPT and tracker.value}


async def _run(script: VrrpScript, command: Command, starting: asyncio.Semaphore) -> str:
    timeout_s = min(script.timeout_s, MAX_WAIT_S)
    result = await run_command(command, timeout_s, starting=starting)
    has_no_result = result.outcome is Outcome.TIMED_OUT and timeout_s < script.timeout_s
    if result.succeeded or has_no_result:
        return ""
    return f"vrrp_script {script.name} has succeeded so far, but its new command fails: {result.reason}"
