"""The supervisor's tracker component."""

import asyncio
import contextlib

from relevo.daemon import trackers as component
from relevo.daemon.trackers import STARTS_AT_ONCE, TrackersComponent
from relevo.host.processes.run_command import CommandResult, Outcome
from relevo.model import Configuration, GlobalDefs, Script, VrrpScript
from relevo.model.trackers import Trackers
from tests.processes import ROOT_ONLY, write_script
from tests.support.waiting import async_wait_until
from tests.unit.daemon.fake_daemon import FakeDaemon


async def test_concurrent_script_starts_are_limited(monkeypatch, tmp_path):
    present, seen = [], []

    async def run_command(command, timeout_s, *, starting=None, **_):
        async with starting or contextlib.nullcontext():
            present.append(command)
            seen.append(len(present))
            await asyncio.sleep(0)
            present.remove(command)
        return CommandResult(Outcome.EXITED)

    monkeypatch.setattr("relevo.host.processes.run_command.run_command", run_command)
    scripts = tuple(VrrpScript(name=str(n), script=Script(("/bin/true", str(n)))) for n in range(3 * STARTS_AT_ONCE))

    daemon = FakeDaemon(tmp_path)
    daemon.configuration = Configuration(trackers=Trackers(scripts=scripts))
    trackers = TrackersComponent(daemon)
    trackers.start()
    await async_wait_until(lambda: len(seen) >= len(scripts), 10)
    await trackers.shutdown()
    assert max(seen) == STARTS_AT_ONCE


@ROOT_ONLY
async def test_script_that_becomes_insecure_is_not_run_and_keeps_its_status(monkeypatch, tmp_path):
    monkeypatch.setattr(component, "RETRY_S", 0.01)
    directory = tmp_path / "scripts"
    directory.mkdir(0o755)
    script = VrrpScript(name="S", script=Script((write_script(directory / "check", "exit 0"),)), interval_s=0.01, timeout_s=30)
    daemon = FakeDaemon(tmp_path)
    defaults = GlobalDefs(enable_script_security=True, script_user="root")
    daemon.configuration = Configuration(global_defs=defaults, trackers=Trackers(scripts=(script,)))
    trackers = TrackersComponent(daemon)
    trackers.start()
    await async_wait_until(lambda: daemon.news, 10)

    directory.chmod(0o777)
    await async_wait_until(lambda: any(f"{directory} is writable" in line for line in daemon.lines), 10)
    write_script(directory / "check", "exit 1")
    await asyncio.sleep(0.1)
    assert [observation.value for observation in daemon.news] == [1]

    directory.chmod(0o755)
    await async_wait_until(lambda: len(daemon.news) == 2, 10)
    await trackers.shutdown()
    assert daemon.news[1].value == 0
