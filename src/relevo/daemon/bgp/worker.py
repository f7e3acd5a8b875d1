"""The BGP worker: it keeps the program that speaks BGP at what the balancer wants announced, and looks what became of it.

That program is its administrator's: he may reload it, change our routes, or add neighbours at any time. So the worker does not
believe that what it announced once is there, and asks again and again.
"""

from __future__ import annotations

import asyncio
import grp
import os
import socket
from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec

from relevo.daemon import confinement
from relevo.daemon.bgp import ROLE
from relevo.daemon.bgp.messages import AnnounceRoutes, Cleared, ExpectRoutes, SpeakerReport, Start, ToWorker
from relevo.daemon.channel import AsyncChannel
from relevo.daemon.messages import Ready, Stop
from relevo.errors import SpeakerError, SpeakerRefusal
from relevo.host.processes.landlock import OWN
from relevo.machines.events import Log
from relevo.machines.said import Hold, Incident, Symptom, limited
from relevo.model.bgp import Bgp, BgpRoute, RoutingDaemon
from relevo.model.problems import Kind, Mishap
from relevo.speakers.port import Present, Speaker

LOOK_S: Final = 2.0
"""Seconds between two looks at what is really announced."""
MAX_ODD: Final = 20
FIRST_PAUSE_S: Final = 2.0
LONGEST_PAUSE_S: Final = 60.0
"""Seconds until a speaker is told again what it did not take, at first and at the most: the reason may be one that stays."""
TOLD_S: Final = 15.0
"""Seconds after which a connected neighbour should have been told a route: FRR looks at a route-map again after 5."""
_GROUPS: Final = {RoutingDaemon.BIRD: "bird", RoutingDaemon.FRR: "frrvty"}
"""Groups that the packages of BIRD and FRR give their control sockets to."""


def speaker_of(declared: Bgp, interface: str) -> Speaker:
    """Return the driver for the declared program; routes last as long as ``interface``, if there is one."""
    match declared.daemon:
        case RoutingDaemon.BIRD:
            from relevo.speakers.bird import Bird

            return Bird(declared.control, declared.file, interface)
        case RoutingDaemon.FRR:
            from relevo.speakers.frr import Frr

            return Frr(declared.control, interface)
        case RoutingDaemon.EXABGP:
            from relevo.speakers.exabgp import ExaBgp

            return ExaBgp(declared.control)


class _FailedAttempt(msgspec.Struct, frozen=True):
    """After the ``desired`` routes were announced, the speaker had the ``actual`` ones. It hears nothing more ``until`` later."""

    desired: frozenset[BgpRoute]
    actual: frozenset[BgpRoute]
    until: float
    pause_s: float

    @classmethod
    def after(
        cls, former: _FailedAttempt | None, desired: frozenset[BgpRoute], actual: frozenset[BgpRoute], now: float
    ) -> _FailedAttempt | None:
        """Return what is to be remembered of an attempt, nothing if it had success."""
        if actual == desired:
            return None
        if former is not None and (former.desired, former.actual) == (desired, actual):
            pause_s = min(2 * former.pause_s, LONGEST_PAUSE_S)
        else:
            pause_s = FIRST_PAUSE_S
        return cls(desired, actual, now + pause_s, pause_s)


