"""The drill's steps for directors that all work at once, behind a router that spreads connections over them by BGP.

One dies, returns, and another is drained, while a client sends requests. The steps run in their order, and each begins with the
cluster as the one before has left it. A step returns what it measured, or raises ``StepFailed``.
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
"""Within so long a router notices a dead neighbour: BFD needs a tenth of a second."""
FIRST_SESSION_S = 10.0
NEW_SESSION_S = 15.0
"""Seconds until the router has a way over a director: after the start, and after a crash."""
SYNC_S = 1.5
"""After this time the other directors have a new connection: its entry is on its way for at most a second."""
BEFORE_S = 0.3
AFTER_S = 0.7
"""Seconds of probes before and after a director goes: the gap lies between the answers that they get."""
REQUESTS = 60
"""Requests of new clients, none of which may fail when a director is back."""
HELD = 60
"""Connections that are held open, and that the router spreads over the directors."""


class SpreadSteps(Steps):
    """Steps that take directors away from the router, and count what clients notice."""

    def first_steps(self) -> list[Step]:
        """Return the step that waits until all directors are announced; none without a router."""
        if self.cluster.topology.router is None:
            return []
        return [Step("the router spreads connections over every director", self.announced)]

    def steps(self) -> list[Step]:
        """Return the steps in which directors leave. They need a router, a second director, and a service to ask."""
        service = self.files.probed_service()
        if self.cluster.topology.router is None or len(self.files.directors) < 2 or service is None:
            return []
        return [
            Step("a director dies", partial(self.director_dies, service)),
            Step("it returns", self.director_returns),
            Step("another is drained", partial(self.director_leaves, service)),
            Step("it is announced again", partial(self.director_comes_back, service)),
        ]

    def announced(self) -> str:
        """Wait until the router has a way over every director."""
        took_s = self._await_next_hops(self.files.directors, FIRST_SESSION_S + SLACK_S)
        return f"{', '.join(director.name for director in self.files.directors)} after {took_s:.1f} s"

    def director_dies(self, service: VirtualServer) -> str:
        """Crash the first director, with the real servers that it may be; connections to other servers must go on."""
        dying = self.files.directors[0]
        held = self.context.client.hold(service.endpoint, HELD)
        # The director may be a real server too. Connections that it answers itself die with it, and are not counted.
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
            raise StepFailed(f"{lost} of {len(lasting)} connections lost to servers that live")
        gap_ms = 1000 * probes.longest_gap_s()
        return f"noticed after {took_s:.2f} s; gap {gap_ms:.0f} ms; none of {len(lasting)} connections to other servers lost"

    def director_returns(self) -> str:
        """Start the first director again; it must be announced only when its checks have run."""
        self.cluster.revive_director(self.files.directors[0])
        self.context.await_first_checks()
        return f"announced again after {self._await_next_hops(self.files.directors, NEW_SESSION_S + SLACK_S):.1f} s"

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
        return f"{leaving.name} left within {took_s:.1f} s; 0 of {probes.sent} requests failed"

    def director_comes_back(self, service: VirtualServer) -> str:
        """Run ``relevo failover bgp --back``."""
        ask(self.cluster.run_dir(self.files.directors[-1]), schema.Failover("bgp", back=True))
        took_s = self._await_next_hops(self.files.directors, SLACK_S)
        answers = self.context.answers(service, REQUESTS)
        if answers[NOBODY]:
            raise StepFailed(f"{answers[NOBODY]} of {REQUESTS} requests failed")
        return f"after {took_s:.1f} s"

    def _next_hops(self) -> list[Host]:
        """Return the directors over which the router has a way to every prefix."""
        routes = [self.cluster.next_hops(prefix) for prefix in self.cluster.topology.announced()]
        return [director for director in self.files.directors if all(director in hops for hops in routes)]

    def _await_next_hops(self, directors: list[Host], limit_s: float) -> float:
        """Wait until the router uses these directors and no others; return the seconds that it took."""
        goal = f"the router uses {' '.join(director.name for director in directors)}"
        return self.context.wait(goal, lambda: self._next_hops() == directors, limit_s)
