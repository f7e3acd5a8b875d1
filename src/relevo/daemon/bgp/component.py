"""The supervisor's side of ``bgp``: what is to be announced, over the deaths of the workers. Imported when it is wanted.

    balancer ── RouteChanged ──▶ BgpPart ── AnnounceRoutes ──▶ worker ── commands ──▶ BIRD, FRR or ExaBGP
    balancer ◀───────────── SpeakerReport ◀──────────────────── worker ◀── what it tells its neighbours

The balancer knows what can be served, and so decides. This side holds the interface with which the routes end.
"""

from __future__ import annotations

import socket
import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, NamedTuple

from relevo.daemon.bgp import ENTRY, worker
from relevo.daemon.bgp.messages import AnnounceRoutes, Cleared, ExpectRoutes, FromWorker, SpeakerReport, Start, ToWorker
from relevo.daemon.component import Daemon
from relevo.daemon.mail.component import AlertsPart
from relevo.daemon.worker_component import GivenUp, WorkerPart
from relevo.errors import HostError
from relevo.fsm.reporting import Hold, Release, hold_if
from relevo.host.processes.bgp_nexthop_interface import Lifeline
from relevo.model import Configuration
from relevo.model.bgp import Bgp, BgpRoute, RoutingDaemon
from relevo.model.problems import Kind, Level
from relevo.node.balancer.bgp import RouteChanged, Withheld
from relevo.observe.snapshot import BgpRouteSnapshot, BgpSnapshot


class _Verdict(NamedTuple):
    """The balancer's last word about a prefix, and when it came."""

    change: RouteChanged
    since_at: float

    @property
    def is_announced(self) -> bool:
        return self.change.route is not None


