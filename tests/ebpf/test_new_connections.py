"""New connections: service lookup, scheduling, persistence, thresholds and local ports, and the clean-up after they end."""

from __future__ import annotations

import asyncio
from collections import Counter
from dataclasses import dataclass
from ipaddress import ip_address

import msgspec
import pytest
from scapy.layers.inet import IP, TCP, UDP
from scapy.packet import Raw

from relevo.host.network.route_lookup import local_address_towards
from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey, Tunnel, TunnelChecksum, TunnelKind
from relevo.model.service_table import (
    AddServer,
    AddService,
    DeleteServer,
    DeleteService,
    Desired,
    EditServer,
    EditService,
    ServerEntry,
    ServiceEntry,
)
from relevo.node.balancer.table.operations import reconcile
from relevo.planes.ebpf.drop_counters import Reason
from relevo.planes.ebpf.layout import (
    Connection,
    ConnectionFlag,
    ServiceFlag,
    SettingFlag,
    TcpState,
    address_text,
    packed,
    port_from_network,
)
from relevo.planes.ebpf.table import Table
from relevo.planes.user_space_server import folded
from relevo.schedulers import destination_hash
from relevo.schedulers.maglev import MaglevHash
from relevo.schedulers.source_hash import SourceHash, hash32
from tests.ebpf.packets import (
    CLIENT,
    CLIENT_PORT,
    ETHERNET,
    FAMILIES,
    LOCAL,
    PASS,
    PORT,
    REDIRECT,
    SECOND,
    SERVER,
    SERVER_PORT,
    SHOT,
    VIRTUAL,
    Director,
    datagram,
    destination,
    families,
    from_client,
    from_server,
    ip,
    local_port,
    random_clients,
    selected_server,
    server,
    syn,
    syn_from,
)

NAT, DR, TUN, FULLNAT = Forwarding.NAT, Forwarding.DR, Forwarding.TUN, Forwarding.FULLNAT


def client_address(entry: Connection) -> str:
    return address_text(bytes(entry.client.bytes))


# -- the entry ---------------------------------------------------------------------------------------------------------


@families
@pytest.mark.parametrize("method", list(Forwarding), ids=lambda method: method.value)
def test_new_connection_entry_has_the_expected_fields(director: Director, family: int, method: Forwarding) -> None:
    key = director.serve(family, Protocol.TCP, server(SERVER[family], forwarding=method))
    director.run(syn(family))
    entry = director.connection()
    assert (client_address(entry), port_from_network(entry.client_port)) == (CLIENT[family], CLIENT_PORT)
    assert (bytes(entry.virtual.bytes), port_from_network(entry.virtual_port)) == (packed(VIRTUAL[family]), PORT)
    assert (entry.protocol, entry.state, entry.packets, entry.control) == (6, TcpState.SYN_RECV, 1, 0)
    assert (entry.server, entry.generation) == (director.number(key), director.server(key).generation)
    wanted = ConnectionFlag.ACTIVE | ConnectionFlag.HANDSHAKE
    wanted |= {FULLNAT: ConnectionFlag.FULLNAT, DR: ConnectionFlag.NO_OUTPUT, TUN: ConnectionFlag.NO_OUTPUT}.get(method, 0)
    wanted |= ConnectionFlag.ANSWERED_TWICE  # for TCP, CONNECTION_INCOMPLETE
    if method not in (DR, TUN):
        wanted |= ConnectionFlag.STREAM  # for TCP, CONNECTION_NO_DATA
    assert entry.flags == wanted
    assert director.traffic(key).connections == 1


@families
def test_service_with_an_exact_port_wins_over_a_wildcard_port(director: Director, family: int) -> None:
    director.serve(family, Protocol.TCP, server(SERVER[family]), port=0, persistence_timeout_s=60)
    director.serve(family, Protocol.TCP, server(SECOND[family]))
    header = ip(CLIENT[family], VIRTUAL[family])
    to = {
        port: selected_server(director, from_client(header / TCP(sport=CLIENT_PORT, dport=port, flags="S")))
        for port in (PORT, 79, 81)
    }
    assert to == {PORT: SECOND[family], 79: SERVER[family], 81: SERVER[family]}
    assert director.run(datagram(family))[0] == PASS


@pytest.mark.parametrize(("port", "forwarded"), [(21, SERVER_PORT), (5000, 5000)], ids=["control", "passive-data"])
def test_ftp_data_connection_keeps_its_port(director: Director, port: int, forwarded: int) -> None:
    director.serve(port=21, persistence_timeout_s=60)
    assert director.tc(from_client(ip(CLIENT[4], VIRTUAL[4]) / TCP(sport=CLIENT_PORT, dport=port))).packet[
        22:24
    ] == forwarded.to_bytes(2, "big")


