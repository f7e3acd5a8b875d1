"""The BGP worker with an in-memory speaker: announcements, reports and repairs."""

import asyncio
import socket
from unittest.mock import AsyncMock

import pytest

from relevo.daemon.bgp.ipc_messages import AnnounceRoutes, FromWorker, SpeakerReport, ToWorker
from relevo.daemon.bgp.worker import BgpWorker
from relevo.daemon.ipc_channel import AsyncChannel
from relevo.daemon.ipc_messages import Stop
from relevo.errors import SpeakerRefusal
from relevo.fsm.events import Log
from relevo.model.bgp import BgpRoute
from tests.support.waiting import async_wait_until
from tests.unit.daemon.bgp.memory_speaker import MemorySpeaker

ONE, OTHER = BgpRoute("192.0.2.1/32"), BgpRoute("192.0.2.2/32")


class Harness:
    """A worker on one end of a channel."""

    def __init__(self):
        ours, theirs = socket.socketpair()
        self.speaker = MemorySpeaker()
        self.supervisor = AsyncChannel(ours, FromWorker)
        self.worker = BgpWorker(self.speaker, AsyncChannel(theirs, ToWorker))
        self.lines = []
        self.reports = []

    async def __aenter__(self):
        await self.supervisor.open()
        self._running = asyncio.create_task(self.worker.run())
        self._reading = asyncio.create_task(self._read())

    async def __aexit__(self, *_):
        self.supervisor.send(Stop())
        await asyncio.wait_for(self._running, 5)
        self._reading.cancel()
        self.supervisor.close()

    async def _read(self):
        async for message in self.supervisor.messages():
            match message:
                case Log(text=text):
                    self.lines.append(text)
                case SpeakerReport():
                    self.reports.append(message)


@pytest.fixture
def harness(monkeypatch):
    monkeypatch.setattr("relevo.daemon.bgp.worker.RECONCILE_INTERVAL_S", 0.01)
    return Harness()


async def test_routes_are_announced_and_withdrawn_at_stop(harness):
    async with harness:
        harness.supervisor.send(AnnounceRoutes((ONE, OTHER)))
        await async_wait_until(lambda: harness.speaker.present == {ONE, OTHER}, 5)
        await async_wait_until(lambda: "192.0.2.1/32 is announced to neighbour" in harness.lines, 5)
    assert harness.speaker.present == frozenset()


@pytest.mark.parametrize(
    ("changed_routes", "what"), [(frozenset(), "192.0.2.1/32 missing"), ({ONE, OTHER}, "192.0.2.2/32 unexpected")]
)
async def test_external_change_is_reverted_and_reported(harness, changed_routes, what):
    async with harness:
        harness.supervisor.send(AnnounceRoutes((ONE,)))
        await async_wait_until(lambda: harness.reports and harness.reports[-1].present.exported_to, 5)
        harness.speaker.present = changed_routes
        await async_wait_until(lambda: harness.speaker.present == {ONE}, 5)
        await async_wait_until(
            lambda: f"the routes in memory were changed externally ({what}): restoring them" in harness.lines, 5
        )


async def test_error_and_recovery_are_each_logged_once(harness):
    async with harness:
        harness.speaker.error = "no answer"
        harness.supervisor.send(AnnounceRoutes((ONE,)))
        await async_wait_until(lambda: "no answer" in harness.lines, 5)
        harness.speaker.error = ""
        await async_wait_until(lambda: "memory accepts Relevo's routes again" in harness.lines, 5)
        await async_wait_until(lambda: harness.speaker.present == {ONE}, 5)
        assert harness.lines.count("no answer") == 1


async def test_routes_that_the_speaker_alters_are_not_reannounced_in_a_loop(harness, monkeypatch):
    """Each announcement would send an update to the neighbours."""
    async with harness:
        told, announce = [], harness.speaker.announce

        async def alter_routes(routes):
            told.append(routes)
            await announce({BgpRoute(route.prefix, med=1) for route in routes})

        harness.speaker.announce = alter_routes
        monkeypatch.setattr("relevo.daemon.bgp.worker.RECONCILE_INTERVAL_S", 0.001)
        monkeypatch.setattr("relevo.daemon.bgp.worker.INITIAL_BACKOFF_S", 60)
        harness.supervisor.send(AnnounceRoutes((ONE,)))
        await async_wait_until(
            lambda: "memory does not accept Relevo's routes: 192.0.2.1/32 with different attributes" in harness.lines, 5
        )
        harness.speaker.routes = read = AsyncMock(wraps=harness.speaker.routes)
        before = len(told)
        await async_wait_until(lambda: read.call_count > 20, 5)
        assert len(told) == before
        harness.speaker.present = frozenset()  # something has changed
        await async_wait_until(lambda: len(told) > before, 5)


async def test_report_after_a_rejection_has_the_error_and_the_existing_routes(harness):
    async with harness:
        harness.supervisor.send(AnnounceRoutes((ONE,)))
        await async_wait_until(lambda: harness.reports and harness.reports[-1].present.exported_to, 5)

        announce, harness.speaker.announce = harness.speaker.announce, AsyncMock(side_effect=SpeakerRefusal("not that one"))
        harness.supervisor.send(AnnounceRoutes((ONE, OTHER)))
        await async_wait_until(lambda: harness.reports[-1].error == "not that one", 5)
        assert harness.reports[-1].present.routes == {ONE}
        harness.speaker.announce = announce


async def test_speaker_change_notification_triggers_reconciliation(harness, monkeypatch):
    async with harness:
        monkeypatch.setattr("relevo.daemon.bgp.worker.RECONCILE_INTERVAL_S", 3600)
        harness.supervisor.send(AnnounceRoutes((ONE,)))
        await async_wait_until(lambda: harness.reports and harness.reports[-1].present.exported_to, 5)
        harness.speaker.present = frozenset()
        harness.speaker.touched.set()
        await async_wait_until(lambda: harness.speaker.present == {ONE}, 5)


async def test_unparsable_line_is_logged_once(harness):
    async with harness:
        for line in ("odd", "odd", "strange"):
            harness.speaker.unparsed_lines = {line}
            await async_wait_until(lambda: not harness.speaker.unparsed_lines, 5)
        await async_wait_until(lambda: any("'strange'" in line for line in harness.lines), 5)
        assert sum("'odd'" in line for line in harness.lines) == 1


async def test_first_report_is_always_sent_to_clear_the_previous_error(harness):
    harness.speaker.exports = AsyncMock(return_value=({}, {}))
    async with harness:
        await async_wait_until(lambda: harness.reports == [SpeakerReport()], 5)
