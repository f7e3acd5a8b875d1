"""Connection sync with FULLNAT: a peer continues a connection with the same source address and port, and reserves that port."""

from __future__ import annotations

from typing import Any

import pytest
from scapy.layers.l2 import Ether
from scapy.packet import Packet

from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.service_table import EditServer, ServerEntry
from relevo.planes.ebpf.control_calls import SyncExport
from relevo.planes.ebpf.drop_counters import Reason
from relevo.planes.ebpf.layout import ConnectionFlag, SettingFlag, TcpState, packed, port_from_network
from relevo.planes.ebpf.ring_buffer import SYNC_ENTRY, RingBuffer
from relevo.planes.ebpf.sync.sync_import import GRACE_S, NO_ROOM, SUPERSEDED, UNSUITABLE, GracePeriod, SyncImport
from relevo.planes.sync_transitions import Phase
from relevo.wire.sync.ipvs_sync import IMPORTED, INACTIVE, Entry, Fullnat
from tests.ebpf.packets import (
    CLIENT_PORT,
    LOCAL,
    PASS,
    REDIRECT,
    SECOND,
    SERVER,
    SERVER_PORT,
    SHOT,
    VIRTUAL,
    Director,
    datagram,
    destination,
    server,
    server_segment,
    syn,
)
from tests.ebpf.rig import fill_map
from tests.ebpf.sync_entries import ALL, entry, exported, families, receive

SOURCE = VIRTUAL
OTHER_SOURCE = "10.2.0.200"
SOURCE_PORT = 5000
NEW_CLIENT = CLIENT_PORT + 1
CLOSED = {"state": TcpState.TIME_WAIT, "flags": INACTIVE}
UDP = {"protocol": 17, "state": 0, "flags": INACTIVE}


@pytest.fixture
def importer(director: Director) -> SyncImport:
    """The importer of a node that has only one source port."""
    director.settings.local_port_first, director.settings.local_port_count = SOURCE_PORT, 1
    director.settings.flags |= SettingFlag.SYNC_FULLNAT
    created = SyncImport(director.instance, director.table)
    created.set_fullnat_sources(frozenset((*SOURCE.values(), OTHER_SOURCE)))
    return created


@pytest.fixture
def ring(director: Director, ring: RingBuffer) -> RingBuffer:
    director.settings.flags |= SettingFlag.SYNC_FULLNAT
    return ring


def backend(family: int = 4, *, address: str = "", more: tuple[str, ...] = ()) -> ServerEntry:
    return server(address or SERVER[family], forwarding=Forwarding.FULLNAT, local_addresses=(*more, SOURCE[family]))


def serve(director: Director, protocol: Protocol = Protocol.TCP, **fields: Any) -> ServiceKey:
    return director.serve(4, protocol, backend(), **fields)


def translated(port: int = SOURCE_PORT, source: str = SOURCE[4], to: str = SERVER[4], **fields: Any) -> Entry:
    return entry(fullnat=Fullnat(port, packed(source), packed(to)), **fields)


def reply(family: int = 4, flags: str = "PA", *, sender: str = "", to: str = "") -> Packet:
    return server_segment(family, flags, SOURCE_PORT, sender=sender, to=to or SOURCE[family])


def forwarded(director: Director, packet: Packet) -> tuple[str, int, int]:
    """Return the source address and the ports with which a packet leaves."""
    verdict, frame = director.run(packet, director.inside if packet.sport == SERVER_PORT else director.outside)
    assert verdict == REDIRECT
    sent = Ether(frame).payload
    return sent.src, sent.sport, sent.dport


@families
@pytest.mark.parametrize("server_family", [4, 6])
def test_idle_connection_continues_in_both_directions_after_two_transfers(
    director: Director, importer: SyncImport, ring: RingBuffer, family: int, server_family: int
) -> None:
    director.serve(family, Protocol.TCP, backend(server_family))
    director.run_segments("S", "A", family=family)
    for _ in range(2):
        (sent,) = exported(ring)
        director.delete_all()
        receive(importer, [sent], 0.0)
        director.instance.export_connections(0, ALL, SyncExport(0))
    assert forwarded(director, reply(server_family)) == (VIRTUAL[family], 80, CLIENT_PORT)
    assert forwarded(director, syn(family, flags="PA")) == (SOURCE[server_family], SOURCE_PORT, SERVER_PORT)


