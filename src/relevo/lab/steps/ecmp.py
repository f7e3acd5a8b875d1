"""Drill steps for active-active directors behind a router that balances across them with BGP and ECMP.

While a client sends requests, one director crashes and restarts, and another is drained. The steps run in order, and each
starts from the state that the previous one left. A step returns its measurement or raises ``StepFailed``.
"""

from __future__ import annotations

import time
from functools import partial

from relevo.api import schema
from relevo.api.client import ask
from relevo.lab.client import PROBE_S, Prober, greet, still_alive
from relevo.lab.steps.context import NOBODY, Step, StepFailed, Steps
from relevo.lab.steps.expectations import SLACK_S
from relevo.lab.topology import Host
from relevo.model import VirtualServer

NOTICED_S = 1.0
"""Time limit for the router to detect a dead neighbour. BFD needs 0.1 s."""
FIRST_SESSION_S = 10.0
NEW_SESSION_S = 15.0
"""Time limits for the router to learn a director's routes: after the start, and after a crash."""
SYNC_S = 1.5
"""Time for a new connection to reach the other directors. Connection sync takes at most a second."""
BEFORE_S = 0.3
AFTER_S = 0.7
"""Seconds of probing before and after a director leaves, so that responses enclose the interruption."""
REQUESTS = 60
"""Number of requests from new clients after a director returns. None may fail."""
HELD = 60
"""Number of connections that are kept open. The router distributes them across the directors."""


class SpreadSteps(Steps):
    """Steps that remove directors from the ECMP route and measure the effect on clients."""

    def first_steps(self) -> list[Step]:
        """Return the step that waits until all directors announce their routes; no step without a router."""
        if self.cluster.topology.router is None:
            return []
        return [Step("check that the router has an ECMP route via every director", self.announced)]

    def steps(self) -> list[Step]:
        """Return the steps that remove directors. They require a router, a second director and a testable service."""
        service = self.files.probed_service()
        if self.cluster.topology.router is None or len(self.files.directors) < 2 or service is None:
            return []
        return [
            Step("crash a director", partial(self.director_dies, service)),
            Step("reboot the crashed director", self.director_returns),
            Step("drain another director (relevo failover bgp)", partial(self.director_leaves, service)),
            Step("undo the drain (relevo failover bgp --back)", partial(self.director_comes_back, service)),
        ]

    def announced(self) -> str:
        """Wait until every director is a next hop of the router."""
        took_s = self._await_next_hops(self.files.directors, FIRST_SESSION_S + SLACK_S)
        return f"next hops {', '.join(director.name for director in self.files.directors)} after {took_s:.1f} s"

    def director_dies(self, service: VirtualServer) -> str:
        """Crash the first director and any real servers on its host. Connections to other servers must survive."""
        dying = self.files.directors[0]
        held = self.context.client.hold(service.endpoint, HELD)
        # The director may also be a real server. Connections to that server are lost with it and are not counted.
        lasting = [sock for sock in held if greet(sock, service.endpoint, close=False) != dying.name]
        time.sleep(SYNC_S)
        with Prober(self.context.client, service.endpoint, PROBE_S).running() as probes:
            time.sleep(BEFORE_S)
            self.cluster.crash_director(dying)
            living = [director for director in self.files.directors if director is not dying]
            took_s = self._await_next_hops(living, NOTICED_S + SLACK_S)
            time.sleep(AFTER_S)
        lost = sum(not still_alive(sock, service.endpoint) for sock in lasting)
        for sock in held:
            sock.close()
        if lost:
            raise StepFailed(f"{lost} of {len(lasting)} connections to healthy servers were lost")
        gap_ms = 1000 * probes.longest_gap_s()
        return (
            f"route removed after {took_s:.2f} s; outage {gap_ms:.0f} ms; 0 of {len(lasting)} connections to other servers lost"
        )

    def director_returns(self) -> str:
        """Restart the first director. It must announce its routes only after its health checks have run."""
        self.cluster.revive_director(self.files.directors[0])
        self.context.await_first_checks()
        return f"route restored after {self._await_next_hops(self.files.directors, NEW_SESSION_S + SLACK_S):.1f} s"

    def director_leaves(self, service: VirtualServer) -> str:
        """Run ``relevo failover bgp`` on the last director; no request may fail."""
        leaving = self.files.directors[-1]
        with Prober(self.context.client, service.endpoint, PROBE_S).running() as probes:
            begun = time.monotonic()
            ask(self.cluster.run_dir(leaving), schema.Failover("bgp"))
            took_s = time.monotonic() - begun
            time.sleep(AFTER_S)
        if leaving in self._next_hops() or probes.failed:
            raise StepFailed(f"{probes.failed} of {probes.sent} requests failed")
        return f"route via {leaving.name} withdrawn within {took_s:.1f} s; 0 of {probes.sent} requests failed"

    def director_comes_back(self, service: VirtualServer) -> str:
        """Run ``relevo failover bgp --back``."""
        ask(self.cluster.run_dir(self.files.directors[-1]), schema.Failover("bgp", back=True))
        took_s = self._await_next_hops(self.files.directors, SLACK_S)
        answers = self.context.answers(service, REQUESTS)
        if answers[NOBODY]:
            raise StepFailed(f"{answers[NOBODY]} of {REQUESTS} requests failed")
        return f"route restored after {took_s:.1f} s"

    def _next_hops(self) -> list[Host]:
        """Return the directors that are a next hop for every announced prefix."""
        routes = [self.cluster.next_hops(prefix) for prefix in self.cluster.topology.announced()]
        return [director for director in self.files.directors if all(director in hops for hops in routes)]

    def _await_next_hops(self, directors: list[Host], limit_s: float) -> float:
        """Wait until exactly these directors are the router's next hops; return the elapsed seconds."""
        goal = f"the router's next hops are {' '.join(director.name for director in directors)}"
        return self.context.wait(goal, lambda: self._next_hops() == directors, limit_s)
