"""``nftables_ipvs`` in the eBPF programs: ports and ranges, the lifetime of a shared template, restarts, and connection sync."""

from __future__ import annotations

import contextlib
from ipaddress import ip_address

import pytest
from msgspec.structs import replace
from scapy.layers.inet import TCP
from scapy.layers.l2 import Ether

from relevo.host.network.route_lookup import local_address_towards
from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.service_table import AddServer, AddService, DeleteServer, DeleteService, EditService, ServerEntry, ServiceEntry
from relevo.model.services import PersistenceGroup
from relevo.planes.ebpf.connections import list_connections
from relevo.planes.ebpf.layout import SettingFlag
from relevo.planes.ebpf.ring_buffer import RingBuffer
from relevo.planes.ebpf.sync.sync_import import SyncImport
from relevo.planes.ebpf.table import Table
from relevo.wire.sync.ipvs_sync import Entry
from tests.ebpf.packets import CLIENT, REDIRECT, SECOND, SERVER, VIRTUAL, Director, from_client, ip
from tests.ebpf.sync_entries import exported, receive

GROUP = PersistenceGroup(0x1234_5678_9ABC, 1000)
families = pytest.mark.parametrize("family", [4, 6])


def add_group(
    director: Director, family: int = 4, group: PersistenceGroup | None = GROUP, servers: tuple[Endpoint, ...] = ()
) -> list[ServiceKey]:
    """Add the members 80, 443 and 5000-5999. The scheduler of each would select the last server first."""
    keys = [
        ServiceKey(Protocol.TCP, Endpoint(VIRTUAL[family], port), last_port=last)
        for port, last in ((80, 0), (443, 0), (5000, 5999))
    ]
    for key in keys:
        entry = ServiceEntry(
            key=key,
            scheduler="rr",
            persistence_timeout_s=60,
            persistence_granularity=32 if family == 4 else 128,
            persistence_group=group,
        )
        port = 0 if key.last_port else key.endpoint.port
        endpoints = servers or (Endpoint(SERVER[family], port), Endpoint(SECOND[family], port))
        director.apply(AddService(entry), *(AddServer(key, ServerEntry(endpoint=endpoint)) for endpoint in endpoints))
    return keys


def send(director: Director, port: int, family: int = 4, client: str = "", flags: str = "S") -> Endpoint:
    """Send a segment to a port of the VIP; return its destination after translation."""
    segment = ip(client or CLIENT[family], VIRTUAL[family]) / TCP(sport=20_000 + port, dport=port, flags=flags)
    verdict, frame = director.run(from_client(segment))
    assert verdict == REDIRECT
    return Endpoint(Ether(frame).payload.dst, Ether(frame)[TCP].dport)


def bind_client(director: Director, family: int = 4) -> Endpoint:
    """Give the client the server that no other member's scheduler would select next."""
    send(director, 80, family, client=str(ip_address(CLIENT[family]) + 1))
    return send(director, 80, family)


@families
def test_client_keeps_its_server_and_each_connection_its_port(director: Director, family: int) -> None:
    add_group(director, family)
    assert bind_client(director, family) == Endpoint(SERVER[family], 80)
    assert [send(director, port, family) for port in (443, 5555)] == [Endpoint(SERVER[family], port) for port in (443, 5555)]


@pytest.mark.full
def test_servers_with_one_address_are_distinguished_by_port_in_a_long_list(director: Director) -> None:
    add_group(director, servers=tuple(Endpoint(SERVER[4], 8000 + number) for number in range(70)))
    for number in range(70):
        client = f"10.7.1.{number + 1}"
        assert send(director, 80, client=client) == send(director, 5000, client=client) == Endpoint(SERVER[4], 8069 - number)


def test_connections_of_every_member_hold_and_release_the_template(director: Director) -> None:
    add_group(director)
    for port in (80, 443, 5000):
        send(director, port)
    assert [template.control for template in director.templates()] == [3]
    director.delete_all_but_templates()
    assert [template.control for template in director.templates()] == [0]


def test_template_moves_to_another_member_when_its_own_is_removed(director: Director) -> None:
    http, https, _ = add_group(director)
    send(director, 80)
    assert [each.virtual for each in list_connections(director.instance, director.table)] == [http.endpoint] * 2
    director.apply(DeleteService(http))
    (listed,) = list_connections(director.instance, director.table)
    assert (listed.template, listed.virtual.address, listed.server.address) == (True, VIRTUAL[4], SECOND[4])
    send(director, 443)
    assert [template.server for template in director.templates()] == [director.number(https, SECOND[4])]
    assert director.server(https, SECOND[4]).templates == 1


def test_template_is_not_listed_when_no_member_has_its_server(director: Director) -> None:
    keys = add_group(director)
    send(director, 80)
    director.apply(*(DeleteServer(key, Endpoint(SECOND[4], 0 if key.last_port else key.endpoint.port)) for key in keys))
    assert list(list_connections(director.instance, director.table)) == []


def test_client_keeps_its_server_when_the_keyword_is_added(director: Director) -> None:
    keys = add_group(director, group=None)
    bind_client(director)
    director.apply(*(EditService(replace(director.table.services[key].entry, persistence_group=GROUP)) for key in keys))
    director.delete_all_but_templates()
    assert [send(director, port).address for port in (80, 443)] == [SERVER[4]] * 2


def test_new_granularity_deletes_the_templates_of_the_group(director: Director) -> None:
    _, https, _ = add_group(director)
    send(director, 80)
    director.apply(EditService(replace(director.table.services[https].entry, persistence_granularity=24)))
    assert director.templates() == []


def test_next_daemon_reads_the_group_from_the_maps(director: Director) -> None:
    keys = add_group(director)
    adopted = Table(director.instance, local_address_towards)
    assert [adopted.services[key].entry for key in keys] == [director.table.services[key].entry for key in keys]


def synced_entries(director: Director, family: int) -> list[Entry]:
    with contextlib.closing(RingBuffer(director.instance.maps["sync_ring"])) as ring:
        ring.discard_all()
        director.settings.flags |= SettingFlag.SYNC
        bind_client(director, family)
        for _ in range(3):
            send(director, 80, family, flags="A")
        return [entry for entry in exported(ring) if entry.client == ip_address(CLIENT[family]).packed]


@families
@pytest.mark.parametrize("by_mark", [True, False], ids=["as IPVS identifies it", "by the address of a member"])
def test_synced_template_applies_to_every_member(director: Director, family: int, by_mark: bool) -> None:
    add_group(director, family)
    entries = synced_entries(director, family)
    assert {entry.mark for entry in entries if not entry.is_template} == {GROUP.mark}
    template = next(entry for entry in entries if entry.is_template and (entry.protocol == 0) == by_mark)
    if by_mark:
        assert (template.mark, template.virtual[:4], template.virtual_port) == (1000, (1000).to_bytes(4), 0)
    else:
        assert (template.mark, template.virtual, template.virtual_port) == (0, ip_address(VIRTUAL[family]).packed, 80)
    director.delete_all()
    importer = SyncImport(director.instance, director.table)
    receive(importer, [template], 0.0)
    assert (importer.inserted, importer.refused) == (1, {})
    assert [send(director, port, family) for port in (443, 5555)] == [Endpoint(SERVER[family], port) for port in (443, 5555)]
