"""The BGP worker: makes the routing daemon (the *speaker*: BIRD, FRR or ExaBGP) announce the routes that the balancer selects.

The administrator may reload the speaker, change Relevo's routes or add neighbours at any time, so the worker never assumes that a
route is still there. ``reconcile`` compares the speaker's routes with the desired ones after every change and every two seconds,
repairs the difference, and reports which neighbours receive each route.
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

from relevo.backoff import next_delay
from relevo.daemon import sandbox
from relevo.daemon.bgp import ROLE
from relevo.daemon.bgp.ipc_messages import AnnounceRoutes, ExpectRoutes, SpeakerReport, StaleRoutesCleared, Start, ToWorker
from relevo.daemon.clock import is_set_within
from relevo.daemon.ipc_channel import AsyncChannel
from relevo.daemon.ipc_messages import Ready, Stop
from relevo.errors import SpeakerError, SpeakerRefusal
from relevo.fsm.events import Log
from relevo.fsm.reporting import Incident, ProblemLog, RaiseProblem, internal_error, process_limits_report
from relevo.fsm.tracebacks import describe_exception
from relevo.host.background_tasks import start_background_task
from relevo.host.files.path_security import create_directories, guarded
from relevo.host.processes.landlock import OWN
from relevo.model.bgp import Bgp, BgpRoute, RoutingDaemon
from relevo.model.problem_kinds import IncidentKind, Kind, Level
from relevo.model.subject import SubjectKind, owners
from relevo.speakers.base import Speaker, SpeakerState

RECONCILE_INTERVAL_S: Final = 2.0
MAX_UNPARSED_LINES: Final = 20
"""Maximum number of unparsable lines to log. They may contain a timestamp, so deduplication is not enough."""
INITIAL_BACKOFF_S: Final = 2.0
MAX_BACKOFF_S: Final = 60.0
"""Initial and maximum backoff after the speaker has rejected the routes. The cause may be permanent."""
EXPORT_TIMEOUT_S: Final = 15.0
"""Seconds until a route that no neighbour receives becomes a problem. FRR takes 5 s to apply a changed route-map."""
_GROUPS: Final = {RoutingDaemon.BIRD: "bird", RoutingDaemon.FRR: "frrvty"}
"""The groups that own the control sockets in the packages of BIRD and FRR."""


class _FailedAttempt(msgspec.Struct, frozen=True):
    """Announcing the ``desired`` routes left the speaker with the ``actual`` ones. It is not repeated before ``until``."""

    desired: frozenset[BgpRoute]
    actual: frozenset[BgpRoute]
    until: float
    backoff_s: float


class BgpWorker:
    def __init__(self, speaker: Speaker, channel: AsyncChannel[ToWorker], desired: Iterable[BgpRoute] = ()) -> None:
        self.speaker = speaker
        self.channel = channel
        self.desired = frozenset(desired)
        self._confirmed: frozenset[BgpRoute] | None = None  # the desired routes, if the last comparison found exactly these
        self._cleared = False  # whether a previous daemon's routes are gone
        self._logged_lines: set[str] = set()
        self._failed: _FailedAttempt | None = None
        self._report = SpeakerReport()
        self._has_reported = False  # until then, the supervisor holds the previous worker's last report
        self._unexported: dict[str, float] = {}  # the prefixes that no neighbour receives, and since when
        self._wake = asyncio.Event()

    async def run(self) -> None:
        """Run until ``Stop`` arrives or the supervisor ends; either withdraws all routes."""
        await self.channel.open()
        tasks = [start_background_task(self._reconcile_loop(), "routes"), start_background_task(self._watch(), "changes")]
        self.channel.send(Ready())
        async for message in self.channel.messages():
            match message:
                case AnnounceRoutes(routes=routes):
                    self.desired = frozenset(routes)
                    self._wake.set()
                case ExpectRoutes(routes=routes):
                    self.speaker.prepare(routes)
                    self._wake.set()
                case Stop():
                    break
        for task in tasks:
            task.cancel()
        # Withdraw all routes with a final reconciliation.
        self.desired = frozenset()
        await self.reconcile()
        await self.speaker.close()
        await self.channel.drain()

    async def _reconcile_loop(self) -> None:
        while True:
            self._wake.clear()
            await self.reconcile()
            await is_set_within(self._wake, RECONCILE_INTERVAL_S)

    async def _watch(self) -> None:
        """Reconcile immediately when the speaker reports a change by another program."""
        while True:
            await self.speaker.wait_for_change()
            self._wake.set()

    async def reconcile(self) -> None:
        """Compare the speaker's routes with the desired ones, repair any difference, and report the result."""
        desired, rejection = self.desired, ""
        try:
            # New routes are announced before reading: even if reading fails, a withdrawal must get through.
            if desired != self._confirmed and not self._is_backing_off(desired):
                self._confirmed = None  # if anything below fails, the speaker may have lost the earlier routes
                rejection = await self._announce(desired)
            actual = await self.speaker.routes()
            if actual != desired and not rejection and not self._is_backing_off(desired, actual):
                if self._confirmed == desired:  # the routes were right before
                    difference = _difference(actual, desired)
                    text = f"the routes in {self.speaker.name} were changed externally ({difference}): restoring them"
                    self.channel.send(Incident(text, kind=IncidentKind.RESTORED))
                rejection = await self._announce(desired)
                actual = await self.speaker.routes()
                self._failed = None if actual == desired else self._back_off(desired, actual)
            self._confirmed = desired if actual == desired and not rejection else None
            if not self._cleared and actual <= desired:
                self._cleared = True
                self.channel.send(StaleRoutesCleared())
            present = SpeakerState(actual, *await self.speaker.exports(actual))
        except SpeakerError as error:
            self._publish(_text_of(error), SpeakerState())
        except Exception as error:  # a bug in a driver must not end the worker, which would withdraw all routes
            self.channel.send(internal_error(f"cannot update the routes of {self.speaker.name}", error))
            self._publish(f"{self.speaker.name}: {describe_exception(error)}", SpeakerState())
        else:
            self._log_unparsed_lines()
            missing = f"{self.speaker.name} does not accept Relevo's routes: {_difference(actual, desired)}"
            self._publish(rejection or ("" if actual == desired else missing), present)

    async def _announce(self, routes: frozenset[BgpRoute]) -> str:
        """Announce these routes. Return the speaker's error, or an empty string."""
        try:
            await self.speaker.announce(routes)
        except SpeakerRefusal as error:
            return _text_of(error)
        return ""

    def _back_off(self, desired: frozenset[BgpRoute], actual: frozenset[BgpRoute]) -> _FailedAttempt:
        """Return the record of a failed attempt. The pause doubles as long as attempts fail in the same way."""
        previous, backoff_s = self._failed, INITIAL_BACKOFF_S
        if previous is not None and (previous.desired, previous.actual) == (desired, actual):
            backoff_s = next_delay(previous.backoff_s, MAX_BACKOFF_S)
        return _FailedAttempt(desired, actual, asyncio.get_running_loop().time() + backoff_s, backoff_s)

    def _is_backing_off(self, desired: frozenset[BgpRoute], actual: frozenset[BgpRoute] | None = None) -> bool:
        """Whether announcing these routes failed recently, and nothing has changed since."""
        failed = self._failed
        if failed is None or failed.desired != desired or actual not in (None, failed.actual):
            return False
        return asyncio.get_running_loop().time() < failed.until

    def _log_unparsed_lines(self) -> None:
        unparsed, self.speaker.unparsed_lines = self.speaker.unparsed_lines, set()
        for line in sorted(unparsed - self._logged_lines)[: MAX_UNPARSED_LINES - len(self._logged_lines)]:
            self._logged_lines.add(line)
            text = f"ignoring unrecognised output from {self.speaker.name}: {line[:200]!r}"
            self.channel.send(Incident(text, kind=IncidentKind.IGNORED))

    def _publish(self, error: str, present: SpeakerState) -> None:
        """Send the speaker's state to the supervisor if it has changed, and log when an error starts or ends."""
        previous, self._report = self._report, SpeakerReport(error, present)
        if error and error != previous.error:
            self.channel.send(ProblemLog(error, kind=Kind.ROUTES_FAIL))
        elif previous.error and not error:
            self.channel.send(Log(f"{self.speaker.name} accepts Relevo's routes again"))
        if self._report != previous or not self._has_reported:
            self._has_reported = True
            self.channel.send(self._report)
        if not error:
            self._check_neighbours(previous.present, present)

    def _check_neighbours(self, previous: SpeakerState, present: SpeakerState) -> None:
        """Log the neighbours that newly receive a route, and report a route that none has received for ``EXPORT_TIMEOUT_S``."""
        now = asyncio.get_running_loop().time()
        unexported = {}
        for prefix in sorted(route.prefix for route in present.routes):
            names = present.exported_to.get(prefix, ())
            if names and set(names) - set(previous.exported_to.get(prefix, ())):
                self.channel.send(Log(f"{prefix} is announced to {' and '.join(names)}"))
            elif not names and present.neighbours:
                unexported[prefix] = self._unexported.get(prefix, now)
        self._unexported = unexported
        connected = any(present.neighbours.values())
        reason = f"check the export filter in {self.speaker.name}" if connected else "no neighbour is connected"
        for prefix, since in unexported.items():
            if now - since >= EXPORT_TIMEOUT_S:
                command, lifetime_s = f"relevo explain {prefix}", 2.5 * RECONCILE_INTERVAL_S
                route = owners(SubjectKind.ROUTE, prefix)
                problem = RaiseProblem(Kind.ROUTE_NOT_ANNOUNCED, prefix, reason, Level.WARNING, command, lifetime_s, owners=route)
                self.channel.send(problem)