def test_only_a_local_clients_connection_is_marked_as_local(director: Director) -> None:
    director.serve()
    director.run(bytes(12) + bytes(syn(client=LOCAL[4]))[12:], 1)  # on lo
    director.run(syn())
    assert {client_address(entry) for entry in director.connections() if entry.flags & ConnectionFlag.FROM_HERE} == {LOCAL[4]}


def test_only_tcp_is_refused_with_a_reset(director: Director) -> None:
    director.serve(4, Protocol.UDP, server(SERVER[4], weight=0), refuses_by_reset=True)
    assert director.tc(datagram()).reasons == {Reason.REFUSED_NO_DESTINATION: 1}


def test_client_can_have_one_connection_per_protocol(director: Director) -> None:
    director.serve(4, Protocol.TCP)
    director.serve(4, Protocol.UDP)
    assert [director.run(packet)[0] for packet in (syn(), datagram())] == [REDIRECT, REDIRECT]
    assert {entry.protocol for entry in director.connections()} == {6, 17}


# -- one-packet scheduling ---------------------------------------------------------------------------------------------


@families
@pytest.mark.parametrize("method", [NAT, DR], ids=lambda method: method.value)
def test_one_packet_scheduling_makes_no_connection(director: Director, family: int, method: Forwarding) -> None:
    key = director.serve(
        family,
        Protocol.UDP,
        server(SERVER[family], forwarding=method),
        server(SECOND[family], forwarding=method),
        scheduler="rr",
        one_packet=True,
    )
    assert director.service(key).flags & ServiceFlag.ONE_PACKET
    seen = [director.run(datagram(family)) for _ in range(4)]
    assert director.traffic(key).connections == 2
    assert [verdict for verdict, _ in seen] == [REDIRECT] * 4
    assert not director.entries()
    if method is NAT:
        assert Counter(selected_server(director, datagram(family)) for _ in range(4)) == {SERVER[family]: 2, SECOND[family]: 2}


def test_one_packet_scheduling_does_not_hold_a_template(director: Director) -> None:
    director.serve(4, Protocol.UDP, persistence_timeout_s=60, one_packet=True)
    director.run(datagram())
    director.run(datagram())
    (template,) = director.templates()
    assert template.control == 0


def test_one_packet_scheduling_does_not_apply_to_tcp(director: Director) -> None:
    director.serve_mark(4, one_packet=True)
    for packet in (syn(), datagram(port=9)):
        assert IP(director.run(packet, mark=7)[1][ETHERNET:]).sport == packet.sport
    assert director.connection().protocol == 6


# -- firewall marks ----------------------------------------------------------------------------------------------------


@families
def test_a_service_is_found_by_mark_before_address(director: Director, family: int) -> None:
    director.serve_mark(family)
    director.serve(family, Protocol.TCP, server(SECOND[family]))
    for mark, expected in ((7, SERVER), (0, SECOND), (8, SECOND)):
        verdict, frame = director.run(syn(family, port=1000 + mark), mark=mark)
        assert (verdict, destination(frame)) == (REDIRECT, expected[family])


@families
def test_a_firewall_mark_service_has_one_family(director: Director, family: int) -> None:
    director.serve_mark(10 - family)
    assert director.run(syn(family), mark=7)[0] == PASS


def test_a_firewall_mark_service_serves_any_address_port_and_protocol(director: Director) -> None:
    director.serve_mark(4, server(SERVER[4], port=0))
    for packet in (syn(), from_client(ip(CLIENT[4], "10.9.9.9") / TCP(sport=77, dport=88, flags="S")), datagram()):
        verdict, frame = director.run(packet, mark=7)
        assert (verdict, destination(frame)) == (REDIRECT, SERVER[4])
    assert sorted(port_from_network(entry.virtual_port) for entry in director.connections()) == [PORT, PORT, 88]


@pytest.mark.parametrize(("persistence_s", "port"), [(0, SERVER_PORT), (60, PORT)])
def test_fwmark_server_port_is_used_only_without_persistence(director: Director, persistence_s: int, port: int) -> None:
    director.serve_mark(4, persistence_timeout_s=persistence_s)
    _, frame = director.run(syn(), mark=7)
    assert int.from_bytes(frame[ETHERNET + 22 : ETHERNET + 24], "big") == port


def test_later_packets_of_a_fwmark_connection_need_no_mark(director: Director) -> None:
    director.serve_mark(4)
    director.run(syn(), mark=7)
    assert director.run(syn(flags="A"))[0] == REDIRECT
    assert len(director.connections()) == 1


@pytest.mark.parametrize("method", [NAT, FULLNAT], ids=lambda method: method.value)
def test_marked_reply_opens_no_connection(director: Director, method: Forwarding) -> None:
    director.serve_mark(4, server(SERVER[4], forwarding=method))
    director.run(syn(), mark=7)
    address, port = (LOCAL[4], local_port(director.connection())) if method is FULLNAT else (CLIENT[4], CLIENT_PORT)
    reply = from_server(IP(src=SERVER[4], dst=address) / TCP(sport=SERVER_PORT, dport=port, flags="SA"))
    verdict, frame = director.run(reply, director.inside, mark=7)
    assert (verdict, destination(frame), len(director.connections())) == (REDIRECT, CLIENT[4], 1)


