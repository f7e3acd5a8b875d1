"""The drill's steps for directors that all work at once, behind a router that spreads connections over them by BGP.

One dies, returns, and another is drained, while a client sends requests. The steps run in their order, and each begins with the
cluster as the one before has left it. A step returns what it measured, or raises ``StepFailed``.
"""

from __future__ import annotations

import time

from relevo.api import schema
from relevo.api.client import ask
from relevo.lab.client import PROBE_S, Prober, greet, still_alive
from relevo.lab.context import SLACK_S, Context, Step, StepFailed
from relevo.lab.topology import Host

NOTICED_S = 1.0
"""Within so long a router notices a dead neighbour: BFD needs a tenth of a second."""
REQUESTS = 60
"""Requests of new clients, none of which may fail when a director is back."""
HELD = 60
"""Connections that are held open, and that the router spreads over the directors."""


class SpreadSteps:
    """Steps that take directors away from the router, and count what clients notice."""

    def __init__(self, context: Context) -> None:
        self.context = context
        self.cluster = context.cluster

    def at_start(self) -> list[tuple[str, Step]]:
        """Return the step that looks whether all are announced, by name; none where nothing is."""
        return [("the router spreads connections over every director", self.announced)] if self.cluster.topology.router else []

    def steps(self) -> list[tuple[str, Step]]:
        """Return the steps in which directors leave, by name; none where nothing is announced, or without a second director."""
        if self.cluster.topology.router is None or len(self.context.directors) < 2:
            return []
        return [
            ("a director dies", self.director_dies),
            ("it returns", self.director_returns),
            ("another is drained", self.director_leaves),
            ("it is announced again", self.director_comes_back),
        ]

    def announced(self) -> str:
        """Wait until the router has a way over every director."""
        took = self._await_next_hops(self.context.directors, 10.0 + SLACK_S)
        return f"{', '.join(director.name for director in self.context.directors)} after {took:.1f} s"

    def director_dies(self) -> str:
        """Crash one, with the real servers that it may be; connections to others must go on."""
        dying = self.context.directors[0]
        service = self.context.probed_service().endpoint
        held = self.context.client.hold(service, HELD)
        # The director may be a real server too. Connections that it answers itself die with it, and are not counted.
        lasting = [sock for sock in held if greet(sock, service, close=False) != dying.name]
        time.sleep(1.5)  # entries of synchronisation are on their way for at most a second
        with Prober(self.context.client, service, PROBE_S).running() as probes:
            time.sleep(0.3)
            self.cluster.crash_director(dying)
            living = [director for director in self.context.directors if director is not dying]
            noticed = self._await_next_hops(living, NOTICED_S + SLACK_S)
            time.sleep(0.7)
        lost = sum(not still_alive(sock, service) for sock in lasting)
        for sock in held:
            sock.close()
        if lost:
            raise StepFailed(f"{lost} of {len(lasting)} connections lost to servers that live")
        gap = 1000 * probes.longest_gap_s()
        return f"noticed after {noticed:.2f} s; gap {gap:.0f} ms; none of {len(lasting)} connections to other servers lost"

    def director_returns(self) -> str:
        """Start it again; it must be announced only when its checks have run."""
        self.cluster.revive_director(self.context.directors[0])
        self.context.wait_for_first_checks()
        return f"announced again after {self._await_next_hops(self.context.directors, 15.0 + SLACK_S):.1f} s"

    def director_leaves(self) -> str:
        """Run ``relevo failover bgp`` on the last director; no request may fail."""
        leaving = self.context.directors[-1]
        with Prober(self.context.client, self.context.probed_service().endpoint, PROBE_S).running() as probes:
            begun = time.monotonic()
            ask(self.cluster.run_dir(leaving), schema.Failover("bgp"))
            took = time.monotonic() - begun
            time.sleep(0.5)
        if leaving in self._next_hops() or probes.failed:
            raise StepFailed(f"{probes.failed} of {probes.sent} requests failed")
        return f"{leaving.name} left within {took:.1f} s; 0 of {probes.sent} requests failed"

    def director_comes_back(self) -> str:
        """Run ``relevo failover bgp --back``."""
        ask(self.cluster.run_dir(self.context.directors[-1]), schema.Failover("bgp", back=True))
        took = self._await_next_hops(self.context.directors, SLACK_S)
        answers = self.context.answers(self.context.probed_service(), REQUESTS)
        if answers[""]:
            raise StepFailed(f"{answers['']} of {REQUESTS} requests failed")
        return f"after {took:.1f} s"

    def _next_hops(self) -> list[Host]:
        """Return the directors over which the router has a way to every prefix."""
        routes = [self.cluster.next_hops(prefix) for prefix in self.cluster.topology.announced()]
        return [director for director in self.context.directors if all(director in hops for hops in routes)]

    def _await_next_hops(self, directors: list[Host], limit_s: float) -> float:
        """Wait until the router uses these directors and no others; return the seconds that it took."""
        what = f"the router uses {' '.join(director.name for director in directors)}"
        return self.context.wait(what, lambda: self._next_hops() == directors, limit_s)
