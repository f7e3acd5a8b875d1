"""Drill steps for active-active directors behind a router that balances across them with BGP and ECMP.

While a client sends requests, one director crashes and restarts, and another is drained. The steps run in order, and each
starts from the state that the previous one left. A step returns its measurement or raises ``StepFailed``.
"""

from __future__ import annotations

import time
from functools import partial

from relevo.api import schema
from relevo.api.client import send_request
from relevo.lab.client import PROBE_S, Prober, read_server_name, still_alive
from relevo.lab.steps.context import NO_RESPONSE, Step, StepFailed, Steps
from relevo.lab.steps.expectations import SLACK_S
from relevo.lab.steps.failover import AFTER_S, BEFORE_S
from relevo.lab.topology import Host
from relevo.model import VirtualServer

DETECTION_S = 1.0
"""Time limit for the router to detect a dead neighbour. BFD needs 0.1 s."""
FIRST_SESSION_S = 10.0
NEW_SESSION_S = 15.0
"""Time limits for the router to learn a director's routes: after the start, and after a crash."""
SYNC_S = 1.5
"""Time for a new connection to reach the other directors. Connection sync takes at most a second."""
REQUESTS = 60
"""Number of requests from new clients after a node returns. None may fail."""
OPEN_CONNECTIONS = 60
"""Number of connections that are kept open. The router distributes them across the directors."""


class EcmpSteps(Steps):
    """Steps that remove directors from the ECMP route and measure the effect on clients."""

    def first_steps(self) -> list[Step]:
        """Return the step that waits until all directors announce their routes; no step without a router."""
        if self.cluster.topology.router is None:
            return []
        return [Step("check that the router has an ECMP route via every node", self.check_routes)]

    def steps(self) -> list[Step]:
        """Return the steps that remove directors. They require a router, a second director and a testable service."""
        service = self.expectations.probed_service()
        if self.cluster.topology.router is None or len(self.expectations.directors) < 2 or service is None:
            return []
        return [
            Step("crash a node", partial(self.crash_director, service)),
            Step("reboot the crashed node", self.reboot_director),
            Step("drain another node (relevo failover bgp)", partial(self.drain_director, service)),
            Step("undo the drain (relevo failover bgp --back)", partial(self.undo_drain, service)),
        ]

    def check_routes(self) -> str:
        """Wait until every node is a next hop of the router."""
        took_s = self._await_next_hops(self.expectations.directors, FIRST_SESSION_S + SLACK_S)
        return f"next hops {', '.join(director.name for director in self.expectations.directors)} after {took_s:.1f} s"

    def crash_director(self, service: VirtualServer) -> str:
        """Crash the first director and any real servers on its host. Connections to other servers must survive."""
        victim = self.expectations.directors[0]
        connections = self.context.client.open_connections(service.endpoint, OPEN_CONNECTIONS)
        # The director may also be a real server. Connections to that server are lost with it and are not counted.
        to_other_servers = [sock for sock in connections if read_server_name(sock, service.endpoint, close=False) != victim.name]
        time.sleep(SYNC_S)
        with Prober(self.context.client, service.endpoint, PROBE_S).running() as probes:
            time.sleep(BEFORE_S)
            self.cluster.crash_director(victim)
            survivors = [director for director in self.expectations.directors if director is not victim]
            took_s = self._await_next_hops(survivors, DETECTION_S + SLACK_S)
            time.sleep(AFTER_S)
        lost = sum(not still_alive(sock, service.endpoint) for sock in to_other_servers)
        for sock in connections:
            sock.close()
        if lost:
            raise StepFailed(f"{lost} of {len(to_other_servers)} connections to healthy servers were lost")
        gap_ms = 1000 * probes.longest_gap_s()
        return (
            f"route removed after {took_s:.2f} s; outage {gap_ms:.0f} ms; 0 of {len(to_other_servers)} connections to other "
            "servers lost"
        )

    def reboot_director(self) -> str:
        """Restart the first director. It must announce its routes only after its health checks have run."""
        self.cluster.revive_director(self.expectations.directors[0])
        self.expected_mail.start(self.expectations.directors[0], as_master=False)
        self.context.await_first_checks()
        return f"route restored after {self._await_next_hops(self.expectations.directors, NEW_SESSION_S + SLACK_S):.1f} s"

    def drain_director(self, service: VirtualServer) -> str:
        """Run ``relevo failover bgp`` on the last director; no request may fail."""
        leaving = self.expectations.directors[-1]
        with Prober(self.context.client, service.endpoint, PROBE_S).running() as probes:
            started = time.monotonic()
            send_request(self.cluster.run_dir(leaving), schema.Failover("bgp"))
            took_s = time.monotonic() - started
            time.sleep(AFTER_S)
        if leaving in self._next_hops():
            raise StepFailed(f"the router still has a route via {leaving.name} after relevo failover bgp")
        if probes.failed:
            raise StepFailed(f"{probes.failed} of {probes.sent} requests failed")
        return f"route via {leaving.name} withdrawn within {took_s:.1f} s; 0 of {probes.sent} requests failed"

    def undo_drain(self, service: VirtualServer) -> str:
        send_request(self.cluster.run_dir(self.expectations.directors[-1]), schema.Failover("bgp", back=True))
        took_s = self._await_next_hops(self.expectations.directors, SLACK_S)
        responses = self.context.count_responses(service, REQUESTS)
        if responses[NO_RESPONSE]:
            raise StepFailed(f"{responses[NO_RESPONSE]} of {REQUESTS} requests failed")
        return f"route restored after {took_s:.1f} s"

    def _next_hops(self) -> list[Host]:
        """Return the nodes that are a next hop for every announced prefix."""
        routes = [self.cluster.next_hops(prefix) for prefix in self.cluster.topology.announced()]
        return [director for director in self.expectations.directors if all(director in hops for hops in routes)]

    def _await_next_hops(self, directors: list[Host], limit_s: float) -> float:
        """Wait until exactly these directors are the router's next hops; return the elapsed seconds."""
        goal = f"the router's next hops are {' '.join(director.name for director in directors)}"
        return self.context.wait(goal, lambda: self._next_hops() == directors, limit_s)