def test_reader_of_the_ring_expects_the_largest_entry(director: Director, ring: RingBuffer) -> None:
    director.serve(6, Protocol.TCP, backend(6))
    director.run_segments("S", "A", family=6)
    assert list(map(len, ring.read(ALL))) == [SYNC_ENTRY]


def test_udp_stream_is_exported_and_a_short_flow_is_not(director: Director, ring: RingBuffer) -> None:
    serve(director, Protocol.UDP)
    for port in (CLIENT_PORT, CLIENT_PORT, CLIENT_PORT, NEW_CLIENT):
        director.run(datagram(port=port))
    director.instance.export_connections(0, ALL, SyncExport(0))
    assert [each.client_port for each in exported(ring)] == [CLIENT_PORT, CLIENT_PORT]


def test_nat_connection_with_a_replaced_port_is_not_exported(director: Director, ring: RingBuffer) -> None:
    director.insert(director.serve(), flags=ConnectionFlag.FULLNAT | ConnectionFlag.OWN_ADDRESS)
    director.instance.export_connections(0, ALL, SyncExport(0))
    assert exported(ring) == []


@pytest.mark.parametrize(("server_family", "templates"), [(4, 1), (6, 0)])
def test_template_of_one_ip_version_is_synced_without_a_shared_source(
    director: Director, importer: SyncImport, ring: RingBuffer, server_family: int, templates: int
) -> None:
    director.instance.set_flag(SettingFlag.SYNC_FULLNAT, on=False)
    director.serve(4, Protocol.TCP, backend(server_family), persistence_timeout_s=50)
    director.run_segments("S", "A", "PA")
    director.delete_all()
    receive(importer, exported(ring), 0.0)
    assert (len(director.templates()), director.connections(), importer.refused) == (templates, [], {})


@pytest.mark.parametrize(("fields", "is_reserved"), [({}, True), (UDP, True), (CLOSED, False)])
def test_port_of_an_imported_connection_is_reserved_until_it_closes(
    director: Director, importer: SyncImport, fields: dict[str, int], is_reserved: bool
) -> None:
    serve(director, Protocol.UDP if fields is UDP else Protocol.TCP)
    receive(importer, [translated(**fields)], 0.0)
    director.advance_time(30, idle=True)
    first_packet = datagram(port=NEW_CLIENT) if fields is UDP else syn(port=NEW_CLIENT)
    assert (Reason.DROP_NO_LOCAL_PORT in director.tc(first_packet).reasons) is is_reserved


@pytest.mark.parametrize(
    ("local_segments", "idle_s", "received", "is_replaced"),
    [
        ("", 0, {}, True),
        ("", 0, CLOSED, False),
        ("S", 0, {}, True),
        ("S", 0, {"state": TcpState.SYN_RECV}, False),
        ("S A", 0, {}, False),
        ("S A", 60, {}, True),
        ("S A", 60, {"flags": IMPORTED}, False),
        ("S A", 1000, CLOSED, True),
        ("S A R", 0, CLOSED, True),
    ],
)
def test_only_one_of_two_clients_keeps_a_port(
    director: Director, importer: SyncImport, local_segments: str, idle_s: int, received: dict[str, int], is_replaced: bool
) -> None:
    serve(director)
    importer.set_role(sole_master=True, authenticated=True)
    director.run_segments(*local_segments.split())
    if not local_segments:
        receive(importer, [translated()], 0.0)
    director.advance_time(idle_s, idle=True)
    receive(importer, [translated(client_port=NEW_CLIENT, **received)], 0.0)
    owner = NEW_CLIENT if is_replaced else CLIENT_PORT
    assert port_from_network(director.connection().client_port) == forwarded(director, reply())[2] == owner
    assert importer.refused == ({} if is_replaced else {SUPERSEDED: 1})


@pytest.mark.parametrize("fields", [{}, UDP])
def test_later_connection_of_a_client_gets_its_own_source(
    director: Director, importer: SyncImport, fields: dict[str, int]
) -> None:
    director.serve(4, Protocol.UDP if fields else Protocol.TCP, backend(more=(OTHER_SOURCE,)))
    receive(importer, [translated(7, OTHER_SOURCE, **fields), translated(8, OTHER_SOURCE, **fields)], 0.0)
    assert port_from_network(director.connection().local_port) == 8
    receive(importer, [translated(8, **fields)], 0.0)
    assert forwarded(director, datagram() if fields else syn(flags="A")) == (SOURCE[4], 8, SERVER_PORT)