@families
def test_fwmark_template_applies_to_every_port(director: Director, family: int) -> None:
    both = (server(SERVER[family], port=0), server(SECOND[family], port=0))
    director.serve_mark(family, *both, scheduler="rr", persistence_timeout_s=60)
    seen = set()
    for port in (80, 443, 8080):
        frame = director.run(from_client(ip(CLIENT[family], VIRTUAL[family]) / TCP(sport=port, dport=port, flags="S")), mark=7)[1]
        seen.add(destination(frame))
    assert len(seen) == 1
    (template,) = director.templates()
    assert (address_text(bytes(template.virtual.bytes)), template.virtual_port, template.protocol) == ("0.0.0.7", 0, 0)
    (observed,) = [each for each in asyncio.run(director.plane.connections()) if each.template]
    assert (observed.mark, observed.state, observed.protocol) == (7, "NONE", Protocol.TCP)


def test_templates_of_a_firewall_mark_are_deleted_when_persistence_ends(director: Director) -> None:
    key = director.serve_mark(4, persistence_timeout_s=60)
    director.run(syn(), mark=7)
    director.delete_all_but_templates()
    director.apply(EditService(ServiceEntry(key=key)))
    assert not director.templates()


def test_without_a_firewall_mark_service_marks_are_ignored(director: Director) -> None:
    key = director.serve_mark(4)
    other = director.serve_mark(4, mark=9)
    director.apply(DeleteService(key))
    assert director.settings.flags & SettingFlag.MARKS
    assert director.run(syn(), mark=7)[0] == PASS
    director.apply(DeleteService(other))
    assert not director.settings.flags & SettingFlag.MARKS


# -- persistence -------------------------------------------------------------------------------------------------------

MASKS = {
    4: [
        (32, "10.7.3.129", "10.7.3.129"),
        (24, "10.7.3.129", "10.7.3.0"),
        (25, "10.7.3.129", "10.7.3.128"),
        (8, "10.7.3.129", "10.0.0.0"),
    ],
    6: [
        (128, "fd00:7::abcd:1", "fd00:7::abcd:1"),
        (112, "fd00:7::abcd:1", "fd00:7::abcd:0"),
        (64, "fd00:7::1", "fd00:7::"),
        (1, "fd00::1", "8000::"),
    ],
}


@pytest.mark.parametrize(
    ("family", "prefix", "client", "masked"),
    [(family, *mask) for family in FAMILIES for mask in MASKS[family]],
    ids=[f"{mask[1]}/{mask[0]}" for family in FAMILIES for mask in MASKS[family]],
)
@pytest.mark.parametrize("port", [PORT, 0], ids=["one-port", "every-port"])
@pytest.mark.parametrize("protocol", [Protocol.TCP, Protocol.UDP])
def test_template_is_keyed_by_masked_client_and_service(
    director: Director, family: int, prefix: int, client: str, masked: str, port: int, protocol: Protocol
) -> None:
    key = director.serve(family, protocol, port=port, persistence_timeout_s=77, persistence_granularity=prefix)
    director.run(syn(family, client=client) if protocol is Protocol.TCP else datagram(family, client=client))
    (template,) = director.templates()
    assert client_address(template) == masked
    assert (template.client_port, template.protocol) == (0, 6 if protocol is Protocol.TCP else 17)
    assert (bytes(template.virtual.bytes), port_from_network(template.virtual_port)) == (packed(VIRTUAL[family]), port)
    assert template.control == 1
    assert director.connection().control != 0
    assert director.server(key).templates == 1
    assert director.expires_in(template) == 77


@families
def test_a_network_of_clients_stays_with_one_server(director: Director, family: int) -> None:
    prefix, clients, others = {
        4: (24, [f"10.7.1.{i}" for i in range(1, 9)], [f"10.7.{i}.1" for i in range(2, 10)]),
        6: (64, [f"fd00:7:0:1::{i}" for i in range(1, 9)], [f"fd00:7:0:{i}::1" for i in range(2, 10)]),
    }[family]
    director.serve(
        family,
        Protocol.TCP,
        server(SERVER[family]),
        server(SECOND[family]),
        scheduler="rr",
        persistence_timeout_s=60,
        persistence_granularity=prefix,
    )
    assert len({selected_server(director, syn(family, client=client)) for client in clients}) == 1
    assert len(director.templates()) == 1
    assert Counter(selected_server(director, syn(family, client=client)) for client in others) == {
        SERVER[family]: 4,
        SECOND[family]: 4,
    }


def persistent(director: Director) -> ServiceKey:
    return director.serve(4, Protocol.TCP, server(SERVER[4]), server(SECOND[4]), scheduler="rr", persistence_timeout_s=60)