def _text_of(error: SpeakerError) -> str:
    return f"{error} ({error.hint})" if error.hint else str(error)


def _difference(actual: frozenset[BgpRoute], desired: frozenset[BgpRoute]) -> str:
    before, after = {route.prefix: route for route in actual}, {route.prefix: route for route in desired}
    changed = {prefix for prefix, route in before.items() if prefix in after and route != after[prefix]}
    parts = ((after.keys() - before, "missing"), (before.keys() - after, "unexpected"), (changed, "with different attributes"))
    return ", ".join(f"{' '.join(sorted(prefixes))} {label}" for prefixes, label in parts if prefixes)


def serve(start: Start, sock: socket.socket) -> None:
    """Run the worker. It joins the control socket's group, because BIRD and FRR grant access by group."""
    channel: AsyncChannel[ToWorker] = AsyncChannel(sock, ToWorker, worker=True)
    declared = start.declared
    problems = []
    directory = Path(declared.file).parent
    try:
        _create_directory(directory)
    except FileExistsError:
        pass  # an existing directory keeps its owner
    except OSError as error:
        problems.append(f"cannot create {directory}: {error.strerror}")
    speaker = speaker_of(declared, start.interface)  # before the sandbox: the ExaBGP driver creates a socket
    speaker.prepare(declared.routes)
    files = [(directory, OWN)] if directory.exists() else []
    channel.send(process_limits_report("bgp", [*problems, *sandbox.confine(ROLE, files, group=_group_of(declared))]))
    asyncio.run(BgpWorker(speaker, channel, start.routes).run())


def _create_directory(directory: Path) -> None:
    """Create the directory of the routes file, whose parent may belong to the user of the routing daemon."""
    create_directories(directory.parent, 0o777)
    previous_umask = os.umask(0o022)  # BIRD runs as its own user, and chmod(2) would follow a link that replaced the directory
    try:
        with guarded(directory) as name:
            os.mkdir(name, 0o755)
            sandbox.chown_to_role(ROLE, Path(name))
    finally:
        os.umask(previous_umask)


def speaker_of(declared: Bgp, interface: str) -> Speaker:
    """Return the driver for the configured routing daemon. The routes go through ``interface``, and vanish with it."""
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


def _group_of(declared: Bgp) -> int | None:
    """Return the control socket's group or, if the routing daemon is not running yet, the group that its package uses."""
    if declared.daemon is RoutingDaemon.EXABGP:
        return None
    control = Path(declared.control) / "bgpd.vty" if declared.daemon is RoutingDaemon.FRR else declared.control
    try:
        return os.stat(control).st_gid
    except OSError:
        try:
            return grp.getgrnam(_GROUPS[declared.daemon]).gr_gid
        except KeyError:
            return None
