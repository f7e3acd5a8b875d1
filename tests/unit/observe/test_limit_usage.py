"""The use of limits, and its peaks."""

from __future__ import annotations

from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.service_table import ServerEntry, ServerState, ServiceEntry, ServiceState
from relevo.model.snapshot import Usage
from relevo.observe.limit_usage import UsageMeter
from relevo.planes.ebpf.fullnat_sources import busiest_server

KEY = ServiceKey(Protocol.TCP, Endpoint("192.0.2.80", 80))


def server(number: int, active: int, **settings) -> ServerState:
    entry = ServerEntry(endpoint=Endpoint(f"10.0.0.{number}", 80), **settings)
    return ServerState(server=entry, active=active, inactive=3, answered=1)


def service(*servers: ServerState) -> ServiceState:
    return ServiceState(service=ServiceEntry(key=KEY), servers=servers)


def test_peak_survives_an_outage_but_not_the_removal_of_the_server() -> None:
    meter, idle = UsageMeter(), [server(1, 0, upper_threshold=50), server(2, 0)]
    for servers, entries in (((server(1, 38), server(2, 8)), 52), ((), 0), (idle, 6)):
        meter.sample([service(*servers)], {"connections": (entries, 1024)}, lambda _: {idle[0].server.endpoint})
    assert [meter.server(KEY, each) for each in idle] == [Usage(used=2, peak=40, limit=50), Usage(used=2, peak=2)]
    assert meter.service(service(*idle)) == Usage(used=4, peak=50)
    assert meter.node == {"connections": Usage(used=6, peak=52, limit=1024)}


def test_drained_server_adds_no_free_capacity() -> None:
    state = service(server(1, 8, upper_threshold=50), server(2, 18, upper_threshold=50, weight=0))
    assert UsageMeter().service(state) == Usage(used=30, peak=30, limit=70)
    assert UsageMeter().service(service()) == Usage(used=0, peak=0)


def test_source_ports_are_those_of_the_fullest_fullnat_server_in_all_services() -> None:
    shared = server(1, 30, forwarding=Forwarding.FULLNAT)
    spread = server(2, 100, forwarding=Forwarding.FULLNAT, local_addresses=("10.0.0.8", "10.0.0.9"))
    assert busiest_server([service(shared, spread, server(3, 900)), service(shared)], 1000) == (60, 1000)
    assert busiest_server([service(server(3, 900))], 1000) is None