def other(address: str) -> str:
    return SECOND[4] if address == SERVER[4] else SERVER[4]


@pytest.mark.parametrize("expire", [False, True], ids=["keeps", "expire-quiescent"])
def test_template_of_a_weight_0_server_is_used_unless_expire_quiescent(director: Director, expire: bool) -> None:
    director.settings.flags |= SettingFlag.EXPIRE_QUIESCENT if expire else 0
    key = persistent(director)
    first = selected_server(director, syn(port=1001))
    director.apply(EditServer(key, server(first, weight=0)))
    assert selected_server(director, syn(port=1002)) == (other(first) if expire else first)


def test_a_template_of_a_removed_server_is_replaced(director: Director) -> None:
    key = persistent(director)
    first = selected_server(director, syn(port=1001))
    director.apply(DeleteServer(key, server(first).endpoint))
    assert selected_server(director, syn(port=1002)) == other(first)
    (template,) = director.templates()
    assert template.server == director.number(key)


def test_a_template_counts_its_connections_and_is_freed_with_the_last(director: Director) -> None:
    persistent(director)
    for port in (1001, 1002, 1003):
        director.run(syn(port=port))
    assert [template.control for template in director.templates()] == [3]
    for port, flags, count in ((1001, "A", 3), (1001, "R", 2), (1002, "A", 2), (1002, "FA", 2), (1003, "R", 2)):
        director.run(syn(port=port, flags=flags))
        (template,) = director.templates()
        assert template.control == count, (port, flags)
    (observed,) = [each for each in asyncio.run(director.plane.connections()) if each.template]
    assert observed.state == "ASSURED"


def test_udp_template_is_assured_by_a_reply(director: Director) -> None:
    director.serve(4, Protocol.UDP, server(SERVER[4]), persistence_timeout_s=60)
    reply = from_server(ip(SERVER[4], CLIENT[4]) / UDP(sport=SERVER_PORT, dport=CLIENT_PORT) / Raw(b"answer"))
    for packet, interface, assured in ((datagram(), director.outside, 0), (reply, director.inside, ConnectionFlag.ASSURED)):
        director.run(packet, interface)
        (template,) = director.templates()
        assert template.flags & ConnectionFlag.ASSURED == assured


def test_only_a_new_connection_restarts_the_template_timeout(director: Director) -> None:
    key = persistent(director)
    director.run(syn(port=1001))
    director.service(key).persistence = 500 * director.settings.hz
    director.run(syn(port=1001, flags="A"))
    assert director.expires_in(director.templates()[0]) == 60
    director.run(syn(port=1002))
    assert director.expires_in(director.templates()[0]) == 500


def test_a_connection_that_found_no_slot_is_not_counted_at_its_template(director: Director) -> None:
    key = director.serve(persistence_timeout_s=60)
    director.settings.bucket_mask = 1
    director.run_segments("S", "A", port=999)
    director.fill(key)
    assert director.run(syn())[0] == SHOT
    assert [template.control for template in director.templates()] == [1]


# -- thresholds --------------------------------------------------------------------------------------------------------

THRESHOLDS = [(4, 0, 3), (4, 1, 1), (4, 2, 2), (8, 0, 6), (1, 0, 1)]


@pytest.mark.parametrize(("upper", "lower", "limit"), THRESHOLDS, ids=[f"{upper}-{lower}" for upper, lower, _ in THRESHOLDS])
def test_a_server_takes_connections_up_to_the_upper_and_again_below_the_lower_threshold(
    director: Director, upper: int, lower: int, limit: int
) -> None:
    key = director.serve(4, Protocol.TCP, server(SERVER[4], upper_threshold=upper, lower_threshold=lower))
    for port in range(1000, 1000 + upper):
        assert director.run(syn(port=port))[0] == REDIRECT
    assert director.server(key).overloaded
    assert selected_server(director, syn(port=999)) == ""
    assert director.service(key).refused == 1
    assert director.run(syn(port=1000, flags="A"))[0] == REDIRECT
    count = upper
    for place, entry in director.entries():
        assert bool(director.server(key).overloaded) == (count >= limit)
        director.instance.delete(place, entry.client_port)
        count -= 1
    assert not director.server(key).overloaded
    assert selected_server(director, syn(port=999)) == SERVER[4]


def test_client_with_a_template_may_exceed_the_threshold(director: Director) -> None:
    director.serve(4, Protocol.TCP, server(SERVER[4], upper_threshold=1), persistence_timeout_s=60)
    assert [selected_server(director, syn(port=port)) for port in (1001, 1002)] == [SERVER[4]] * 2
    assert selected_server(director, syn(client="10.7.0.3")) == ""


# -- long lists --------------------------------------------------------------------------------------------------------

LONG = 150
"""Number of servers. The programs iterate over a list in chunks of 64."""


