"""The supervisor's tracker component."""

import asyncio
import contextlib

from relevo.daemon.trackers import component
from relevo.daemon.trackers.component import STARTS_AT_ONCE, TrackersComponent
from relevo.host.processes.run_command import CommandResult, Outcome
from relevo.model import Configuration, Script, VrrpScript
from relevo.model.trackers import Trackers
from tests.unit.daemon.fake_daemon import FakeDaemon, until


async def test_concurrent_script_starts_are_limited(monkeypatch, tmp_path):
    present, seen = [], []

    async def run_command(argv, *, starting=None, **_):
        async with starting or contextlib.nullcontext():
            present.append(argv)
            seen.append(len(present))
            await asyncio.sleep(0)
            present.remove(argv)
        return CommandResult(Outcome.EXITED)

    monkeypatch.setattr(component, "run_command", run_command)
    scripts = tuple(VrrpScript(name=str(n), script=Script(("/bin/true", str(n)))) for n in range(3 * STARTS_AT_ONCE))

    daemon = FakeDaemon(tmp_path)
    daemon.configuration = Configuration(trackers=Trackers(scripts=scripts))
    trackers = TrackersComponent(daemon)
    trackers.start()
    await until(lambda: len(seen) >= len(scripts))
    await trackers.shutdown()
    assert max(seen) == STARTS_AT_ONCE
