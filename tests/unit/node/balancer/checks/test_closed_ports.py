"""The ICMP errors of client traffic fail a ``UDP_CHECK`` that has received none itself."""

import pytest

from relevo.config import compile_text
from relevo.fsm.check import Result
from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.server_states import Failure
from relevo.node.balancer.balancer import Balancer
from relevo.node.balancer.checks.closed_ports import VALID_S, ClosedPorts
from relevo.node.balancer.inputs import HandshakesFailing, UseConfiguration

SILENT = "UDP_CHECK {\n}"


class Node:
    """Two services with the ports 1 and 2, on the same server."""

    def __init__(self, check=SILENT, setting=""):
        text = "".join(
            f"virtual_server 192.0.2.1 {port} {{\nprotocol UDP\n{setting}\nreal_server 10.0.0.1 {port} {{\n{block}\n}}\n}}\n"
            for port, block in ((1, check), (2, SILENT))
        )
        self.balancer = Balancer(lambda: 0.0)
        self.balancer.receive(UseConfiguration(compile_text(text, "f").configuration), 0.0)
        self.runners = list(self.balancer.services.checks.runners.values())
        self.ports = ClosedPorts(self.balancer.services)

    def report_first_port(self):
        servers = ((ServiceKey(Protocol.UDP, Endpoint("192.0.2.1", 1)), Endpoint("10.0.0.1", 1)),)
        self.ports.record(servers, 0.0)
        self.balancer.receive(HandshakesFailing(servers), 0.0)

    def failures(self, now=1.0):
        return [self.ports.corrected(runner.key, Result(), now).failure for runner in self.runners]


def test_report_fails_the_check_of_its_port_for_a_limited_time_and_starts_no_probe():
    node = Node()
    node.report_first_port()
    assert node.failures() == [Failure.CONNECTION_REFUSED, None]
    assert node.failures(VALID_S) == [None, None]
    assert node.balancer.passive_checks.triggered == 0


def test_failed_port_does_not_recover_while_another_port_uses_up_the_errors():
    node = Node()
    node.runners[1].receive(Result(Failure.CONNECTION_REFUSED), 0.0)
    node.report_first_port()
    assert node.failures() == [Failure.CONNECTION_REFUSED, Failure.CONNECTION_REFUSED]
    assert node.failures(VALID_S) == [None, None]


@pytest.mark.parametrize(
    ("check", "setting"),
    [("UDP_CHECK {\nrequire_reply\n}", ""), ("UDP_CHECK {\nconnect_port 9\n}", ""), (SILENT, "passive_check off")],
)
def test_report_has_no_effect_without_a_silent_check_of_its_port(check, setting):
    node = Node(check, setting)
    node.runners[1].receive(Result(Failure.CONNECTION_REFUSED), 0.0)
    node.report_first_port()
    assert node.failures() == [None, None]