def long_list(director: Director, scheduler: str, heavier: int = -1) -> tuple[list[str], ServiceKey]:
    """Add a service with many servers of weight 1; the one at ``heavier`` has weight 3. Return them newest first."""
    addresses = [f"10.2.0.{11 + i}" for i in range(LONG)]
    entries = [server(address, weight=3 if i == heavier else 1) for i, address in enumerate(addresses)]
    key = director.serve(4, Protocol.TCP, *entries, scheduler=scheduler)
    return addresses[::-1], key


def select_many(director: Director, number: int) -> list[str]:
    template = bytearray(bytes(syn()))
    return [selected_server(director, syn_from(template, client, port)) for client, port in random_clients(4, number, 5)]


def test_rr_cycles_through_a_long_list(director: Director) -> None:
    servers, _ = long_list(director, "rr")
    assert select_many(director, 2 * LONG) == servers * 2


@pytest.mark.parametrize("heavier", [0, 70, LONG - 1])
def test_wrr_cycles_through_a_long_list_by_weight(director: Director, heavier: int) -> None:
    _, key = long_list(director, "wrr", heavier)
    counted = Counter(select_many(director, LONG + 2))
    assert counted.pop(f"10.2.0.{11 + heavier}") == 3
    assert set(counted.values()) == {1}
    assert len(counted) == LONG - 1
    assert director.service(key).threshold in (1, 2, 3)


@pytest.mark.parametrize("scheduler", ["lc", "wlc", "sed", "nq"])
@pytest.mark.parametrize("idle", [0, 21, 22, 85, 86, LONG - 1])
def test_least_loaded_server_of_a_long_list_is_selected(director: Director, scheduler: str, idle: int) -> None:
    _, key = long_list(director, scheduler)
    for i in range(LONG):
        director.server(key, f"10.2.0.{11 + i}").active = 0 if i == idle else 5
    assert selected_server(director, syn()) == f"10.2.0.{11 + idle}"
    for i in range(LONG):
        director.server(key, f"10.2.0.{11 + i}").active -= 0 if i == idle else 5


@pytest.mark.parametrize("scheduler", ["fo", "ovf"])
def test_highest_weight_server_of_a_long_list_is_selected(director: Director, scheduler: str) -> None:
    long_list(director, scheduler, 3)
    assert selected_server(director, syn()) == "10.2.0.14"


# -- hash schedulers ---------------------------------------------------------------------------------------------------


@dataclass(eq=False)
class Candidate:
    """A server with the attributes that `relevo.schedulers` requires."""

    address: str
    weight: int
    last_weight: int
    active: int = 0
    inactive: int = 0
    overloaded: bool = False

    @property
    def hash_key(self) -> tuple[int, int]:
        return folded(self.address), SERVER_PORT


WEIGHTS = {"one": [1], "equal": [1, 1, 1], "uneven": [5, 1, 3, 7], "one-quiesced": [5, 0, 3, 7], "all-quiesced": [0, 0]}
OPTIONS: dict[str, tuple[str, ...]] = {"plain": (), "port": ("port",), "fallback": ("fallback",), "both": ("port", "fallback")}
SMALL_TABLE = 251
HASHES = [
    pytest.param(
        name,
        kind,
        options,
        weights,
        id=f"{name}-{option}-{which}",
    )
    for name, kind in (("sh", SourceHash), ("mh", MaglevHash))
    for option, options in OPTIONS.items()
    for which, weights in WEIGHTS.items()
]


@families
@pytest.mark.parametrize(("name", "kind", "options", "weights"), HASHES)
def test_hash_schedulers_match_the_python_implementation(
    director: Director,
    monkeypatch: pytest.MonkeyPatch,
    family: int,
    name: str,
    kind: type[SourceHash] | type[MaglevHash],
    options: tuple[str, ...],
    weights: list[int],
) -> None:
    monkeypatch.setattr(director.table._lists, "_maglev_size", SMALL_TABLE)
    monkeypatch.setattr(MaglevHash, "size", SMALL_TABLE)
    flags = tuple(f"{name}-{option}" for option in options)
    addresses = [f"{SERVER[family][:-2]}{21 + i}" for i in range(len(weights))]
    full = [server(address, weight=max(weight, 2)) for address, weight in zip(addresses, weights, strict=True)]
    key = director.serve(family, Protocol.TCP, *full, scheduler=name, scheduler_flags=flags)
    director.apply(*(EditServer(key, server(address, weight=weight)) for address, weight in zip(addresses, weights, strict=True)))
    newest_first = [
        Candidate(address, max(weight, 2), weight) for address, weight in reversed([*zip(addresses, weights, strict=True)])
    ]
    scheduler = kind(flags)
    scheduler.changed(newest_first)
    for candidate in newest_first:
        candidate.weight = candidate.last_weight
    scheduler.changed(newest_first)
    template = bytearray(bytes(syn(family)))
    for client, port in random_clients(family, 100, 7):
        pick = scheduler.pick(newest_first, folded(str(ip_address(client))), port)
        assert selected_server(director, syn_from(template, client, port)) == (pick.address if pick else ""), (
            ip_address(client),
            port,
        )