class BgpWorker:
    """Compares the routes that the speaker has with the ``desired`` ones, after each change and every ``LOOK_S``."""

    def __init__(self, speaker: Speaker, channel: AsyncChannel[ToWorker], desired: Iterable[BgpRoute] = ()) -> None:
        self.speaker = speaker
        self.channel = channel
        self.desired = frozenset(desired)
        self._done: frozenset[BgpRoute] | None = None  # what was announced when all was well
        self._cleared = False  # whether the routes of a former daemon have gone
        self._odd: set[str] = set()
        self._failed: _FailedAttempt | None = None
        self._report = SpeakerReport()
        self._untold: dict[str, float] = {}  # prefixes that no neighbour is told, and since when
        self._wake = asyncio.Event()

    async def run(self) -> None:
        """Run until ``Stop`` arrives or the supervisor ends; either withdraws all routes."""
        await self.channel.open()
        tasks = [asyncio.create_task(self._keep(), name="routes"), asyncio.create_task(self._watch(), name="changes")]
        self.channel.send(Ready())
        async for message in self.channel.messages():
            match message:
                case AnnounceRoutes(routes=routes):
                    self.desired = frozenset(routes)
                    self._wake.set()
                case ExpectRoutes(routes=routes):
                    self.speaker.expect(routes)
                    self._wake.set()
                case Stop():
                    break
        for task in tasks:
            task.cancel()
        # Withdrawing everything is one more comparison, with nothing.
        self.desired = frozenset()
        await self.match()
        await self.speaker.close()
        await self.channel.drain()

    async def _keep(self) -> None:
        while True:
            self._wake.clear()
            await self.match()
            try:
                async with asyncio.timeout(LOOK_S):
                    await self._wake.wait()
            except TimeoutError:
                pass

    async def _watch(self) -> None:
        """Look at once when the speaker says that somebody has changed something."""
        while True:
            await self.speaker.changed()
            self._wake.set()

    async def match(self) -> None:
        """Announce the desired routes, look which ones the speaker has, and set right what somebody else changed."""
        desired, refusal = self.desired, ""
        try:
            if desired != self._done and not self._waits(desired):
                refusal = await self._announce(desired)  # without a question before it: what is wrong may be in the answer alone
            actual = await self.speaker.routes()
            if actual != desired and not refusal and not self._waits(desired, actual):
                if self._done == desired:
                    difference = _difference(actual, desired)
                    text = f"{self.speaker.name} was changed by somebody else: {difference}; set right"
                    self.channel.send(Incident(text, kind=Mishap.SET_RIGHT))
                refusal = await self._announce(desired)
                actual = await self.speaker.routes()
                self._failed = _FailedAttempt.after(self._failed, desired, actual, asyncio.get_running_loop().time())
            self._done = desired if actual == desired and not refusal else None
            if not self._cleared and actual <= desired:
                self._cleared = True
                self.channel.send(Cleared())
            present = Present(actual, *await self.speaker.told(actual))
        except SpeakerError as error:
            self._tell(_text_of(error), Present())
        except Exception as error:  # a fault in a driver must not end the others' routes
            self._tell(f"{self.speaker.name}: {type(error).__name__}: {error}", Present())
        else:
            self._name_odd_lines()
            missing = f"{self.speaker.name} does not take our routes: {_difference(actual, desired)}"
            self._tell(refusal or ("" if actual == desired else missing), present)

    async def _announce(self, routes: frozenset[BgpRoute]) -> str:
        """Have these announced; return what the speaker refuses."""
        try:
            await self.speaker.announce(routes)
        except SpeakerRefusal as error:
            return _text_of(error)
        return ""

    def _waits(self, desired: frozenset[BgpRoute], actual: frozenset[BgpRoute] | None = None) -> bool:
        """Whether to announce this was in vain a moment ago, and nothing has changed since."""
        failed = self._failed
        if failed is None or failed.desired != desired or actual not in (None, failed.actual):
            return False
        return asyncio.get_running_loop().time() < failed.until

    def _name_odd_lines(self) -> None:
        """Log the lines that are not understood, each once, and no more than ``MAX_ODD``: they may have a time in them."""
        odd, self.speaker.odd = self.speaker.odd, set()
        for line in sorted(odd - self._odd)[: MAX_ODD - len(self._odd)]:
            self._odd.add(line)
            text = f"{self.speaker.name} says what is not understood, and left out: {line[:200]!r}"
            self.channel.send(Incident(text, kind=Mishap.LEFT_OUT))

    def _tell(self, error: str, present: Present) -> None:
        """Report what has changed, and log it."""
        former, self._report = self._report, SpeakerReport(error, present)
        if error != former.error:
            self.channel.send(
                Symptom(error, kind=Kind.ROUTES_FAIL) if error else Log(f"{self.speaker.name} takes our routes again")
            )
        if self._report != former:
            self.channel.send(self._report)
        if not error:
            self._look_at_neighbours(former.present, present)

    def _look_at_neighbours(self, former: Present, present: Present) -> None:
        """Say who is told a route since now, and which route no neighbour is told."""
        now = asyncio.get_running_loop().time()
        untold = {}
        for prefix in sorted(route.prefix for route in present.routes):
            names = present.told.get(prefix, ())
            if names and set(names) - set(former.told.get(prefix, ())):
                self.channel.send(Log(f"{prefix} is announced to {' and '.join(names)}"))
            elif not names and present.neighbours:
                untold[prefix] = self._untold.get(prefix, now)
        self._untold = untold
        connected = any(present.neighbours.values())
        why = f"does {self.speaker.name}'s export filter let it?" if connected else "no neighbour is connected"
        for prefix in (prefix for prefix, since in untold.items() if now - since >= TOLD_S):
            self.channel.send(Hold(Kind.ROUTE_UNHEARD, prefix, why, ask=f"relevo explain {prefix}", lasts_s=2.5 * LOOK_S))


def _text_of(error: SpeakerError) -> str:
    return f"{error}{f' ({error.hint})' if error.hint else ''}"


def _difference(actual: frozenset[BgpRoute], desired: frozenset[BgpRoute]) -> str:
    """Return in words what is missing, what is surplus, and which routes have other attributes."""
    before, after = {route.prefix: route for route in actual}, {route.prefix: route for route in desired}
    other = {prefix for prefix, route in before.items() if prefix in after and route != after[prefix]}
    parts = ((after.keys() - before, "missing"), (before.keys() - after, "surplus"), (other, "with other attributes"))
    return ", ".join(f"{' '.join(sorted(prefixes))} {what}" for prefixes, what in parts if prefixes)


def serve(start: Start, sock: socket.socket) -> None:
    """Run the worker. Its group is that of the control socket, which is how BIRD and FRR say who may use it."""
    channel: AsyncChannel[ToWorker] = AsyncChannel(sock, ToWorker, worker=True)
    declared = start.declared
    problems = []
    folder = Path(declared.file).parent
    try:
        folder.mkdir(parents=True)
        folder.chmod(0o755)  # whatever the umask is: BIRD has a user of its own
        confinement.give(ROLE, folder)
    except FileExistsError:
        pass  # whose it is, decides
    except OSError as error:
        problems.append(f"cannot make {folder}: {error.strerror}")
    speaker = speaker_of(declared, start.interface)  # before it is confined: ExaBGP's makes a socket
    speaker.expect(declared.routes)
    files = [(folder, OWN)] if folder.exists() else []
    channel.send(limited("bgp", [*problems, *confinement.confine(ROLE, files, group=_group_of(declared))]))
    asyncio.run(BgpWorker(speaker, channel, start.routes).run())


def _group_of(declared: Bgp) -> int | None:
    """Return the group of the control socket, or of the program's account where that does not run yet."""
    if declared.daemon is RoutingDaemon.EXABGP:
        return None
    try:
        return os.stat(Path(declared.control) / "bgpd.vty" if declared.daemon is RoutingDaemon.FRR else declared.control).st_gid
    except OSError:
        try:
            return grp.getgrnam(_GROUPS[declared.daemon]).gr_gid
        except KeyError:
            return None
