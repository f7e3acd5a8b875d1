"""Drill steps for scheduling: distribution by weight, persistence, and the expiry of persistence.

Every lab server responds with its host name, so the client can tell which server handled each request.
"""

from __future__ import annotations

import math
import time
from collections import Counter
from functools import partial
from typing import Final

from relevo.api import schema
from relevo.api.client import send_request
from relevo.lab.adapt_config import shortened_timeout
from relevo.lab.steps.context import NO_RESPONSE, Context, Step, StepFailed, Steps
from relevo.lab.steps.expectations import SLACK_S
from relevo.model import VirtualServer
from relevo.model.service_table import ConnectionFilter
from relevo.planes import registry

REQUESTS = 300
"""Number of requests for measuring the distribution. It is a multiple of most sums of small weights."""
TOLERANCE: Final = 0.02
"""Allowed deviation from a server's share, as a fraction of all requests."""
PERSISTENT_CLIENTS: Final = 12
REQUESTS_PER_CLIENT: Final = 5
CLOSED_STATES: Final = ("TIME_WAIT", "CLOSE", "LAST_ACK")
"""Connection states that do not pin a persistence template."""


class BalanceSteps(Steps):
    """Steps that send requests to a healthy cluster."""

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self._idle_since: dict[str, float] = {}  # by service: time of the last request of its persistent clients

    def steps(self) -> list[Step]:
        steps = []
        for service in self.expectations.tested_services():
            label = self.expectations.label(service)
            steps.append(Step(f"{label}: balance {REQUESTS} requests by weight", partial(self.check_distribution, service)))
            if service.persistence_timeout_s:
                steps.append(Step(f"{label}: check persistence", partial(self.check_persistence, service)))
        return steps

    def expiry_steps(self) -> list[Step]:
        """Return the steps that wait for the persistence timeout. They may run at any time after ``steps``."""
        return [
            Step(
                f"{self.expectations.label(service)}: wait for persistence to expire",
                partial(self.check_persistence_expiry, service),
            )
            for service in self.expectations.tested_services()
            if service.persistence_timeout_s
        ]

    def check_distribution(self, service: VirtualServer) -> str:
        """Count the responses per server, using a new client for each request. With wrr the shares must match the weights."""
        weights: Counter[str] = Counter()  # by host, which may be a real server on several ports
        for server in service.real_servers:
            weights[self.expectations.host_of(server.endpoint).name] += server.weight
        responses = self.context.count_responses(service, REQUESTS)
        shares = ", ".join(f"{name} {responses[name]}" for name in weights)
        if responses[NO_RESPONSE]:
            raise StepFailed(f"{responses[NO_RESPONSE]} of {REQUESTS} requests failed; requests per server: {shares}")
        if service.scheduler == "wrr" and weights.total():
            for name, weight in weights.items():
                share = REQUESTS * weight / weights.total()
                if abs(responses[name] - share) > _tolerated_requests(service):
                    raise StepFailed(f"requests per server: {shares}; expected {share:.0f} for {name}")
        elif set(responses) - set(weights):
            raise StepFailed(f"hosts other than the real servers answered: {dict(responses)}")
        return f"requests per server: {shares} ({service.scheduler})"

    def check_persistence(self, service: VirtualServer) -> str:
        """Check that each of several clients always reaches the same server."""
        virtual = self.expectations.lab_endpoint(service.endpoint)
        clients_by_host: Counter[str] = Counter()
        for client in self.context.fresh_clients(PERSISTENT_CLIENTS):
            # Send them consecutively: with interleaved clients, round robin over two or three servers would look persistent.
            responses = [self.context.client.identify_server(virtual, client) for _ in range(REQUESTS_PER_CLIENT)]
            if len(set(responses)) > 1 or NO_RESPONSE in responses:
                raise StepFailed(f"a client did not stay on one server: {responses}")
            clients_by_host[responses[0]] += 1
        self._idle_since[service.name] = time.monotonic()
        shares = ", ".join(f"{name} {count}" for name, count in clients_by_host.items())
        return f"{PERSISTENT_CLIENTS} clients each reached one server {REQUESTS_PER_CLIENT} times (clients: {shares})"

    def check_persistence_expiry(self, service: VirtualServer) -> str:
        """Check that the persistence templates of idle clients expire after the timeout."""
        idle_since = self._idle_since.get(service.name)
        if idle_since is None:
            raise StepFailed("cannot test expiry: the persistence step failed")
        timeout_s = shortened_timeout(service.persistence_timeout_s, self.cluster.speed_up)
        self.context.report(f"waiting for the persistence timeout of {timeout_s} s")
        plane = self.cluster.snapshot(self.context.require_master()).balancer.plane
        remaining_s = max(0.0, idle_since + timeout_s - time.monotonic())
        bound_s = remaining_s + timeout_s + registry.capabilities(plane).template_lag_s + SLACK_S
        self.context.wait("the persistence templates have expired", partial(self._have_expired, service), bound_s)
        idle_s = time.monotonic() - idle_since
        return f"persistence entries expired within {idle_s:.0f} s of the last request (timeout {timeout_s} s)"

    def _have_expired(self, service: VirtualServer) -> bool:
        """Whether the master has at most as many templates as there are clients with an open connection.

        A connection pins its template; an abandoned half-open connection does so for a minute.
        """
        master = self.context.master()
        if master is None:
            return False
        pool = self.context.service_snapshot(service, self.cluster.snapshot(master))
        templates = sum(server.persistent for server in pool.servers)
        if templates == 0:
            return True
        virtual = self.expectations.lab_endpoint(service.endpoint)
        of_service = ConnectionFilter(virtual=virtual.address, virtual_port=virtual.port, templates=False)
        connections = send_request(self.cluster.run_dir(master), schema.Connections(of_service, limit=REQUESTS * 100)).connections
        connected = {connection.client.address for connection in connections if connection.state not in CLOSED_STATES}
        return templates <= len(connected)


def _tolerated_requests(service: VirtualServer) -> float:
    """Return by how many requests a server may miss its share under wrr.

    The shares are exact after whole rounds only. The requests of the last round may all go to the heaviest server.
    """
    weights = [server.weight for server in service.real_servers]
    round_length = sum(weights) // math.gcd(*weights)
    return max(2.0, REQUESTS * TOLERANCE, REQUESTS % round_length)
