"""The connection table: which entry a lookup finds, where an entry is stored, and how entries are listed, counted and deleted."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from msgspec.structs import replace
from scapy.layers.inet import TCP

from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.service_table import Connection, ConnectionFilter, DeleteServer, Flow, TraceDecision
from relevo.planes.ebpf.connections import count_connections, drop_connections, list_connections
from relevo.planes.ebpf.layout import BUCKET_SLOTS, TcpState, port_to_network
from relevo.planes.ebpf.layout import ConnectionFlag as Flag
from tests.ebpf.packets import (
    CLIENT,
    CLIENT_PORT,
    LOCAL,
    NOW,
    PORT,
    REDIRECT,
    SECOND,
    SERVER,
    SERVER_PORT,
    Director,
    from_server,
    ip,
    local_port,
    reuse_server_slot,
    server,
    syn,
)

FLAGS = {"template": Flag.TEMPLATE, "fullnat": Flag.FULLNAT, "keep-port": Flag.KEEP_PORT}
COMPARED = {
    "request": {"client", "client_port", "virtual", "virtual_port", "protocol", "template"},
    "reply": {"client", "client_port", "protocol", "server", "generation", "template", "fullnat", "keep-port"},
    "fullnat-reply": {"local_port", "protocol", "fullnat"},
    "template": {"client", "virtual", "virtual_port", "protocol", "template"},
}


def reply_is_forwarded(director: Director, source: str, destination: str, port: int = CLIENT_PORT) -> bool:
    reply = from_server(ip(source, destination) / TCP(sport=SERVER_PORT, dport=port, flags="SA"))
    return director.run(reply, director.inside)[0] == REDIRECT


@pytest.mark.parametrize("family", [4, 6])
@pytest.mark.parametrize("lookup", COMPARED)
def test_entry_with_the_same_hash_is_found_only_if_every_field_matches(director: Director, family: int, lookup: str) -> None:
    """Each changed entry keeps its bucket and tag, as if its hash collided with that of the packet."""
    method = Forwarding.FULLNAT if lookup == "fullnat-reply" else Forwarding.NAT
    servers = (server(address, forwarding=method) for address in (SECOND[family], SERVER[family]))
    key = director.serve(
        family,
        Protocol.TCP,
        *servers,
        scheduler="rr",
        persistence_timeout_s=60 * (lookup == "template"),
        persistence_granularity=32 if family == 4 else 128,
    )
    director.run(syn(family))
    slot, entry = max(director.entries(), key=lambda each: each[1].flags & Flag.TEMPLATE)

    def is_found(**fields: Any) -> bool:
        previous = director.change(slot, **fields)
        if lookup == "template":
            flow = Flow(Endpoint(CLIENT[family], 1), key.endpoint, Protocol.TCP)
            found = asyncio.run(director.plane.trace(flow)).by is TraceDecision.TEMPLATE
        elif lookup == "request":
            found = director.run(syn(family, flags="A"))[0] == REDIRECT
        else:
            to = (CLIENT[family], CLIENT_PORT) if lookup == "reply" else (LOCAL[family], local_port(entry))
            found = reply_is_forwarded(director, SERVER[family], *to)
        director.change(slot, **previous)
        return found

    assert is_found(expires=NOW + 1)
    assert not is_found(expires=NOW, control=0)
    assert is_found(expires=NOW, control=1) == (lookup == "template"), "only a template is held by its connections"
    for name in sorted(COMPARED[lookup]):
        if name in FLAGS:
            assert not is_found(flags=entry.flags ^ FLAGS[name]), name
        elif name in ("client", "virtual"):
            for index in (0, 15):
                address = type(entry.client).from_buffer_copy(getattr(entry, name))
                address.bytes[index] ^= 1
                assert not is_found(**{name: address}), (name, index)
        else:
            assert not is_found(
                **{name: director.number(key, SECOND[family]) if name == "server" else getattr(entry, name) ^ 2}
            ), name
    assert is_found()


def test_connection_does_not_belong_to_the_next_server_in_its_slot(director: Director) -> None:
    key = director.serve()
    orphan = director.insert(key)
    reuse_server_slot(director, key)
    assert not reply_is_forwarded(director, SERVER[4], CLIENT[4])
    director.insert(key, client_port=9)
    assert [each.client.port for each in list_connections(director.instance, director.table)] == [9]
    assert director.instance.delete(orphan, port_to_network(CLIENT_PORT))
    assert director.server(key).active == 1


@pytest.mark.parametrize(
    ("family", "flags", "places"),
    [(4, 0, (148, 146, 229)), (6, 0, (262, 282, 227)), (6, Flag.TEMPLATE, (193, 471, 67))],
    ids=["IPv4", "IPv6", "template"],
)
def test_buckets_and_tag_of_an_entry_do_not_change(director: Director, family: int, flags: int, places: tuple[int, ...]) -> None:
    """The table survives an upgrade, so these recorded values are part of the layout: first bucket, second bucket, tag."""
    director.settings.key[:] = 0x0123_4567_89AB_CDEF, 0xFEDC_BA98_7654_3210
    key = director.serve(family)
    slots = []
    for number in range(BUCKET_SLOTS + 1):
        slots.append(director.insert(key, flags=flags))
        director.change(slots[-1], protocol=number + 100)  # otherwise the next insertion would update this entry
    for slot in slots:
        director.change(slot, protocol=6)
    (tag,) = {tag for _, bucket in director.instance.connection_table.buckets() for tag in bucket.tag if tag}
    assert (slots[0] // BUCKET_SLOTS, slots[-1] // BUCKET_SLOTS, tag) == places


def test_new_entry_takes_a_free_slot_and_is_found_behind_its_expired_predecessor(director: Director) -> None:
    key = director.serve()
    expired = director.insert(key, expires_s=0)
    assert director.insert(key) == expired + 1
    assert director.run(syn(flags="A"))[0] == REDIRECT


def test_entry_is_deleted_once_and_only_with_its_client_port(director: Director) -> None:
    slot = director.insert(director.serve())
    deleted = [director.instance.delete(slot, port_to_network(port)) for port in (CLIENT_PORT + 1, CLIENT_PORT, CLIENT_PORT)]
    assert deleted == [False, True, False]


@pytest.mark.parametrize(
    ("address", "fields", "remaining"),
    [
        pytest.param(SERVER[4], {}, 4, id="its-template"),
        pytest.param(SERVER[4], {"flags": 0}, 5, id="a-connection"),
        pytest.param(SERVER[4], {"control": 0}, 0, id="an-unused-template"),
        pytest.param(SERVER[4], {"generation": 99}, 5, id="of-an-earlier-server"),
        pytest.param(SECOND[4], {}, 5, id="of-another-server"),
        pytest.param(SECOND[4], {"flags": Flag.TEMPLATE | Flag.GROUP}, 5, id="of-a-group-with-another-server"),
    ],
)
def test_connection_releases_the_entry_in_its_templates_slot_only_if_it_is_its_template(
    director: Director, address: str, fields: dict[str, int], remaining: int
) -> None:
    key = director.serve(4, Protocol.TCP, server(SERVER[4]), server(SECOND[4]))
    slot = director.insert(key, client_port=0, flags=Flag.TEMPLATE, address=address, control=5)
    previous = director.change(slot, **fields)
    for flags in (0, Flag.TEMPLATE):  # in a template, the same field counts connections
        other = director.insert(key, client="10.7.0.3", client_port=0, flags=flags, address=SERVER[4], control=slot + 1)
        assert director.instance.delete(other, 0)
    assert dict(director.entries())[slot].control == remaining
    director.change(slot, **previous)


# -- listing, counting and dropping ------------------------------------------------------------------------------------


def test_entries_in_use_are_listed_with_all_their_fields_and_can_be_dropped(director: Director) -> None:
    tcp, udp = director.serve(), director.serve(6, Protocol.UDP, server(SERVER[6], port=0), port=53)
    removed = director.serve(4, Protocol.TCP, server(SECOND[4]), port=81)
    director.insert(removed)
    director.apply(DeleteServer(removed, server(SECOND[4]).endpoint))
    director.insert(tcp, client_port=9, expires_s=0, control=1)
    director.insert(tcp, client="10.7.0.9", client_port=0, flags=Flag.TEMPLATE, expires_s=0)
    expected = []

    def add(key: ServiceKey, client: Endpoint, number: int, inserted: dict[str, Any], **listed: Any) -> None:
        director.insert(key, number, client=client.address, client_port=client.port, protocol=key.protocol, **inserted)
        usual = Connection(
            protocol=key.protocol,
            client=client,
            virtual=key.endpoint,
            server=Endpoint(SERVER[4], SERVER_PORT),
            state="",
            expires_s=60,
        )
        expected.append(replace(usual, **listed))

    tick = 1 / director.settings.hz
    add(tcp, Endpoint(CLIENT[4], 1), TcpState.FIN_WAIT, {"expires_s": tick}, state="FIN_WAIT", expires_s=tick)
    add(tcp, Endpoint(CLIENT[4], 2), 14, {"flags": Flag.KEEP_PORT | Flag.FOREIGN}, state="14", server=Endpoint(SERVER[4], PORT))
    add(udp, Endpoint(CLIENT[6], 3), TcpState.UDP, {"flags": Flag.ASSURED}, state="UDP", server=Endpoint(SERVER[6], 53))
    add(tcp, Endpoint("10.7.0.4", 0), 1, {"flags": Flag.TEMPLATE}, state="NONE", template=True)
    held = {"flags": Flag.TEMPLATE | Flag.ASSURED, "expires_s": -5, "control": 1}
    add(tcp, Endpoint("10.7.0.5", 0), 0, held, state="ASSURED", template=True, expires_s=0)
    for connection in list(expected):
        assert sorted(list_connections(director.instance, director.table), key=str) == sorted(expected, key=str)
        selection = ConnectionFilter(client=connection.client.address, client_port=connection.client.port)
        assert sum(each.is_deleted for each in drop_connections(director.instance, director.table, selection)) == 1
        expected.remove(connection)
    assert (list(drop_connections(director.instance, director.table, ConnectionFilter())), len(director.entries())) == ([], 3)


def test_local_and_received_entries_are_counted_until_they_expire(director: Director) -> None:
    key, tick = director.serve(), 1 / director.settings.hz
    kinds = [
        (0, 60),
        (0, tick),
        (Flag.TEMPLATE, 60),
        (0, 0),
        (0, -5),
        (Flag.FOREIGN, 60),
        (Flag.FOREIGN, tick),
        (Flag.FOREIGN, 0),
    ]
    for port, (flags, expires_s) in enumerate(kinds):
        director.insert(key, client_port=port, flags=flags, expires_s=expires_s)
    assert count_connections(director.instance) == (3, 2)
