"""Runs the changed checks and scripts of a configuration once, before it is applied.

Each runs with the privileges that it will have afterwards, so root contacts no server. In the results, ``None`` stands for a
trial that has not finished within ``DRY_RUN_TIMEOUT_S``.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from relevo.daemon import sandbox
from relevo.daemon.balancer.find_component import balancer_of
from relevo.daemon.balancer.ipc_messages import DRY_RUN_TIMEOUT_S, DryRunChecks
from relevo.daemon.balancer.misc_checks import STARTS_AT_ONCE, result_of_command
from relevo.daemon.checker import ROLE, worker
from relevo.daemon.checker.ipc_messages import CheckEnded, FromWorker
from relevo.daemon.child_process import Process, wait_for_exit
from relevo.daemon.component import Daemon
from relevo.errors import HostError
from relevo.fsm.check import Result
from relevo.host.background_tasks import in_daemon_thread
from relevo.host.files.health_check_files import read_check_files
from relevo.host.health_check_libraries import types_with_libraries
from relevo.host.processes.run_command import Outcome, run_command
from relevo.host.processes.script_security import prepare_startable, script_of
from relevo.model import Check, Configuration
from relevo.model.checks import MiscCheck, ProbeCheck
from relevo.model.snapshot import Snapshot
from relevo.model.vrrp_state import VrrpState
from relevo.node.vip_checks import RunCheck
from relevo.probes.vip_owners import find_owners

Results = dict[Check, Result | None]


async def try_server_checks(daemon: Daemon, checks: tuple[ProbeCheck, ...], new: Configuration) -> Results:
    """Return no results if the balancer does not respond."""
    pending = balancer_of(daemon).request(lambda number: DryRunChecks(number, checks, read_check_files(new))) if checks else None
    if pending is not None:
        with contextlib.suppress(TimeoutError):
            if (response := await asyncio.wait_for(pending, DRY_RUN_TIMEOUT_S + 2)) is not None:
                return dict(zip(checks, response.results, strict=True))
    return {}


async def try_tracker_checks(checks: Sequence[ProbeCheck], new: Configuration) -> Results:
    """Use a separate checker process, because the running one may lack the libraries and files of the new checks."""
    if not checks:
        return {}
    trackers = replace(new, virtual_servers=())
    has_regex = any(check.regexes for check in checks)
    serve = partial(worker.serve, list(types_with_libraries(trackers)), read_check_files(trackers), has_regex=has_regex)
    sandbox.preload_modules(ROLE)
    process = Process(serve, ROLE.name, FromWorker)
    results: dict[int, Result] = {}

    def receive(message: FromWorker) -> None:
        if isinstance(message, CheckEnded):
            results[message.run] = message.result
        if len(results) == len(checks):
            process.kill()

    try:
        for number, check in enumerate(checks):
            process.channel.send(RunCheck(number, check))
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(process.listen(receive, on_error=lambda *_: None), DRY_RUN_TIMEOUT_S)
    finally:
        process.kill()
        process.channel.close()
        await wait_for_exit(process.pid)
    return {check: results.get(number) for number, check in enumerate(checks)}


async def try_new_vips(snapshot: Snapshot, previous: Configuration, new: Configuration) -> list[str]:
    """Describe the added VIPs that another host has. Announcing one would take that host's clients away.

    Only the master of the instance probes, because it may have the VIP before its backups. With unicast, the site may be in a
    cloud, whose router replies for any address.
    """
    masters = {instance.name for instance in snapshot.vrrp.instances if instance.state == VrrpState.MASTER}
    instances = [each for each in new.vrrp_instances if each.name in masters and not each.unicast_peers]
    devices = {vip.address: vip.device or each.interface for each in instances for vip in each.all_addresses}
    added = devices.keys() - previous.virtual_addresses()
    owners: dict[str, bytes] = {}
    for ipv6 in {":" in address for address in added}:
        interfaces = {address: devices[address] for address in added if (":" in address) == ipv6}
        with contextlib.suppress(HostError):  # the daemon reports a missing CAP_NET_RAW, and a conflict after the reload
            owners |= await in_daemon_thread(partial(find_owners, interfaces, ipv6=ipv6))
    return [f"the VIP {vip} is in use by the host with the MAC address {mac.hex(':')}" for vip, mac in sorted(owners.items())]


async def try_scripts(checks: Sequence[MiscCheck], new: Configuration) -> Results:
    starting = asyncio.Semaphore(STARTS_AT_ONCE)
    results = await asyncio.gather(*(_try_script(check, new, starting) for check in checks))
    return dict(zip(checks, results, strict=True))


async def _try_script(check: MiscCheck, new: Configuration, starting: asyncio.Semaphore) -> Result | None:
    try:
        command = prepare_startable(script_of(check), new.global_defs)
    except HostError as error:
        return Result.not_run(str(error))
    ended = await run_command(command, min(check.timeout_s, DRY_RUN_TIMEOUT_S), starting=starting)
    if ended.outcome is Outcome.NOT_STARTED:
        return Result.not_run(ended.reason)
    if ended.outcome is Outcome.TIMED_OUT and check.timeout_s > DRY_RUN_TIMEOUT_S:
        return None
    return result_of_command(check, ended)