class BgpPart(WorkerPart[ToWorker]):
    """Holds the last word of the balancer about each route, and the interface that they lead through (``Lifeline``)."""

    entry = ENTRY
    says = FromWorker
    hears = ToWorker

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._declared = Bgp()
        self._lifeline: Lifeline | None = None  # ``None`` with ExaBGP, and where the host allows none
        self._verdicts: dict[str, _Verdict] = {}  # by prefix
        self._speaker = SpeakerReport()  # the worker's last report

    def match(self, configuration: Configuration) -> None:
        self._declared = configuration.bgp or Bgp()
        if configuration.bgp is None:
            self._close()
            self._note(SpeakerReport())
        elif self.process is None:  # a running worker would neither use a new interface nor have it set up
            self._match_lifeline()
        self.send(ExpectRoutes(self._declared.routes))
        gone = self._verdicts.keys() - set(self._prefixes())
        for prefix in gone:
            if self._verdicts.pop(prefix).is_announced:
                self._alert(prefix, "it is no longer in the file", announced=False)
        if gone:
            self.send(AnnounceRoutes(self._routes()))

    def depends_on(self) -> object:
        """Return whom the worker talks to."""
        return self._declared.daemon, self._declared.control, self._declared.file

    def _match_lifeline(self) -> None:
        """Hold an interface, where the daemon's routes can depend on one."""
        problem = ""
        if self._declared.daemon is RoutingDaemon.EXABGP:
            self._close()
        elif self._lifeline is None:
            try:
                self._lifeline = Lifeline(f"{self._declared.control} {self._declared.file}")
            except HostError as error:
                problem = f"{error}: BGP routes stay if all processes of this daemon are killed at once"
        self.say(hold_if(Kind.PROCESS_LIMITED, "process bgp", problem))

    def _close(self) -> None:
        """Remove the interface: a routing daemon that has not withdrawn the routes when it was told does so now."""
        if self._lifeline is not None:
            self._lifeline.close()
            self._lifeline = None

    async def end(self) -> None:
        """Have the worker withdraw the routes; what it leaves ends with the interface."""
        try:
            await super().end()
        finally:
            self._close()

    def given_up(self) -> None:
        """Remove the interface: nobody else can withdraw the routes now."""
        super().given_up()
        self._close()

    def hear(self, news: object) -> None:
        """Follow the balancer, which knows what can be served."""
        match news:
            case RouteChanged():
                self._change(news)
            case GivenUp(name="balancer"):
                self._withdraw(Withheld.STARTING, "the balancer does not run")

    def take(self, message: Any) -> None:
        if isinstance(message, Cleared):
            self._raise_lifeline()
        elif self.needed:  # a worker that ends with the ``bgp`` block still reports, and nobody would take that back
            self._note(message)

    def _note(self, report: SpeakerReport) -> None:
        self._speaker = report
        self.daemon.tell(report)

    def _raise_lifeline(self) -> None:
        """Let the routes come, where no others can come with them."""
        if self._lifeline is not None and not self._lifeline.is_up:
            try:
                self._lifeline.raise_up()
                self.say(Release(Kind.ROUTES_FAIL))
            except HostError as error:
                self.say(Hold(Kind.ROUTES_FAIL, self._declared.daemon, f"{error}: no BGP route can be announced", Level.CRITICAL))
            self.send(AnnounceRoutes(self._routes()))

    def _change(self, message: RouteChanged) -> None:
        routes = (announcement.route for announcement in self._declared.announcements)
        declared = next((route for route in routes if route.prefix == message.prefix), None)
        if declared is None or message.route not in (None, declared, declared.marked()):
            return  # of a former file; or of a balancer that somebody else controls: routes are text for BIRD and FRR
        was_announced = message.prefix in self._verdicts and self._verdicts[message.prefix].is_announced
        verdict = self._verdicts[message.prefix] = _Verdict(message, time.time())
        self.send(AnnounceRoutes(self._routes()))  # always all routes: the worker works out what differs
        if verdict.is_announced is not was_announced:  # another reason for the same state is no alert
            self._alert(message.prefix, message.text, announced=verdict.is_announced)

    def _withdraw(self, why: Withheld, text: str) -> None:
        """Withdraw all routes: nobody looks any more at what they lead to."""
        for prefix, former in self._verdicts.items():
            self._verdicts[prefix] = _Verdict(RouteChanged(prefix, None, why, text), time.time())
            if former.is_announced:
                self._alert(prefix, text, announced=False)
        self.send(AnnounceRoutes(self._routes()))

    def _alert(self, prefix: str, reason: str, *, announced: bool) -> None:
        self.daemon.find(AlertsPart).dispatcher.route(prefix, reason, announced=announced)

    def body(self) -> Callable[[socket.socket], None]:
        self._match_lifeline()  # it was closed if there was no worker for a while
        interface = self._lifeline.name if self._lifeline is not None else ""
        return partial(worker.serve, Start(self._declared, interface, self._routes()))

    async def snapshot(self) -> Mapping[str, Any]:
        """Return every declared route with what became of it."""
        state = BgpSnapshot(
            daemon=self._declared.daemon,
            error=self._speaker.error,
            neighbours=dict(self._speaker.present.neighbours),
            routes=tuple(self._route(prefix) for prefix in self._prefixes()),
        )
        return {"bgp": state, **await super().snapshot()}

    def _route(self, prefix: str) -> BgpRouteSnapshot:
        unknown = RouteChanged(prefix, None, Withheld.STARTING, "the first checks are not done")
        verdict = self._verdicts.get(prefix, _Verdict(unknown, time.time()))
        return BgpRouteSnapshot(
            prefix=prefix,
            announced=verdict.is_announced,
            reason=verdict.change.why,
            detail=verdict.change.text,
            since_at=verdict.since_at,
            neighbours=self._speaker.present.told.get(prefix, ()),
        )

    def _prefixes(self) -> list[str]:
        return [announcement.route.prefix for announcement in self._declared.announcements]

    def _routes(self) -> tuple[BgpRoute, ...]:
        """Return what is announced from now on: nothing while the interface is down through which it would lead."""
        if self._lifeline is not None and not self._lifeline.is_up:
            return ()
        return tuple(change.route for change, _ in self._verdicts.values() if change.route is not None)
