"""Sync import: entries are inserted into the table by the rules of IPVS. Others are kept waiting or counted by reason."""

from __future__ import annotations

import random
from collections import Counter
from typing import Any

import pytest

from relevo.model import Forwarding, Protocol
from relevo.model.service_table import AddServer, DeleteServer
from relevo.planes.ebpf.layout import ConnectionFlag, SettingFlag, TcpState, port_from_network
from relevo.planes.ebpf.ring_buffer import RingBuffer
from relevo.planes.ebpf.sync import sync_import
from relevo.planes.ebpf.sync.sync_import import NO_ROOM, NO_SERVER, SUPERSEDED, UNSUITABLE, SyncImport
from relevo.wire.sync import ipvs_sync
from relevo.wire.sync.ipvs_sync import INACTIVE, TEMPLATE, Entry
from tests.ebpf.packets import (
    CLIENT_PORT,
    REDIRECT,
    SECOND,
    SERVER,
    Director,
    datagram,
    random_clients,
    server,
    syn,
    syn_from,
)
from tests.ebpf.sync_entries import entry, families, packed, receive
from tests.fuzzing import COUNT, corrupted


@families
@pytest.mark.parametrize("forwarding", [Forwarding.NAT, Forwarding.DR, Forwarding.TUN])
def test_next_client_segment_matches_an_imported_connection(
    director: Director, importer: SyncImport, family: int, forwarding: Forwarding
) -> None:
    backend = server(SERVER[family], forwarding=forwarding)
    key = director.serve(family, Protocol.TCP, backend)
    receive(importer, [entry(family, server_port=backend.endpoint.port)], 0.0)
    verdict, _ = director.run(syn(family, flags="PA"))
    assert verdict == REDIRECT
    found = director.connection()
    assert (found.state, found.packets, bool(found.flags & ConnectionFlag.FOREIGN)) == (TcpState.ESTABLISHED, 4, True)
    assert bool(found.flags & ConnectionFlag.NO_OUTPUT) is (forwarding is not Forwarding.NAT)
    assert (director.server(key).active, director.server(key).inactive) == (1, 0)


def test_exported_connections_are_identical_after_import(director: Director, importer: SyncImport) -> None:
    """TCP, UDP, templates and a mark go through the ring and messages into an empty table."""
    ring = RingBuffer(director.instance.maps["sync_ring"])
    ring.discard_all()
    director.settings.flags |= SettingFlag.SYNC
    director.serve(persistence_timeout_s=50)
    director.serve(4, Protocol.UDP)
    director.serve_mark(4, server(SECOND[4], 0), persistence_timeout_s=60)
    for flags in ("S", "A", "PA"):
        director.run(syn(flags=flags))
        director.run(datagram())
        director.run(syn(port=7, client="10.7.0.7", flags=flags), mark=7)
    before = sorted(map(synced_fields, director.entries()))
    assert len(before) == 5
    messages = list(ipvs_sync.assemble(1, ring.read(100)))
    ring.close()
    director.delete_all()
    importer.receive(messages, 1, 0.0)
    assert sorted(map(synced_fields, director.entries())) == before
    assert not importer.refused


def synced_fields(found: tuple[int, Any]) -> tuple[Any, ...]:
    """Return the fields of a connection that must be the same on every director."""
    _, held = found
    ends = (bytes(held.client.bytes), bytes(held.virtual.bytes), held.client_port, held.virtual_port)
    origin = ConnectionFlag.FOREIGN | ConnectionFlag.ODD  # the latter is TEMPLATE_OF_IMPORTS in a template
    if held.state == TcpState.ESTABLISHED:
        origin |= ConnectionFlag.STREAM  # CONNECTION_NO_DATA, which only the node that saw the handshake has
    return (*ends, held.protocol, held.state, held.flags & ~origin, held.server, bool(held.control))


def test_a_later_entry_updates_the_state_and_the_counters(director: Director, importer: SyncImport) -> None:
    key = director.serve()
    receive(importer, [entry(), entry(state=TcpState.CLOSE_WAIT, flags=INACTIVE, seconds=60)], 0.0)
    found = director.connection()
    assert (found.state, director.expires_in(found)) == (TcpState.CLOSE_WAIT, 60)
    assert (director.server(key).active, director.server(key).inactive) == (0, 1)


@pytest.mark.parametrize(("flags", "address"), [(0, SECOND[4]), (INACTIVE, SERVER[4])])
def test_only_an_active_connection_replaces_that_of_another_server(
    director: Director, importer: SyncImport, flags: int, address: str
) -> None:
    key = director.serve(4, Protocol.TCP, server(SERVER[4]), server(SECOND[4]))
    receive(importer, [entry(), entry(to=SECOND[4], flags=flags)], 0.0)
    assert director.connection().server == director.number(key, address)
    assert importer.refused[SUPERSEDED] == (1 if flags else 0)
    assert director.server(key, address).active == 1


