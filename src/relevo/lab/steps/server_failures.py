"""The drill's steps in which real servers fail: the heaviest one stops and returns, then all do and the sorry server answers.

Each step kills or starts the servers' processes, waits until every director has noticed, and then asks the service as a client.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from functools import partial
from typing import Final

from relevo.lab.client import Prober
from relevo.lab.steps.context import NOBODY, Step, StepFailed, Steps
from relevo.lab.steps.expectations import SLACK_S, heaviest_server
from relevo.model import RealServer, VirtualServer

PROBE_S: Final = 0.02
"""Seconds between the requests that count how many fail until a dead server is removed."""
MARGIN_S: Final = 0.25
"""Seconds for which those requests are sent before the server stops, and after it is removed."""
SAMPLE: Final = 30
"""Requests that show which machines answer."""


class OutageSteps(Steps):
    """Steps that stop and start real servers."""

    def steps(self) -> list[Step]:
        """Return the steps for each service. They come in pairs, of which the second starts what the first has stopped."""
        steps = []
        for service in self.files.drilled_services():
            label = self.files.label(service)
            steps.append(Step(f"{label}: a server stops", partial(self.server_stops, service)))
            steps.append(Step(f"{label}: it returns", partial(self.server_returns, service)))
            if service.sorry_server:
                steps.append(Step(f"{label}: all stop, the sorry server answers", partial(self.all_stop, service)))
                steps.append(Step(f"{label}: all return", partial(self.all_return, service)))
        return steps

    def server_stops(self, service: VirtualServer) -> str:
        """Stop the heaviest server; measure how soon it is removed, and how many requests fail until then."""
        server = heaviest_server(service)
        name = self.files.machine(server.endpoint).name
        with Prober(self.context.client, self.files.in_lab(service.endpoint), PROBE_S).running() as probes:
            time.sleep(MARGIN_S)
            self._stop([server])
            took_s = self.context.await_servers(f"{name} is removed", service, [server], up=False)
            time.sleep(MARGIN_S)
        self._expect_mails([server], up=False)

        removed = f"{name} removed after {took_s:.1f} s"
        if not service.sorry_server and not any(other.weight for other in service.real_servers if other is not server):
            return f"{removed}; the service has no other server and no sorry_server, so it is down"
        answers = self.context.answers(service, SAMPLE)
        if answers[NOBODY]:
            raise StepFailed(f"{removed}, but {answers[NOBODY]} of {SAMPLE} requests still fail")
        serves_at_another_port = self.files.machine_names(service).count(name) > 1
        if answers[name] and not serves_at_another_port:
            raise StepFailed(f"{removed}, but it still answers")
        return f"{removed}; {probes.failed} of {probes.sent} requests failed"

    def server_returns(self, service: VirtualServer) -> str:
        """Start the heaviest server again; measure how soon it is added."""
        server = heaviest_server(service)
        name = self.files.machine(server.endpoint).name
        self._start([server])
        took_s = self.context.await_servers("every server is back", service, [server], up=True)
        self._expect_mails([server], up=True)
        self.context.wait(f"{name} gets a request", lambda: name in self.context.answers(service, SAMPLE), SLACK_S)
        return f"{name} back after {took_s:.1f} s"

    def all_stop(self, service: VirtualServer) -> str:
        """Stop every server; the sorry server must answer."""
        assert service.sorry_server is not None
        sorry = self.files.machine(service.sorry_server).name
        self._stop(service.real_servers)
        uses_sorry_server = partial(self.context.everywhere, service, lambda pool: pool.uses_sorry_server)
        took_s = self.context.wait("every server is removed", uses_sorry_server, self.files.removal_bound_s(service))
        self._expect_mails(service.real_servers, up=False)
        self.context.wait(f"{sorry} answers", lambda: sorry in self.context.answers(service, 1), SLACK_S)
        answers = self.context.answers(service, SAMPLE)
        if set(answers) != {sorry}:
            raise StepFailed(f"{dict(answers)} answer, wanted {sorry}")
        return f"{sorry} answers after {took_s:.1f} s"

    def all_return(self, service: VirtualServer) -> str:
        """Start every server; the sorry server must no longer answer."""
        self._start(service.real_servers)
        took_s = self.context.await_servers("every server is back", service, service.real_servers, up=True)
        self._expect_mails(service.real_servers, up=True)
        answers = self.context.answers(service, SAMPLE)
        if set(answers) - set(self.files.machine_names(service)):
            raise StepFailed(f"{dict(answers)} answer")
        shares = ", ".join(f"{name} {count}" for name, count in sorted(answers.items()))
        return f"back after {took_s:.1f} s: {shares}"

    def _stop(self, servers: Sequence[RealServer]) -> None:
        for server in servers:
            self.cluster.stop_service(self.files.machine(server.endpoint), self.files.program(server.endpoint))

    def _start(self, servers: Sequence[RealServer]) -> None:
        for server in servers:
            self.cluster.start_service(self.files.machine(server.endpoint), self.files.program(server.endpoint))

    def _expect_mails(self, servers: Sequence[RealServer], *, up: bool) -> None:
        """Expect the mails about servers, once every service that has them has noticed: each checks at its own pace."""
        endpoints = {server.endpoint for server in servers}
        for service in self.files.drilled_services():
            if checked := [server for server in service.real_servers if server.checks and server.endpoint in endpoints]:
                self.context.await_servers(f"{service.name} has noticed", service, checked, up=up)
        subjects = self.expected.server_subjects(endpoints, up=up)
        for director in self.context.running_directors():
            self.expected.group(director, subjects)