def test_connection_to_a_local_server_continues(director: Director, importer: SyncImport) -> None:
    director.serve(4, Protocol.TCP, backend(address=LOCAL[4]))
    receive(importer, [translated(to=LOCAL[4])], 0.0)
    assert destination(director.tc(syn(flags="A")).frame) == LOCAL[4]


def test_source_of_the_peer_is_rejected(director: Director, importer: SyncImport) -> None:
    director.serve(4, Protocol.TCP, backend())
    receive(importer, [translated(source="10.2.0.2")], 0.0)
    assert (importer.refused, director.connections()) == ({UNSUITABLE: 1}, [])


def test_entry_waits_until_its_server_has_the_source_address(director: Director, importer: SyncImport) -> None:
    key = serve(director)
    receive(importer, [translated(source=OTHER_SOURCE)], 0.0)
    assert importer.waiting(0.0) == 1
    director.apply(EditServer(key, backend(more=(OTHER_SOURCE,))))
    importer.table_changed(1.0)
    assert forwarded(director, reply(to=OTHER_SOURCE))[2] == CLIENT_PORT


@pytest.mark.parametrize(("fields", "refused"), [(CLOSED, {}), ({}, {NO_ROOM: 1})])
def test_import_into_a_full_port_map_replaces_only_a_closed_connection(
    director: Director, importer: SyncImport, fields: dict[str, int], refused: dict[str, int]
) -> None:
    serve(director)
    director.settings.bucket_mask = 0
    receive(importer, [translated(**fields)], 0.0)
    translations = director.instance.maps["translations"]
    keys = fill_map(translations, translations.max_entries - 1)
    receive(importer, [translated(7, client_port=NEW_CLIENT)], 0.0)
    translations.delete_many(keys, translations.max_entries - 1)
    assert (importer.refused, len(director.connections())) == (refused, 1)


@families
@pytest.mark.parametrize("phase", [Phase.STEADY, Phase.TRANSFER])
@pytest.mark.usefixtures("importer")
def test_unknown_segment_of_a_server_is_not_reset_in_the_grace_period(director: Director, family: int, phase: Phase) -> None:
    director.serve(family, Protocol.TCP, backend(family))
    grace = GracePeriod(director.instance, director.table)
    grace.set_phase(phase)
    grace.set_fullnat(frozenset((SOURCE[family],)), frozenset())
    assert director.tc(reply(family), director.inside).reasons == {Reason.DROP_AWAITING_SYNC: 1}
    assert director.tc(reply(family, to=LOCAL[family]), director.inside).verdict == PASS
    assert director.tc(reply(family, sender=SECOND[family]), director.inside).verdict == PASS
    grace.set_fullnat(frozenset((SOURCE[family],)), frozenset((Endpoint(SECOND[family]),)))
    assert director.tc(reply(family, sender=SECOND[family]), director.inside).verdict == SHOT, (
        "this server has not passed its first check"
    )
    director.age("unknown_clients", 0, round(GRACE_S[phase] * director.settings.hz) + 1)
    assert director.tc(reply(family), director.inside).verdict == PASS


@pytest.mark.parametrize(
    ("phase", "syns", "flags", "verdict"),
    [
        (Phase.TRANSFER, 1, "A", SHOT),
        (Phase.TRANSFER, 2, "A", REDIRECT),
        (Phase.TRANSFER, 1, "SA", REDIRECT),
        (Phase.TRANSFER, 1, "RA", REDIRECT),
        (Phase.STANDBY, 1, "A", REDIRECT),
    ],
)
@pytest.mark.usefixtures("importer")
def test_new_client_cannot_reset_a_connection_that_is_still_in_transfer(
    director: Director, phase: Phase, syns: int, flags: str, verdict: int
) -> None:
    serve(director)
    GracePeriod(director.instance, director.table).set_phase(phase)
    director.run_segments(*"S" * syns)
    assert director.tc(reply(flags=flags), director.inside).verdict == verdict