def test_an_imported_template_selects_the_server_of_its_client(director: Director, importer: SyncImport) -> None:
    key = director.serve(4, Protocol.TCP, server(SERVER[4]), server(SECOND[4]), persistence_timeout_s=300)
    for address in (SERVER[4], SECOND[4]):
        receive(importer, [entry(to=address, client_port=0, state=1, flags=TEMPLATE | INACTIVE, seconds=300)], 0.0)
        director.run(syn(port=2000))
        assert director.connection().server == director.number(key, address)
        assert director.server(key, address).templates == 1
        director.delete_all()


def test_a_connection_waits_for_its_server_but_a_closed_one_does_not(director: Director, importer: SyncImport) -> None:
    key = director.serve()
    receive(importer, [entry(to=SECOND[4]), entry(to=SECOND[4], client_port=9)], 0.0)
    receive(importer, [entry(to=SECOND[4], client_port=9, state=TcpState.CLOSE, flags=INACTIVE)], 0.0)
    assert (importer.waiting(0.0), importer.refused[NO_SERVER], director.connections()) == (1, 3, [])
    director.apply(AddServer(key, server(SECOND[4])))
    importer.table_changed(1.0)
    assert (importer.waiting(0.0), director.connection().server) == (0, director.number(key, SECOND[4]))


def test_entries_go_to_a_server_that_was_deleted_and_added_again(director: Director, importer: SyncImport) -> None:
    key = director.serve()
    receive(importer, [entry()], 0.0)
    director.apply(DeleteServer(key, server(SERVER[4]).endpoint), AddServer(key, server(SERVER[4])))
    receive(importer, [entry(seconds=100)], 0.0)
    assert director.connection().generation == director.server(key).generation


def test_the_number_of_waiting_entries_is_limited(
    director: Director, importer: SyncImport, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sync_import, "MAX_WAITING", 500)
    director.serve()
    receive(
        importer,
        [entry(to=SECOND[4], client_port=n) for n in range(505)],
        0.0,
    )
    assert importer.waiting(0.0) == 500


def test_waiting_entry_expires_after_its_timeout(director: Director, importer: SyncImport) -> None:
    director.serve()
    receive(importer, [entry(to=SECOND[4], client_port=1, seconds=60), entry(to=SECOND[4], client_port=2, seconds=900)], 0.0)
    assert [importer.waiting(now) for now in (59.0, 60.0, 900.0)] == [2, 1, 0]


@pytest.mark.parametrize("fields", [{"protocol": 132, "state": 3}, {"engine": "sip"}, {"engine_data": b"call"}], ids=str)
def test_entries_that_this_plane_cannot_continue_are_counted(
    director: Director, importer: SyncImport, fields: dict[str, Any]
) -> None:
    director.serve()
    receive(importer, [entry(**fields)], 0.0)
    assert (dict(importer.refused), director.connections()) == ({UNSUITABLE: 1}, [])


def test_nat_connection_is_not_imported_for_a_fullnat_server(director: Director, importer: SyncImport) -> None:
    director.serve(4, Protocol.TCP, server(SERVER[4], forwarding=Forwarding.FULLNAT))
    receive(importer, [entry()], 0.0)
    assert (dict(importer.refused), director.connections()) == ({UNSUITABLE: 1}, [])


def test_entries_that_do_not_fit_in_the_table_are_counted(director: Director, importer: SyncImport) -> None:
    key = director.serve()
    entries = forged(director)
    receive(importer, entries, 0.0)
    held = director.connections()
    assert importer.refused[NO_ROOM] == len(entries) - len(held) > 0
    assert director.server(key).active == len(held)


@pytest.mark.parametrize("seconds", [ipvs_sync.MAX_SECONDS, 901])
def test_imported_timeout_is_limited_to_the_local_timeout(director: Director, importer: SyncImport, seconds: int) -> None:
    director.serve()
    receive(importer, [entry(seconds=seconds)], 0.0)
    assert director.expires_in(director.connection()) == 900
    assert port_from_network(director.connection().client_port) == CLIENT_PORT


