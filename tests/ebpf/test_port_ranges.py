"""A port range is one service, and its connections survive a change of its ports."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from relevo.host.network.route_lookup import local_address_towards
from relevo.model import Endpoint, Forwarding, Protocol
from relevo.model.service_table import Desired, Flow, ServerEntry, ServiceEntry, TraceDecision
from relevo.planes.ebpf.layout import port_from_network
from relevo.planes.ebpf.service_index import port_blocks
from relevo.planes.ebpf.sync.sync_import import SyncImport
from relevo.planes.ebpf.table import Table
from relevo.wire.sync.ipvs_sync import INACTIVE, TEMPLATE
from tests.ebpf.packets import CLIENT, CLIENT_PORT, SECOND, SERVER, VIRTUAL, Director
from tests.ebpf.port_range_services import configure, ports, send, service
from tests.ebpf.sync_entries import entry, receive

BOTH = (SERVER[4], SECOND[4])


@pytest.mark.parametrize(("first", "last"), [(1, 65_535), (1, 65_534), (5000, 5039), (32_767, 32_768), (65_534, 65_535)])
def test_prefixes_cover_exactly_the_range(first: int, last: int) -> None:
    blocks = list(port_blocks(first, last))
    assert [port for start, size in blocks for port in range(start, start + size)] == list(range(first, last + 1))
    assert all(start % size == 0 and size.bit_count() == 1 for start, size in blocks)
    assert len(blocks) <= 30


@pytest.mark.parametrize("family", [4, 6])
def test_range_serves_its_ports_and_no_others(director: Director, family: int) -> None:
    configure(director, service(ports(5001, 5038, family), SERVER[family]))
    served = {port: send(director, port, family=family) for port in (5000, 5001, 5007, 5008, 5038, 5039)}
    assert served == {port: Endpoint(SERVER[family], port) if 5001 <= port <= 5038 else None for port in served}
    udp = Flow(Endpoint(CLIENT[family]), Endpoint(VIRTUAL[family], 5010), Protocol.UDP)
    assert asyncio.run(director.plane.trace(udp)).by is TraceDecision.NO_SERVICE
    configure(director)
    assert send(director, 5010, family=family) is None
    assert not list(director.instance.maps["service_ranges"].keys())


def test_server_with_a_port_receives_every_port_of_the_range(director: Director) -> None:
    configure(director, Desired(ServiceEntry(key=ports(1, 65_535)), (ServerEntry(endpoint=Endpoint(SERVER[4], 8080)),)))
    assert {send(director, port) for port in (1, 80, 65_535)} == {Endpoint(SERVER[4], 8080)}


def test_single_port_service_takes_precedence_over_the_range(director: Director) -> None:
    configure(director, service(ports(443), SECOND[4]), service(ports(1, 65_535), SERVER[4]))
    assert [send(director, port) for port in (442, 443)] == [Endpoint(SERVER[4], 442), Endpoint(SECOND[4], 443)]


@pytest.mark.parametrize("fields", [{"scheduler": "sh"}, {"scheduler": "mh"}, {"persistence_timeout_s": 60}], ids=str)
def test_client_has_the_same_server_on_every_port(director: Director, fields: dict[str, Any]) -> None:
    configure(director, service(ports(10_000, 65_535), *BOTH, **fields))
    servers = []
    for number in range(2, 10):
        destinations = [send(director, port, client=f"10.7.0.{number}") for port in (10_000, 10_001, 40_002, 65_535)]
        (address,) = {destination and destination.address for destination in destinations}
        servers.append(address)
    assert set(servers) == set(BOTH)


PER_PORT = tuple(ports(port) for port in range(5000, 5004))
CHANGES = {
    "ports become a range": (PER_PORT, (ports(5000, 5003),)),
    "a range becomes ports": ((ports(5000, 5003),), PER_PORT),
    "the range grows": ((ports(5000, 5003),), (ports(4000, 6000),)),
    "the range shrinks": ((ports(1, 65_535),), (ports(5000, 5003),)),
    "the range is split": ((ports(5000, 5003),), (ports(5000, 5001), ports(5002, 5003))),
}


@pytest.mark.parametrize("forwarding", [Forwarding.NAT, Forwarding.FULLNAT])
@pytest.mark.parametrize("change", CHANGES)
def test_connections_survive_a_change_of_ports(director: Director, change: str, forwarding: Forwarding) -> None:
    before, after = ([service(key, *BOTH, forwarding=forwarding) for key in keys] for keys in CHANGES[change])
    configure(director, *before)
    opened = {port: send(director, port) for port in range(5000, 5004)}
    configure(director, *after)
    assert all(opened.values())
    assert {port: send(director, port, "A") for port in opened} == opened
    assert all(send(director, port, client="10.7.0.3") for port in opened)
    states = director.table.observe()
    assert [state.service for state in states] == [item.service for item in after]
    assert sum(server.active + server.inactive for state in states for server in state.servers) == 8
    assert sum(state.traffic.connections for state in states) == 8
    assert len(asyncio.run(director.plane.connections())) == 8


def test_inherited_connections_follow_their_server(director: Director) -> None:
    key = ports(5000, 5003)
    configure(director, *(service(port, SERVER[4]) for port in PER_PORT))
    opened = send(director, 5002)
    configure(director, service(key), retained=frozenset({(key, Endpoint(SERVER[4]))}))  # as after a restart with ``alpha``
    assert send(director, 5002, "A") == opened == Endpoint(SERVER[4], 5002)
    configure(director, service(key, SERVER[4]))
    assert send(director, 5002, "A") == opened
    configure(director, service(key, SECOND[4]))
    assert send(director, 5002, "A") is None


@pytest.mark.parametrize("removed_first", [False, True], ids=["removed after the change", "removed before the change"])
@pytest.mark.parametrize("change", CHANGES)
def test_connections_continue_when_their_server_returns(director: Director, change: str, removed_first: bool) -> None:
    before, after = CHANGES[change]
    configure(director, *(service(key, SERVER[4]) for key in before))
    opened = {port: send(director, port) for port in range(5000, 5004)}
    first = (service(key) for key in before) if removed_first else (service(key, SERVER[4]) for key in after)
    for services in (first, map(service, after), (service(key, SERVER[4]) for key in after)):
        configure(director, *services)
    assert all(opened.values())
    assert {port: send(director, port, "A") for port in opened} == opened
    assert sum(server.active for state in director.table.observe() for server in state.servers) == len(opened)


def test_inherited_slot_is_adopted_after_a_restart_and_freed_with_its_last_connection(director: Director) -> None:
    configure(director, *(service(port, SERVER[4]) for port in PER_PORT))
    send(director, 5002)
    configure(director, service(ports(5000, 5003), SERVER[4]))
    assert director.table.observe() == Table(director.instance, local_address_towards).observe()
    assert len(director.table.server_numbers()) == 2
    director.delete_all()
    director.table.observe()
    assert len(director.table.server_numbers()) == 1


def test_persistent_client_keeps_its_server_when_ports_become_a_range(director: Director) -> None:
    configure(director, *(service(port, *BOTH, persistence_timeout_s=60) for port in PER_PORT))
    clients = ["10.7.0.2", "10.7.0.3"]
    bound = {client: send(director, 5002, client=client) for client in clients}
    configure(director, service(ports(5000, 5003), *BOTH, persistence_timeout_s=60))
    assert [port_from_network(template.virtual_port) for template in director.templates()] == [5000, 5000]
    for client, server in reversed(bound.items()):  # in this order, round robin would swap the servers
        assert server is not None
        assert send(director, 5001, client=client) == Endpoint(server.address, 5001)


def test_entries_from_a_peer_with_a_service_per_port_are_imported(director: Director) -> None:
    configure(director, service(ports(5000, 5003), *BOTH, persistence_timeout_s=60))
    importer = SyncImport(director.instance, director.table)
    connection = entry(to=SECOND[4], client_port=CLIENT_PORT + 2, virtual_port=5002, server_port=5002)
    template = entry(client_port=0, virtual_port=5003, server_port=5003, flags=TEMPLATE | INACTIVE, state=1)
    receive(importer, [connection, template], 0.0)
    assert send(director, 5002, "A") == Endpoint(SECOND[4], 5002)
    assert send(director, 5001) == Endpoint(SERVER[4], 5001)  # round robin would start with the newest server
