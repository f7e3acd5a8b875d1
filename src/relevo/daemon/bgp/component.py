"""The supervisor's side of ``bgp``: keeps the routes to announce across worker restarts. Imported only when needed.

    balancer ── RouteChanged ──▶ component ── AnnounceRoutes ──▶ worker ── commands ──▶ BIRD, FRR or ExaBGP
    balancer ◀───────────── SpeakerReport ◀───────────────────── worker ◀── routes advertised to neighbours

The balancer decides which routes to announce, because it has the services' state. This component owns the next-hop interface,
whose removal withdraws the routes.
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
    """The balancer's latest decision about a prefix, and its time."""

    change: RouteChanged
    since_at: float

    @property
    def is_announced(self) -> bool:
        return self.change.route is not None


class BgpPart(WorkerPart[ToWorker]):
    """Holds the balancer's latest decision about each route, and the next-hop interface (``Lifeline``)."""

    entry = ENTRY
    says = FromWorker
    hears = ToWorker

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._declared = Bgp()
        self._lifeline: Lifeline | None = None  # ``None`` with ExaBGP, or if the host does not allow it
        self._verdicts: dict[str, _Verdict] = {}  # by prefix
        self._speaker = SpeakerReport()  # the worker's last report

    def match(self, configuration: Configuration) -> None:
        self._declared = configuration.bgp or Bgp()
        if configuration.bgp is None:
            self._close()
            self._note(SpeakerReport())
        elif self.process is None:  # a running worker would neither use a new interface nor request that it be set up
            self._match_lifeline()
        self.send(ExpectRoutes(self._declared.routes))
        gone = self._verdicts.keys() - set(self._prefixes())
        for prefix in gone:
            if self._verdicts.pop(prefix).is_announced:
                self._alert(prefix, "the route was removed from the configuration", announced=False)
        if gone:
            self.send(AnnounceRoutes(self._routes()))

    def depends_on(self) -> object:
        """Return the settings that identify the routing daemon."""
        return self._declared.daemon, self._declared.control, self._declared.file

    def _match_lifeline(self) -> None:
        """Create the next-hop interface, if the routing daemon supports one."""
        problem = ""
        if self._declared.daemon is RoutingDaemon.EXABGP:
            self._close()
        elif self._lifeline is None:
            try:
                self._lifeline = Lifeline(f"{self._declared.control} {self._declared.file}")
            except HostError as error:
                problem = f"{error}: BGP routes will stay announced if all Relevo processes are killed at once"
        self.say(hold_if(Kind.PROCESS_LIMITED, "process bgp", problem))

    def _close(self) -> None:
        """Remove the interface, which forces the routing daemon to withdraw any remaining routes."""
        if self._lifeline is not None:
            self._lifeline.close()
            self._lifeline = None

    async def end(self) -> None:
        """Stop the worker, which withdraws the routes. Removing the interface withdraws any that remain."""
        try:
            await super().end()
        finally:
            self._close()

    def given_up(self) -> None:
        """Remove the interface: without a worker, this is the only way to withdraw the routes."""
        super().given_up()
        self._close()

    def hear(self, news: object) -> None:
        """Apply the balancer's route decisions."""
        match news:
            case RouteChanged():
                self._change(news)
            case GivenUp(name="balancer"):
                self._withdraw(Withheld.STARTING, "the balancer process is not running")

    def take(self, message: Any) -> None:
        if isinstance(message, Cleared):
            self._raise_lifeline()
        elif self.needed:  # once the ``bgp`` block is removed, a late report from the worker would never be cleared
            self._note(message)

    def _note(self, report: SpeakerReport) -> None:
        self._speaker = report
        self.daemon.tell(report)

    def _raise_lifeline(self) -> None:
        """Set the interface up, now that this cannot revive stale routes."""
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
            return  # stale, or from a compromised balancer: routes are inserted into commands for BIRD and FRR
        was_announced = message.prefix in self._verdicts and self._verdicts[message.prefix].is_announced
        verdict = self._verdicts[message.prefix] = _Verdict(message, time.time())
        self.send(AnnounceRoutes(self._routes()))  # always all routes: the worker computes the difference
        if verdict.is_announced is not was_announced:  # no alert if only the reason changed
            self._alert(message.prefix, message.text, announced=verdict.is_announced)

    def _withdraw(self, why: Withheld, text: str) -> None:
        """Withdraw all routes, because their services are no longer health-checked."""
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
        """Return every configured route with its state."""
        state = BgpSnapshot(
            daemon=self._declared.daemon,
            error=self._speaker.error,
            neighbours=dict(self._speaker.present.neighbours),
            routes=tuple(self._route(prefix) for prefix in self._prefixes()),
        )
        return {"bgp": state, **await super().snapshot()}

    def _route(self, prefix: str) -> BgpRouteSnapshot:
        unknown = RouteChanged(prefix, None, Withheld.STARTING, "the first health checks have not finished")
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
        """Return the routes to announce: none while the next-hop interface is down."""
        if self._lifeline is not None and not self._lifeline.is_up:
            return ()
        return tuple(change.route for change, _ in self._verdicts.values() if change.route is not None)