@pytest.mark.parametrize("seconds", [ipvs_sync.MAX_SECONDS, 0, 40])
def test_imported_template_timeout_is_limited_to_the_persistence_timeout(
    director: Director, importer: SyncImport, seconds: int
) -> None:
    director.serve(4, Protocol.TCP, persistence_timeout_s=60)
    receive(importer, [entry(client_port=0, state=1, flags=TEMPLATE | INACTIVE, seconds=seconds)], 0.0)
    (template,) = director.templates()
    assert director.expires_in(template) == min(seconds or 60, 60)


def forged(director: Director) -> list[Entry]:
    """Return forged entries for an existing service and server, twice as many as fit in the table."""
    count = director.instance.maps["buckets"].max_entries * 8 * 2
    return [entry(client=packed(f"10.7.{n >> 16}.1"), client_port=n & 0xFFFF) for n in range(count)]


def test_new_clients_evict_imports_from_a_full_table(director: Director, importer: SyncImport) -> None:
    director.serve()
    receive(importer, forged(director), 0.0)
    assert importer.refused[NO_ROOM] > 0
    template = bytearray(bytes(syn()))
    clients = random_clients(4, 1000, 7)
    assert {director.run(syn_from(template, client, port))[0] for client, port in clients} == {REDIRECT}
    assert sum(not each.flags & ConnectionFlag.FOREIGN for each in director.connections()) == len(clients)


def test_imports_evict_no_local_connections_and_used_imports_stay(director: Director, importer: SyncImport) -> None:
    """The new clients' connections are half-open. Other new clients may evict them, but imports may not."""
    director.serve()
    receive(importer, [entry()], 0.0)
    assert director.run(syn(flags="PA"))[0] == REDIRECT  # the peer's connection continues on this node
    template = bytearray(bytes(syn()))
    clients = list(random_clients(4, 500, 9))
    for client, port in clients:
        assert director.run(syn_from(template, client, port))[0] == REDIRECT
    before = {(bytes(each.client), each.client_port) for each in director.connections()}
    receive(importer, forged(director), 0.0)
    present = {(bytes(each.client), each.client_port) for each in director.connections()}
    assert before <= present
    for client, port in random_clients(4, 1000, 11):
        director.run(syn_from(template, client, port))
    used = [each for each in director.connections() if port_from_network(each.client_port) == CLIENT_PORT and each.packets > 3]
    assert len(used) == 1


def test_corrupt_messages_are_imported_or_counted_and_the_table_stays_consistent(
    director: Director, importer: SyncImport
) -> None:
    """Every entry of a corrupt message is inserted or counted, and the counters of servers agree with the table."""
    key = director.serve(4, Protocol.TCP, server(SERVER[4]), server(SECOND[4]), persistence_timeout_s=60)
    director.serve(6, Protocol.TCP)
    director.serve(4, Protocol.UDP)
    seeds = list(
        ipvs_sync.assemble(
            1,
            [
                ipvs_sync.encode(each)
                for each in (
                    entry(),
                    entry(6),
                    entry(to=SECOND[4], state=TcpState.FIN_WAIT, flags=INACTIVE, seconds=0),
                    entry(protocol=17, state=0, flags=INACTIVE),
                    entry(client_port=0, state=1, flags=TEMPLATE | INACTIVE),
                    entry(client_port=0, protocol=0, state=0, flags=TEMPLATE, mark=7),
                )
            ],
        )
    )
    rng, refused, decoded = random.Random(9), 0, 0
    for _ in range(COUNT):
        data = bytearray(corrupted(rng, seeds))
        data[2:4] = len(data).to_bytes(2, "big")  # the entries are only parsed if the size is correct
        found = ipvs_sync.decode(bytes(data))
        refused += len(found.dropped)
        decoded += len(found.entries)
        assert importer.receive([bytes(data)], 0, 0.0) == len(found.entries)
    assert refused > COUNT // 10 < decoded
    assert importer.inserted + sum(importer.refused.values()) == decoded + refused
    assert importer.refused[NO_SERVER] and importer.refused[SUPERSEDED]
    held = Counter(each.server for each in director.connections())
    templates = Counter(each.server for each in director.templates())
    for address in (SERVER[4], SECOND[4]):
        number, value = director.number(key, address), director.server(key, address)
        assert (value.active + value.inactive, value.templates) == (held[number], templates[number])


@pytest.mark.parametrize("is_cached", [False, True])
def test_a_later_entry_replaces_a_waiting_one(director: Director, importer: SyncImport, is_cached: bool) -> None:
    """The client has moved to another server: the connection must not go back when the first server is added."""
    key = director.serve(4, Protocol.TCP, server(SERVER[4]))
    receive(importer, [*[entry()] * is_cached, entry(to=SECOND[4])], 0.0)
    receive(importer, [entry()], 1.0)
    director.apply(AddServer(key, server(SECOND[4])))
    importer.table_changed(2.0)
    assert (importer.waiting(0.0), director.connection().server) == (0, director.number(key, SERVER[4]))


