"""Drill steps for real server failures: first the server with the highest weight, then all servers of a service.

Each step kills or starts server processes, waits until every node has detected that, and then sends client requests.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from functools import partial
from typing import Final

from relevo.lab.client import Prober
from relevo.lab.steps.context import NO_RESPONSE, Step, StepFailed, Steps
from relevo.lab.steps.expectations import SLACK_S, heaviest_server
from relevo.model import RealServer, VirtualServer

PROBE_S: Final = 0.02
"""Interval of the probes that count failed requests until a dead server is removed."""
MARGIN_S: Final = 0.25
"""Seconds of probing before the server stops and after it is removed."""
SAMPLE_REQUESTS: Final = 30
"""Number of requests that are sent to find out which hosts respond."""
LEAST_CONNECTIONS_WAIT_S: Final = 30.0
"""Seconds within which a restarted server must receive a request with ``lc`` or ``wlc``. With DR, a connection that the server
has reset still counts as active, and these schedulers weigh it like 256 closed connections of another server.
"""


class ServerFailureSteps(Steps):
    def steps(self) -> list[Step]:
        """Return the steps for each service. They come in pairs: the second restarts the servers that the first has stopped."""
        steps = []
        for service in self.expectations.checked_services():
            label = self.expectations.label(service)
            steps.append(Step(f"{label}: stop one real server", partial(self.stop_one_server, service)))
            steps.append(Step(f"{label}: restart the real server", partial(self.restart_one_server, service)))
            if service.sorry_server:
                steps.append(Step(f"{label}: stop all real servers", partial(self.stop_all_servers, service)))
                steps.append(Step(f"{label}: restart all real servers", partial(self.restart_all_servers, service)))
        return steps

    def stop_one_server(self, service: VirtualServer) -> str:
        """Stop the server with the highest weight; measure the time until it is removed and the requests that fail meanwhile."""
        server = heaviest_server(service)
        name = self.expectations.host_of(server.endpoint).name
        with Prober(self.context.client, self.expectations.lab_endpoint(service.endpoint), PROBE_S).running() as probes:
            time.sleep(MARGIN_S)
            self._stop([server])
            took_s = self.context.await_servers(f"{name} is removed", service, [server], up=False)
            time.sleep(MARGIN_S)
        self._expect_mails([server], up=False)

        removed = f"{name} removed after {took_s:.1f} s"
        if not service.sorry_server and not any(other.weight for other in service.real_servers if other is not server):
            return f"{removed}; the service has no other server and no sorry_server, so it is down"
        responses = self.context.count_responses(service, SAMPLE_REQUESTS)
        if responses[NO_RESPONSE]:
            raise StepFailed(f"{removed}, but {responses[NO_RESPONSE]} of {SAMPLE_REQUESTS} requests still fail")
        serves_at_another_port = self.expectations.host_names(service).count(name) > 1
        if responses[name] and not serves_at_another_port:
            raise StepFailed(f"{removed}, but it still answers")
        return f"{removed}; {probes.failed} of {probes.sent} requests failed"

    def restart_one_server(self, service: VirtualServer) -> str:
        """Restart the server with the highest weight; measure the time until it is added."""
        server = heaviest_server(service)
        name = self.expectations.host_of(server.endpoint).name
        self._start([server])
        took_s = self.context.await_servers(f"{name} is back in service", service, [server], up=True)
        self._expect_mails([server], up=True)
        limit_s = LEAST_CONNECTIONS_WAIT_S if service.scheduler in ("lc", "wlc") else SLACK_S
        self.context.wait(
            f"{name} receives a request", lambda: name in self.context.count_responses(service, SAMPLE_REQUESTS), limit_s
        )
        return f"{name} back in service after {took_s:.1f} s"

    def stop_all_servers(self, service: VirtualServer) -> str:
        """Stop every server; the sorry server must answer."""
        assert service.sorry_server is not None
        sorry = self.expectations.host_of(service.sorry_server).name
        self._stop(service.real_servers)
        uses_sorry_server = partial(self.context.on_all_directors, service, lambda pool: pool.uses_sorry_server)
        took_s = self.context.wait("every real server is removed", uses_sorry_server, self.expectations.removal_bound_s(service))
        self._expect_mails(service.real_servers, up=False)
        self.context.wait(f"sorry server {sorry} answers", lambda: sorry in self.context.count_responses(service, 1), SLACK_S)
        responses = self.context.count_responses(service, SAMPLE_REQUESTS)
        if set(responses) != {sorry}:
            raise StepFailed(f"expected responses from sorry server {sorry} only, got {dict(responses)}")
        return f"the sorry server ({sorry}) answers after {took_s:.1f} s"

    def restart_all_servers(self, service: VirtualServer) -> str:
        """Start every server; the sorry server must no longer answer."""
        self._start(service.real_servers)
        took_s = self.context.await_servers("every real server is back in service", service, service.real_servers, up=True)
        self._expect_mails(service.real_servers, up=True)
        responses = self.context.count_responses(service, SAMPLE_REQUESTS)
        if set(responses) - set(self.expectations.host_names(service)):
            raise StepFailed(f"expected responses from the real servers only, got {dict(responses)}")
        shares = ", ".join(f"{name} {count}" for name, count in sorted(responses.items()))
        return f"back in service after {took_s:.1f} s; requests per server: {shares}"

    def _stop(self, servers: Sequence[RealServer]) -> None:
        for server in servers:
            self.cluster.stop_service(*self.expectations.listener_of(server.endpoint))

    def _start(self, servers: Sequence[RealServer]) -> None:
        for server in servers:
            self.cluster.start_service(*self.expectations.listener_of(server.endpoint))

    def _expect_mails(self, servers: Sequence[RealServer], *, up: bool) -> None:
        """Wait until every service with these servers has detected the change, at its own interval; then expect the emails."""
        endpoints = {server.endpoint for server in servers}
        for service in self.expectations.tested_services():
            if checked := [server for server in service.real_servers if server.checks and server.endpoint in endpoints]:
                self.context.await_servers(f"the health checks of {service.name} detect the change", service, checked, up=up)
        subjects = self.expected_mail.server_subjects(endpoints, up=up)
        for director in self.context.running_directors():
            self.expected_mail.group(director, subjects)
