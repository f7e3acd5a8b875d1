"""Ten frequent questions about keepalived and LVS, each answered by a Relevo command on a running cluster."""

from __future__ import annotations

import shlex
import socket
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import pytest

from relevo.api import schema
from relevo.api.client import send_request
from relevo.lab.client import Client
from relevo.lab.cluster import Cluster
from relevo.model import Endpoint
from tests.netns.conftest import FILES, StartExample, proxy_configs, run_relevo, wait_for_state
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

WEB = "192.168.6.240"


class Question(NamedTuple):
    """A question, the command that answers it, and the expected text in its output. ``before`` runs first."""

    text: str
    command: str
    answer: str
    before: Callable[[Scenario], object] = lambda _: None
    on_backup: bool = False


QUESTIONS = (
    Question("Which server will a new client get?", f"trace 198.51.100.7 {WEB}:80", "selected by wrr (weighted round robin)"),
    Question("Why is it not round robin?", f"trace CLIENT {WEB}:80", "persistence: the client stays on this server"),
    Question("Why does this port not answer?", f"trace 198.51.100.7 {WEB}:443", "no virtual server has this address and port"),
    Question(
        "Why does this node not answer?",
        f"trace 198.51.100.7 {WEB}:80",
        "the VIP is not on this node: VI_1 is BACKUP",
        on_backup=True,
    ),
    Question("When would it take over?", "explain VI_1", "If the master stops advertising, this node takes over", on_backup=True),
    Question("Who drained this server?", "explain 192.168.6.5", "drained by anna", lambda scenario: scenario.drain()),
    Question("Why is it out of the pool?", "explain 192.168.6.4", "TCP_CHECK", lambda scenario: scenario.stop_servers(1)),
    Question(
        "Why do clients see the sorry server?",
        f"explain {WEB}:80",
        "The sorry server receives the traffic.",
        lambda scenario: scenario.stop_servers(2),
    ),
    Question("What happened last night?", "events --kind server", "DOWN"),
    Question(
        "Why does the first node not take the VIP back?",
        "explain VI_1",
        "It does not preempt because of a planned failover",
        lambda scenario: scenario.planned_failover(),
    ),
)


class Scenario:
    """The cluster, and the actions that set up a question."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.master, self.backup = cluster.topology.directors
        self._held: list[socket.socket] = []

    def connect(self) -> str:
        """Open a connection to the web service to keep the client's persistence template alive; return the client's address."""
        self._held = Client(self.cluster.backend, self.cluster.topology.client).open_connections(Endpoint(WEB, 80), 1)
        return str(self._held[0].getsockname()[0])

    def servers_up(self) -> int:
        service = next(each for each in self.cluster.snapshot(self.master).balancer.services if each.port == 80)
        return sum(each.up for each in service.servers if not each.sorry)

    def stop_servers(self, count: int) -> None:
        """Stop the first ``count`` web servers, and wait until their health checks fail."""
        serving = [(host, each) for host in self.cluster.topology.servers for each in host.services if each.port == 80]
        for host, service in serving[:count]:
            self.cluster.stop_service(host, service)
        wait_until(lambda: self.servers_up() == 2 - count, 20, f"{count} servers are down")

    def drain(self) -> None:
        request = schema.Server(f"{WEB}:80", "192.168.6.5", schema.ServerMode.DRAIN, reason="disk swap", by="anna")
        send_request(self.cluster.run_dir(self.master), request)

    def planned_failover(self) -> None:
        send_request(self.cluster.run_dir(self.master), schema.Failover("VI_1"))
        wait_for_state(self.cluster, self.master, "BACKUP")


@pytest.mark.parametrize("plane", ["auto", pytest.param("proxy", marks=pytest.mark.full)])
def test_commands_answer_frequent_questions(plane: str, start_example: StartExample, tmp_path: Path) -> None:
    scenario = Scenario(start_example(proxy_configs(tmp_path) if plane == "proxy" else FILES))
    wait_until(lambda: scenario.servers_up() == 2, 20, "the servers are up")
    for question in QUESTIONS:
        question.before(scenario)
        command = question.command.replace("CLIENT", scenario.connect()) if "CLIENT" in question.command else question.command
        director = scenario.backup if question.on_backup else scenario.master
        answer = run_relevo(scenario.cluster, director, *shlex.split(command)).stdout
        assert question.answer in answer, f"{question.text}\n{answer}"
