"""The BGP worker with an in-memory speaker: announcements, reports and repairs."""

import asyncio
import socket

import pytest

from relevo.daemon.bgp.messages import AnnounceRoutes, FromWorker, SpeakerReport, ToWorker
from relevo.daemon.bgp.worker import BgpWorker
from relevo.daemon.channel import AsyncChannel
from relevo.daemon.messages import Stop
from relevo.errors import SpeakerRefusal
from relevo.fsm.events import Log
from relevo.model.bgp import BgpRoute
from tests.unit.daemon.bgp.memory_speaker import MemorySpeaker

ONE, OTHER = BgpRoute("192.0.2.1/32"), BgpRoute("192.0.2.2/32")


class Rig:
    """A worker on one end of a channel."""

    def __init__(self, monkeypatch):
        monkeypatch.setattr("relevo.daemon.bgp.worker.LOOK_S", 0.01)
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
        return self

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

    async def until(self, condition):
        async with asyncio.timeout(5):
            while not condition():
                await asyncio.sleep(0.001)


@pytest.fixture
def rig(monkeypatch):
    return lambda: Rig(monkeypatch)


def test_routes_are_announced_and_withdrawn_at_stop(rig):
    async def story():
        async with rig() as made:
            made.supervisor.send(AnnounceRoutes((ONE, OTHER)))
            await made.until(lambda: made.speaker.present == {ONE, OTHER})
            await made.until(lambda: "192.0.2.1/32 is announced to neighbour" in made.lines)
        assert made.speaker.present == frozenset()

    asyncio.run(story())


@pytest.mark.parametrize(("by_hand", "what"), [(frozenset(), "192.0.2.1/32 missing"), ({ONE, OTHER}, "192.0.2.2/32 unexpected")])
def test_external_change_is_reverted_and_reported(rig, by_hand, what):
    async def story():
        async with rig() as made:
            made.supervisor.send(AnnounceRoutes((ONE,)))
            await made.until(lambda: made.reports and made.reports[-1].present.told)
            made.speaker.present = by_hand
            await made.until(lambda: made.speaker.present == {ONE})
            await made.until(lambda: f"the routes in memory were changed externally ({what}): restoring them" in made.lines)

    asyncio.run(story())


def test_error_and_recovery_are_each_logged_once(rig):
    async def story():
        async with rig() as made:
            made.speaker.refuses = "no answer"
            made.supervisor.send(AnnounceRoutes((ONE,)))
            await made.until(lambda: "no answer" in made.lines)
            made.speaker.refuses = ""
            await made.until(lambda: "memory accepts Relevo's routes again" in made.lines)
            await made.until(lambda: made.speaker.present == {ONE})
            assert made.lines.count("no answer") == 1

    asyncio.run(story())


def test_routes_that_the_speaker_alters_are_not_reannounced_in_a_loop(rig, monkeypatch):
    """Each announcement would send an update to the neighbours."""

    async def story():
        async with rig() as made:
            told, announce = [], made.speaker.announce

            async def otherwise(routes):
                told.append(routes)
                await announce({BgpRoute(route.prefix, med=1) for route in routes})

            made.speaker.announce = otherwise
            monkeypatch.setattr("relevo.daemon.bgp.worker.LOOK_S", 0.001)
            monkeypatch.setattr("relevo.daemon.bgp.worker.FIRST_PAUSE_S", 60)
            made.supervisor.send(AnnounceRoutes((ONE,)))
            await made.until(
                lambda: "memory does not accept Relevo's routes: 192.0.2.1/32 with different attributes" in made.lines
            )
            looks, routes = [], made.speaker.routes

            async def counted():
                looks.append(1)
                return await routes()

            made.speaker.routes = counted
            before = len(told)
            await made.until(lambda: len(looks) > 20)
            assert len(told) == before
            made.speaker.present = frozenset()  # something has changed
            await made.until(lambda: len(told) > before)

    asyncio.run(story())


def test_report_after_a_rejection_has_the_error_and_the_existing_routes(rig):
    async def story():
        async with rig() as made:
            made.supervisor.send(AnnounceRoutes((ONE,)))
            await made.until(lambda: made.reports and made.reports[-1].present.told)

            async def refuse(routes):
                raise SpeakerRefusal("not that one")

            announce, made.speaker.announce = made.speaker.announce, refuse
            made.supervisor.send(AnnounceRoutes((ONE, OTHER)))
            await made.until(lambda: made.reports[-1].error == "not that one")
            assert made.reports[-1].present.routes == {ONE}
            made.speaker.announce = announce

    asyncio.run(story())


def test_speaker_change_notification_triggers_reconciliation(rig, monkeypatch):
    async def story():
        async with rig() as made:
            monkeypatch.setattr("relevo.daemon.bgp.worker.LOOK_S", 3600)
            made.supervisor.send(AnnounceRoutes((ONE,)))
            await made.until(lambda: made.reports and made.reports[-1].present.told)
            made.speaker.present = frozenset()
            made.speaker.touched.set()
            await made.until(lambda: made.speaker.present == {ONE})

    asyncio.run(story())


def test_unparsable_line_is_logged_once(rig):
    async def story():
        async with rig() as made:
            for line in ("odd", "odd", "strange"):
                made.speaker.odd = {line}
                await made.until(lambda: not made.speaker.odd)
            await made.until(lambda: any("'strange'" in line for line in made.lines))
            assert sum("'odd'" in line for line in made.lines) == 1

    asyncio.run(story())


def test_first_report_is_always_sent_to_clear_the_previous_error(rig):
    async def told(_routes):
        return {}, {}

    async def story():
        made = rig()
        made.speaker.told = told
        async with made:
            await made.until(lambda: made.reports == [SpeakerReport()])

    asyncio.run(story())