def test_waiting_entry_is_inserted_with_its_remaining_timeout_unless_expired(director: Director, importer: SyncImport) -> None:
    key = director.serve()
    receive(importer, [entry(to=SECOND[4], seconds=900), entry(to=SECOND[4], client_port=9, seconds=100)], 0.0)
    director.apply(AddServer(key, server(SECOND[4])))
    importer.table_changed(300.0)
    assert director.expires_in(director.connection()) == 600
    assert (importer.waiting(0.0), importer.refused[NO_SERVER]) == (0, 2), "a retry must not be counted again"


def test_the_cache_of_targets_is_limited(director: Director, importer: SyncImport, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sync_import, "MAX_TARGETS", 500)
    director.serve(4, Protocol.TCP, server(SERVER[4], 0), port=0, persistence_timeout_s=60)
    for port in (range(1000), range(10)):
        receive(importer, [entry(virtual_port=n, server_port=n, client_port=1) for n in port], 0.0)
    assert len(importer._decoded) <= len(importer._targets) <= 500


def test_replaced_fwmark_template_is_removed_from_the_server_counter(director: Director, importer: SyncImport) -> None:
    key = director.serve_mark(4, server(SERVER[4], 0), persistence_timeout_s=60)
    clients = [packed(f"10.7.{n >> 8}.{n & 255}") for n in range(6000)]
    for seconds in (1, 60):
        template = {
            "client_port": 0,
            "virtual_port": 0,
            "server_port": 0,
            "protocol": 0,
            "state": 0,
            "flags": TEMPLATE,
            "mark": 7,
        }
        receive(importer, [entry(client=client, seconds=seconds, **template) for client in clients], 0.0)
        director.advance_time(1, idle=True)
    assert director.server(key).templates == len(director.templates())


# -- conflicts with this node's own connections, while the master changes ----------------------------------------------

ES, SYN_RECV, FIN_WAIT = TcpState.ESTABLISHED, TcpState.SYN_RECV, TcpState.FIN_WAIT
CLOSING = {"state": FIN_WAIT, "flags": INACTIVE}


@pytest.mark.parametrize(
    ("own", "received", "authenticated", "replaced"),
    [
        pytest.param(ES, {"state": SYN_RECV, "to": SECOND[4]}, True, False, id="syn-seen-by-both-nodes"),
        pytest.param(ES, {"state": SYN_RECV}, True, False, id="handshake-completed-here"),
        pytest.param(TcpState.TIME_WAIT, {"state": SYN_RECV, "to": SECOND[4]}, False, True, id="port-reused-on-the-peer"),
        pytest.param(SYN_RECV, {}, True, True, id="handshake-completed-on-the-peer"),
        pytest.param(ES, {**CLOSING, "seconds": 120}, True, True, id="closed-on-the-peer"),
        pytest.param(ES, {**CLOSING, "seconds": 60}, True, False, id="older-connection-of-the-peer"),
        pytest.param(FIN_WAIT, {"flags": ipvs_sync.IMPORTED}, True, False, id="copy-returned-by-the-peer"),
        pytest.param(ES, {"to": SECOND[4]}, False, False, id="redirection-without-a-key"),
        pytest.param(ES, {**CLOSING, "seconds": 120}, False, False, id="close-without-a-key"),
    ],
)
def test_master_keeps_its_entry_unless_the_received_one_is_newer(
    director: Director, importer: SyncImport, own: TcpState, received: dict[str, Any], authenticated: bool, replaced: bool
) -> None:
    key = director.serve(4, Protocol.TCP, server(SERVER[4]), server(SECOND[4]))
    director.insert(key, own, address=SERVER[4], expires_s=director.settings.timeout[own] / director.settings.hz - 5)
    importer.set_role(sole_master=True, authenticated=authenticated)
    receive(importer, [entry(**received)], 0.0)
    expected = (received.get("state", ES), received.get("to", SERVER[4])) if replaced else (own, SERVER[4])
    assert (director.connection().state, director.connection().server) == (expected[0], director.number(key, expected[1]))


def test_open_connection_keeps_its_server_during_a_handover(director: Director, importer: SyncImport) -> None:
    key = director.serve(4, Protocol.TCP, server(SERVER[4]), server(SECOND[4]))
    director.insert(key, address=SERVER[4])
    director.settings.flags |= SettingFlag.SYNC_EAGER
    receive(importer, [entry(to=SECOND[4])], 0.0)
    assert director.connection().server == director.number(key, SERVER[4])