def test_mh_matches_the_python_implementation_at_the_default_table_size(director: Director) -> None:
    addresses = [SERVER[4], SECOND[4]]
    director.serve(4, Protocol.TCP, *(server(address) for address in addresses), scheduler="mh")
    newest_first = [Candidate(address, 1, 1) for address in reversed(addresses)]
    scheduler = MaglevHash()
    scheduler.changed(newest_first)
    template = bytearray(bytes(syn()))
    for client, port in random_clients(4, 300, 11):
        pick = scheduler.pick(newest_first, folded(str(ip_address(client))), port)
        assert selected_server(director, syn_from(template, client, port)) == (pick.address if pick else "")


@families
def test_dh_selects_by_vip(director: Director, family: int) -> None:
    addresses = [f"{SERVER[family][:-2]}{21 + i}" for i in range(5)]
    director.serve(family, Protocol.TCP, *(server(address) for address in addresses), scheduler="dh")
    wanted = destination_hash.fill(addresses[::-1])[hash32(folded(VIRTUAL[family]), 8)]
    template = bytearray(bytes(syn(family)))
    assert {selected_server(director, syn_from(template, client, port)) for client, port in random_clients(family, 20, 3)} == {
        wanted
    }


# -- FULLNAT -----------------------------------------------------------------------------------------------------------


@families
@pytest.mark.parametrize("protocol", [Protocol.TCP, Protocol.UDP])
def test_fullnat_gives_every_connection_a_unique_local_port(director: Director, family: int, protocol: Protocol) -> None:
    director.serve(family, protocol, server(SERVER[family], forwarding=FULLNAT))
    for port in range(2000, 2100):
        director.run(syn(family, port) if protocol is Protocol.TCP else datagram(family, port))
    ports = {local_port(entry) for entry in director.connections()}
    assert len(ports) == 100
    first, count = director.settings.local_port_first, director.settings.local_port_count
    assert min(ports) >= first
    assert max(ports) < first + count


def test_fullnat_uses_exactly_its_port_range(director: Director) -> None:
    director.settings.local_port_first, director.settings.local_port_count = 30_000, 4
    key = director.serve(4, Protocol.TCP, server(SERVER[4], forwarding=FULLNAT))
    verdicts = [director.tc(syn(port=port)) for port in range(2000, 2060)]
    assert {local_port(entry) for entry in director.connections()} == {30_000, 30_001, 30_002, 30_003}
    assert all(result.reasons == ({} if result.verdict == REDIRECT else {Reason.DROP_NO_LOCAL_PORT: 1}) for result in verdicts)
    assert director.server(key).active == 4


def test_fullnat_can_use_the_same_port_for_different_servers(director: Director) -> None:
    director.settings.local_port_first, director.settings.local_port_count = 30_000, 1
    servers = [server(address, forwarding=FULLNAT) for address in (SERVER[4], SECOND[4])]
    director.serve(4, Protocol.TCP, *servers, scheduler="rr")
    assert [director.run(syn(port=port))[0] for port in (2000, 2001, 2002)] == [REDIRECT, REDIRECT, SHOT]
    director.delete_all()
    assert director.run(syn(port=2003))[0] == REDIRECT


def test_fullnat_spreads_over_its_local_addresses(director: Director) -> None:
    addresses = tuple(f"10.2.0.{i}" for i in (1, 2, 3))
    director.serve(4, Protocol.UDP, server(SERVER[4], forwarding=FULLNAT, local_addresses=("10.2.0.200",)))
    director.serve(4, Protocol.TCP, server(SERVER[4], forwarding=FULLNAT, local_addresses=addresses))
    assert {IP(director.run(syn(port=port))[1][ETHERNET:]).src for port in range(2000, 2090)} == set(addresses)


def test_local_port_is_released_when_a_full_table_rejects_the_connection(director: Director) -> None:
    key = director.serve(4, Protocol.TCP, server(SERVER[4], forwarding=FULLNAT))
    director.fill(key)
    assert director.tc(syn()).reasons == {Reason.DROP_TABLE_FULL: 1}
    assert not director._keys("translations")


def test_evicted_connection_releases_its_local_port(director: Director) -> None:
    director.serve(4, Protocol.TCP, server(SERVER[4], forwarding=FULLNAT))
    director.settings.bucket_mask = 1
    for port in range(1000, 1040):
        assert director.run(syn(port=port))[0] == REDIRECT
    assert len(director._keys("translations")) == len(director.entries()) == 16


