"""Two services of one group, whose names depend on their order in the file."""

from relevo.model import Protocol, VirtualServer
from tests.unit.node.balancer.scenario import Scenario, at, http, server, service, tcp


def test_dead_server_stays_down_when_same_name_services_swap_places() -> None:
    def by_tcp(namesakes: int) -> VirtualServer:
        return service(server(1, http(2)), group="DNS", namesakes=namesakes)

    def by_udp(namesakes: int) -> VirtualServer:
        return service(server(1, tcp(1)), group="DNS", namesakes=namesakes, protocol=Protocol.UDP)

    scenario = Scenario(by_tcp(0), by_udp(1), dead={at(2)}).wait(20.0)
    scenario.reload(by_udp(0), by_tcp(1))
    assert {key.protocol: len(state.servers) for key, state in scenario.host.table.items()} == {"TCP": 0, "UDP": 1}
