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
from relevo.daemon.bgp.ipc_messages import (
    AnnounceRoutes,
    ExpectRoutes,
    FromWorker,
    SpeakerReport,
    StaleRoutesCleared,
    Start,
    ToWorker,
)
from relevo.daemon.component import Daemon
from relevo.daemon.mail.component import AlertsComponent
from relevo.daemon.worker_component import WorkerComponent, WorkerGivenUp
from relevo.errors import HostError
from relevo.fsm.reporting import ClearProblem, RaiseProblem, raise_or_clear
from relevo.host.processes.bgp_nexthop_interface import NextHopInterface
from relevo.model import Configuration
from relevo.model.bgp import Bgp, BgpRoute, RoutingDaemon
from relevo.model.problem_kinds import Kind, Level
from relevo.model.snapshot import BgpRouteSnapshot, BgpSnapshot
from relevo.node.balancer.select_bgp_routes import RouteChanged, WithholdReason


class _RouteState(NamedTuple):
    """The balancer's latest decision about a prefix, and its time."""

    change: RouteChanged
    since_at: float

    @property
    def is_announced(self) -> bool:
        return self.change.route is not None


class BgpComponent(WorkerComponent[ToWorker]):
    entry = ENTRY
    from_worker = FromWorker
    to_worker = ToWorker

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._declared = Bgp()
        self._next_hop: NextHopInterface | None = None  # ``None`` with ExaBGP, or if the host does not allow it
        self._route_states: dict[str, _RouteState] = {}  # by prefix
        self._speaker = SpeakerReport()  # the worker's last report

    def configure(self, configuration: Configuration) -> None:
        self._declared = configuration.bgp or Bgp()
        if configuration.bgp is None:
            self._close()
            self._record_report(SpeakerReport())
        elif self.process is None:  # a running worker would neither use a new interface nor request that it be set up
            self._ensure_next_hop()
        self.send(ExpectRoutes(self._declared.routes))
        removed = self._route_states.keys() - set(self._prefixes())
        for prefix in removed:
            if self._route_states.pop(prefix).is_announced:
                self._alert(prefix, "the route was removed from the configuration", announced=False)
        if removed:
            self.send(AnnounceRoutes(self._routes()))

    def fixed_settings(self) -> object:
        """Return the settings that identify the routing daemon."""
        return self._declared.daemon, self._declared.control, self._declared.file

    def _ensure_next_hop(self) -> None:
        """Create the next-hop interface, if the routing daemon supports one."""
        problem = ""
        if self._declared.daemon is RoutingDaemon.EXABGP:
            self._close()
        elif self._next_hop is None:
            try:
                self._next_hop = NextHopInterface(f"{self._declared.control} {self._declared.file}")
            except HostError as error:
                problem = f"{error}: BGP routes will stay announced if all Relevo processes are killed at once"
        self.report(raise_or_clear(Kind.PROCESS_LIMITED, "bgp process", problem))

    def _close(self) -> None:
        """Remove the interface, which forces the routing daemon to withdraw any remaining routes."""
        if self._next_hop is not None:
            self._next_hop.close()
            self._next_hop = None

    async def shutdown(self) -> None:
        """Stop the worker, which withdraws the routes. Removing the interface withdraws any that remain."""
        try:
            await super().shutdown()
        finally:
            self._close()

    def on_give_up(self) -> None:
        """Remove the interface: without a worker, this is the only way to withdraw the routes."""
        super().on_give_up()
        self._close()

    def receive(self, event: object) -> None:
        match event:
            case RouteChanged():
                self._change(event)
            case WorkerGivenUp(name="balancer"):
                self._withdraw(WithholdReason.STARTING, "the balancer process is not running")

    def handle_message(self, message: Any) -> None:
        if isinstance(message, StaleRoutesCleared):
            self._set_next_hop_up()
        elif self.needed:  # once the ``bgp`` block is removed, a late report from the worker would never be cleared
            self._record_report(message)

    def _record_report(self, report: SpeakerReport) -> None:
        self._speaker = report
        self.daemon.broadcast(report)

    def _set_next_hop_up(self) -> None:
        """Set the interface up, now that this cannot revive stale routes."""
        if self._next_hop is not None and not self._next_hop.is_up:
            try:
                self._next_hop.bring_up()
                self.report(ClearProblem(Kind.ROUTES_FAIL))
            except HostError as error:
                text = f"{error}: no BGP route can be announced"
                self.report(RaiseProblem(Kind.ROUTES_FAIL, self._declared.daemon, text, Level.CRITICAL))
            self.send(AnnounceRoutes(self._routes()))

    def _change(self, message: RouteChanged) -> None:
        declared = next((route for route in self._declared.routes if route.prefix == message.prefix), None)
        if declared is None or message.route not in (None, declared, declared.with_graceful_shutdown()):
            return  # stale, or from a compromised balancer: routes are inserted into commands for BIRD and FRR
        was_announced = message.prefix in self._route_states and self._route_states[message.prefix].is_announced
        route_state = self._route_states[message.prefix] = _RouteState(message, time.time())
        self.send(AnnounceRoutes(self._routes()))  # always all routes: the worker computes the difference
        if route_state.is_announced is not was_announced:  # no alert if only the reason changed
            self._alert(message.prefix, message.text, announced=route_state.is_announced)

    def _withdraw(self, reason: WithholdReason, text: str) -> None:
        """Withdraw all routes, because their services are no longer health-checked."""
        for prefix, previous in self._route_states.items():
            self._route_states[prefix] = _RouteState(RouteChanged(prefix, None, reason, text), time.time())
            if previous.is_announced:
                self._alert(prefix, text, announced=False)
        self.send(AnnounceRoutes(self._routes()))

    def _alert(self, prefix: str, reason: str, *, announced: bool) -> None:
        self.daemon.find(AlertsComponent).dispatcher.route_changed(prefix, reason, announced=announced)

    def entry_point(self) -> Callable[[socket.socket], None]:
        self._ensure_next_hop()  # it was closed if there was no worker for a while
        interface = self._next_hop.name if self._next_hop is not None else ""
        return partial(worker.serve, Start(self._declared, interface, self._routes()))

    async def snapshot(self) -> Mapping[str, Any]:
        state = BgpSnapshot(
            daemon=self._declared.daemon,
            error=self._speaker.error,
            neighbours=dict(self._speaker.present.neighbours),
            routes=tuple(self._route(prefix) for prefix in self._prefixes()),
        )
        return {"bgp": state, **await super().snapshot()}

    def _route(self, prefix: str) -> BgpRouteSnapshot:
        unknown = RouteChanged(prefix, None, WithholdReason.STARTING, "the first health checks have not finished")
        route_state = self._route_states.get(prefix, _RouteState(unknown, time.time()))
        return BgpRouteSnapshot(
            prefix=prefix,
            announced=route_state.is_announced,
            reason=route_state.change.reason,
            detail=route_state.change.text,
            since_at=route_state.since_at,
            neighbours=self._speaker.present.exported_to.get(prefix, ()),
        )

    def _prefixes(self) -> list[str]:
        return [route.prefix for route in self._declared.routes]

    def _routes(self) -> tuple[BgpRoute, ...]:
        """Return the routes to announce: none while the next-hop interface is down."""
        if self._next_hop is not None and not self._next_hop.is_up:
            return ()
        return tuple(change.route for change, _ in self._route_states.values() if change.route is not None)