def test_local_port_is_released_after_the_server_slot_is_reused(director: Director) -> None:
    key = director.serve(4, Protocol.TCP, server(SERVER[4], forwarding=FULLNAT))
    director.run(syn())
    number = director.number(key)
    director.apply(DeleteServer(key, server(SERVER[4]).endpoint))
    last, added = "10.2.1.0", 0
    while number not in {each.number for each in director.table.services[key].servers}:
        added += 1
        last = f"10.2.1.{added}"
        director.apply(AddServer(key, server(last, forwarding=FULLNAT)))
    director.delete_all()
    assert not director._keys("translations")


# -- expiry ------------------------------------------------------------------------------------------------------------


def test_the_sweep_deletes_expired_entries_only(director: Director) -> None:
    key = director.serve()
    for port in range(1000, 1100):
        director.insert(key, client_port=port, expires_s=-1 if port % 2 else 60)
    assert director.instance.sweep() == 50
    assert {port_from_network(entry.client_port) % 2 for entry in director.connections()} == {0}
    assert director.server(key).active == 50


@pytest.mark.parametrize("count", [0, 1])
def test_the_sweep_leaves_a_template_that_controls_a_connection(director: Director, count: int) -> None:
    director.serve(persistence_timeout_s=60)
    director.run(syn(port=1001))
    if not count:
        director.run_segments("R", "A", "R", port=1001)
    place, template = next(each for each in director.entries() if each[1].flags & ConnectionFlag.TEMPLATE)
    assert template.control == count
    director.change(place, expires=director.instance.jiffies())
    assert director.instance.sweep() == 1 - count
    assert len(director.templates()) == count


def test_spilled_connections_are_found_and_deleted(director: Director) -> None:
    director.fill(director.serve())
    ports = [port_from_network(entry.client_port) for entry in director.connections()]
    assert [director.run(syn(port=port, flags="A"))[0] for port in ports] == [REDIRECT] * 16
    replies = (IP(src=SERVER[4], dst=CLIENT[4]) / TCP(sport=SERVER_PORT, dport=port, flags="A") for port in ports)
    assert [director.run(from_server(reply), director.inside)[0] for reply in replies] == [REDIRECT] * 16


def test_an_edit_that_ends_persistence_deletes_templates(director: Director) -> None:
    key = director.serve(persistence_timeout_s=60)
    director.run(syn(port=1001))
    director.apply(EditService(ServiceEntry(key=key)))
    assert not director.templates()
    director.run(syn(port=1002))
    assert not director.templates()
    assert director.server(key).templates == 0


def test_connections_continue_when_their_server_is_re_added(director: Director) -> None:
    key = director.serve()
    director.run(syn(port=1001))
    director.run(syn(port=1002))
    removed, returned = DeleteServer(key, server(SERVER[4]).endpoint), AddServer(key, server(SERVER[4]))
    director.apply(removed, returned)
    assert director.server(key).active == 2
    assert director.run(syn(port=1001, flags="A"))[0] == REDIRECT
    director.apply(removed)
    # Its packet arrived while the server was removed.
    assert director.tc(syn(port=1001, flags="A")).reasons == {Reason.REFUSED_ORPHAN: 1}
    director.apply(returned)
    assert director.server(key).active == 1
    assert director.run(syn(port=1002, flags="A"))[0] == REDIRECT


def test_server_re_added_with_another_method_has_no_connections(director: Director) -> None:
    key = director.serve()
    director.run(syn())
    again = server(SERVER[4], forwarding=Forwarding.FULLNAT)
    director.apply(DeleteServer(key, again.endpoint), AddServer(key, again))
    assert director.server(key).generation % 2 == 0
    assert director.server(key).active == 0
    assert director.tc(syn(flags="A")).reasons == {Reason.REFUSED_ORPHAN: 1}
    director.apply(DeleteServer(key, again.endpoint), AddServer(key, server(SERVER[4])))
    assert director.server(key).active == 0


def test_removing_several_servers_publishes_one_list_before_ending_connections(
    director: Director, monkeypatch: pytest.MonkeyPatch
) -> None:
    addresses = [f"10.2.1.{number}" for number in range(1, 5)]
    key = director.serve(4, Protocol.TCP, *map(server, addresses))
    table, steps = director.table, []
    store, end = table._lists._store, table._free_server
    monkeypatch.setattr(
        table._lists, "_store", lambda numbers, what: steps.append(f"list of {len(numbers)}") or store(numbers, what)
    )
    monkeypatch.setattr(table, "_free_server", lambda *gone: steps.append("end") or end(*gone))
    director.apply(*(DeleteServer(key, server(address).endpoint) for address in addresses[:3]))
    assert steps == ["list of 1", "end", "end", "end"]


# -- configured table --------------------------------------------------------------------------------------------------

GUE = Tunnel(TunnelKind.GUE, 6080)
SAMPLE_TABLE = [
    (ServiceEntry(key=ServiceKey(Protocol.TCP, Endpoint(VIRTUAL[4], 1)), scheduler="wrr"), [server(SERVER[4], weight=9)]),
    (
        ServiceEntry(
            key=ServiceKey(Protocol.UDP, Endpoint(VIRTUAL[6], 2)),
            scheduler="mh",
            scheduler_flags=("mh-fallback", "mh-port"),
            persistence_granularity=128,
        ),
        [server(SERVER[6], upper_threshold=9, lower_threshold=3), server(SECOND[6], weight=0)],
    ),
    (
        ServiceEntry(key=ServiceKey(Protocol.TCP, Endpoint(VIRTUAL[4], 0)), persistence_timeout_s=60, persistence_granularity=24),
        [server(SERVER[4], port=0, forwarding=DR)],
    ),
    (
        ServiceEntry(key=ServiceKey(Protocol.UDP, Endpoint(VIRTUAL[4], 3)), one_packet=True, refuses_by_reset=True),
        [server(SERVER[4], forwarding=TUN, tunnel=GUE), server(SECOND[4], forwarding=TUN)],
    ),
    (
        ServiceEntry(key=ServiceKey(Protocol.TCP, Endpoint(VIRTUAL[4], 4))),
        [
            server(SERVER[4], forwarding=FULLNAT, local_addresses=("10.2.0.200", "10.2.0.201")),
            server(SECOND[4], forwarding=FULLNAT),
        ],
    ),
    (ServiceEntry(key=ServiceKey.of_mark(7)), [server(SERVER[4])]),
    (ServiceEntry(key=ServiceKey.of_mark(0xFFFFFFFF, ipv6=True), persistence_timeout_s=9, persistence_granularity=64), []),
]


def add_sample_table(director: Director) -> None:
    for service, servers in SAMPLE_TABLE:
        director.apply(AddService(service), *(AddServer(service.key, entry) for entry in servers))


def test_configured_table_is_read_back_and_adopted(director: Director) -> None:
    add_sample_table(director)
    observed = asyncio.run(director.plane.observe())
    assert [[each.server for each in state.servers] for state in observed] == [servers for _, servers in SAMPLE_TABLE]
    assert reconcile([Desired(state.service, tuple(s.server for s in state.servers)) for state in observed], observed) == []
    adopted = Table(director.instance, local_address_towards).observe()
    assert sorted(adopted, key=str) == sorted(observed, key=str)


@pytest.mark.parametrize(
    ("entry", "reason"),
    [
        (
            server(SERVER[4], forwarding=TUN, tunnel=Tunnel(TunnelKind.GRE)),
            "the ebpf data plane does not support tunnel type gre",
        ),
        (
            server(SERVER[4], forwarding=TUN, tunnel=Tunnel(TunnelKind.GUE, 1, TunnelChecksum.PLAIN)),
            "the ebpf data plane does not support tunnel checksums",
        ),
        (
            server(SECOND[4], forwarding=FULLNAT, local_addresses=tuple(f"10.9.{i // 256}.{i % 256}" for i in range(300))),
            "the table is limited to 256 local addresses",
        ),
    ],
)
def test_unsupported_server_settings_are_rejected(director: Director, entry: ServerEntry, reason: str) -> None:
    key = director.serve()
    (refused,) = asyncio.run(director.plane.apply([AddServer(key, entry)]))
    assert str(refused.reason) == reason
    present = director.table.services[key].servers[0].entry
    edited = msgspec.structs.replace(entry, endpoint=present.endpoint)
    (refused,) = asyncio.run(director.plane.apply([EditServer(key, edited)]))
    assert str(refused.reason) == reason
    assert director.table.services[key].servers[0].entry == present


def test_servers_with_the_same_source_addresses_share_them(director: Director) -> None:
    pool = ("10.2.0.200", "10.2.0.201")
    entries = [server(address, forwarding=FULLNAT, local_addresses=pool) for address in (SERVER[4], SECOND[4])]
    key = director.serve(4, Protocol.TCP, *entries)
    first, second = (director.server(key, address) for address in (SERVER[4], SECOND[4]))
    assert (first.snat_first, first.snat_count) == (second.snat_first, second.snat_count)
    assert first.snat_count == 2
    template = bytearray(bytes(syn()))
    frames = [director.run(syn_from(template, client, port))[1] for client, port in random_clients(4, 60, 3)]
    assert {str(ip_address(frame[ETHERNET + 12 : ETHERNET + 16])) for frame in frames} == set(pool)


def test_template_kept_alive_for_weeks_expires_one_timeout_after_its_connection(director: Director) -> None:
    director.serve(persistence_timeout_s=60)
    director.run(syn())
    for _ in range(4):  # ten days each at 1000 Hz
        director.advance_time(864_000_000 / director.settings.hz, idle=True, templates_only=True)
        director.instance.sweep()
    director.delete_all_but_templates()
    director.advance_time(60, idle=True)
    director.instance.sweep()
    assert director.templates() == []
