"""Port reuse: clients choose source ports per destination, and closed connections release their ports and slots."""

from __future__ import annotations

import pytest
from scapy.layers.inet import IP, TCP
from scapy.layers.inet6 import IPv6
from scapy.packet import Packet

from relevo.model import Forwarding, Protocol, ServiceKey
from relevo.model.service_table import DeleteServer, EditServer
from relevo.planes.ebpf.drop_counters import Reason
from relevo.planes.ebpf.layout import ConnectionFlag, PortList, SettingFlag, TcpState
from tests.ebpf.packets import (
    CLIENT,
    CLIENT_PORT,
    ETHERNET,
    PORT,
    REDIRECT,
    SECOND,
    SERVER,
    SERVER_PORT,
    SHOT,
    VIRTUAL,
    Director,
    datagram,
    families,
    from_client,
    from_server,
    ip,
    server,
    server_segment,
    syn,
)
from tests.ebpf.rig import fill_map

FULLNAT = Forwarding.FULLNAT
OTHER_PORT = 443


def forward(director: Director, packet: Packet, interface: int = 0) -> tuple[str, int, str, int]:
    """Run a packet and return the source and destination, with ports, of the forwarded packet."""
    verdict, frame = director.run(packet, interface)
    assert verdict == REDIRECT
    output = (IP if frame[ETHERNET] >> 4 == 4 else IPv6)(frame[ETHERNET:])
    return output.src, output.sport, output.dst, output.dport


def to_port(family: int, port: int, flags: str = "S") -> Packet:
    return from_client(ip(CLIENT[family], VIRTUAL[family]) / TCP(sport=CLIENT_PORT, dport=port, flags=flags))


@families
def test_one_source_port_for_two_services_that_share_a_server(director: Director, family: int) -> None:
    """The server would see one connection, so the second gets another source port. The client side of both is unchanged."""
    for port in (PORT, OTHER_PORT):
        director.serve(family, port=port)
    client, seen, target, _ = forward(director, to_port(family, PORT))
    director.advance_time(59, idle=True)  # the last second of the first connection
    again, other, same_target, _ = forward(director, to_port(family, OTHER_PORT))
    assert (client, seen, target) == (CLIENT[family], CLIENT_PORT, SERVER[family])
    assert (again, same_target) == (client, target)
    assert other != seen
    assert forward(director, server_segment(family, "SA", seen), director.inside) == (
        VIRTUAL[family],
        PORT,
        CLIENT[family],
        CLIENT_PORT,
    )
    assert forward(director, server_segment(family, "SA", other), director.inside) == (
        VIRTUAL[family],
        OTHER_PORT,
        CLIENT[family],
        CLIENT_PORT,
    )
    assert forward(director, to_port(family, OTHER_PORT, "A"))[1] == other


def test_client_port_that_is_in_use_as_a_replacement_is_replaced(director: Director) -> None:
    for port in (PORT, OTHER_PORT):
        director.serve(port=port)
    forward(director, to_port(4, PORT))
    _, replaced, _, _ = forward(director, to_port(4, OTHER_PORT))
    assert forward(director, syn(port=replaced))[1] not in (replaced, CLIENT_PORT)


def fullnat(director: Director) -> None:
    """Add a FULLNAT service with one local port."""
    director.serve(4, Protocol.TCP, server(SERVER[4], forwarding=FULLNAT))
    director.settings.local_port_count = 1


@pytest.mark.parametrize("client", [CLIENT[4], "10.7.0.77"], ids=["same-client", "another-client"])
def test_the_port_of_a_closed_connection_is_free_after_a_second(director: Director, client: str) -> None:
    fullnat(director)
    _, port, _, _ = forward(director, syn())
    for flags in "AR":
        forward(director, syn(flags=flags))
    assert director.connection().state == TcpState.CLOSE
    new = syn(client=client, port=CLIENT_PORT + 1)
    assert director.tc(new).reasons == {Reason.DROP_NO_LOCAL_PORT: 1}
    director.advance_time(1.5, idle=True)
    assert forward(director, new)[1] == port
    assert director.connection().client_port != CLIENT_PORT


def close(director: Director, port: int) -> int:
    """Open a connection from a client port, end it with a reset, and return its local port."""
    (local,) = {forward(director, syn(port=port, flags=flags))[1] for flags in "SAR"}
    return local


def test_unused_ports_are_preferred_then_least_recently_used(director: Director) -> None:
    fullnat(director)
    ports = []
    for count in (1, 2):  # with two ports, the chance that 24 tries miss one is 1 in 16 million
        director.settings.local_port_count = count
        ports.append(close(director, 1000 + count))
        director.advance_time(2, idle=True)
    assert ports[0] != ports[1]
    for number in range(8):
        assert close(director, 2000 + number) == ports[number % 2]
        director.advance_time(2, idle=True)


def reset_by_client(director: Director) -> tuple[ServiceKey, tuple[str, int, str, int]]:
    """The server had the port in TIME_WAIT and acknowledged the previous connection, which the client's reset then ended."""
    director.serve(4, Protocol.UDP, server(SERVER[4], forwarding=FULLNAT))  # its local address comes first in the map
    pool = tuple(f"10.2.0.{last}" for last in range(200, 207))
    servers = (server(address, forwarding=FULLNAT, local_addresses=pool) for address in (SERVER[4], SECOND[4]))
    key = director.serve(4, Protocol.TCP, *servers, scheduler="rr")
    local, port, target, _ = first = forward(director, syn())
    forward(director, from_server(ip(target, local) / TCP(sport=SERVER_PORT, dport=port, flags="A")), director.inside)
    forward(director, syn(flags="R"))
    return key, first


def test_a_syn_that_is_repeated_after_a_reset_gets_the_same_server_and_port(director: Director) -> None:
    _, first = reset_by_client(director)
    assert forward(director, syn()) == first
    for flags in "AR":
        forward(director, syn(flags=flags))
    assert forward(director, syn())[2] != first[2], "the scheduler must run again after an established connection"


@pytest.mark.parametrize(
    "change", ["drained", "overloaded", "removed", "slot-reused", "other-service", "other-port", "nat", "fin"]
)
def test_a_syn_after_a_reset_is_scheduled_unless_it_can_repeat_the_connection(director: Director, change: str) -> None:
    key, (_, _, target, _) = reset_by_client(director)
    ((slot, entry),), value = director.entries(), director.server(key, target)
    if change == "drained":
        director.apply(EditServer(key, server(target, forwarding=FULLNAT, weight=0)))
    elif change == "removed":
        director.apply(DeleteServer(key, server(target).endpoint))
    elif change == "other-port":
        director.instance.delete(slot, entry.client_port)
    elif change == "overloaded":
        value.upper = value.inactive = 2  # one connection remains
        value.lower = value.overloaded = 1
    elif change == "slot-reused":
        value.generation, value.inactive = value.generation + 2, 0
    elif change == "other-service":
        value.service += 1
    elif change == "fin":
        director.change(slot, state=TcpState.TIME_WAIT)
    else:
        director.change(slot, flags=0)
        director.instance.maps["translations"].delete(*director._keys("translations"))
    director.settings.local_port_first, director.settings.local_port_count = 1000, 1
    _, port, scheduled, _ = forward(director, syn(port=CLIENT_PORT + (change == "other-port")))
    assert scheduled == SERVER[4] != target
    assert (port == 1000) == (change in ("other-port", "nat", "fin")), "only a repeated SYN keeps its port"
    value.inactive -= change == "overloaded"


@pytest.mark.parametrize(("expires_s", "verdict"), [(1, SHOT), (0, REDIRECT)], ids=["open", "expired"])
def test_port_is_not_used_while_the_server_is_a_client_of_it(director: Director, expires_s: int, verdict: int) -> None:
    """The local address is also a VIP, so the server's replies would match its own connection to that VIP."""
    director.serve(4, Protocol.TCP, server(SERVER[4], forwarding=FULLNAT, local_addresses=(VIRTUAL[4],)))
    other = director.serve(4, Protocol.TCP, server(SECOND[4]), port=30_000)
    director.settings.local_port_first, director.settings.local_port_count = 30_000, 1
    director.insert(other, client=SERVER[4], client_port=SERVER_PORT, expires_s=expires_s)
    assert director.run(syn())[0] == verdict


@pytest.mark.parametrize("protocol", [Protocol.TCP, Protocol.UDP])
def test_served_port_is_used_only_after_the_unserved_ports_of_the_protocol(director: Director, protocol: Protocol) -> None:
    director.serve(4, protocol, server(SERVER[4], forwarding=FULLNAT))
    director.settings.local_port_first, director.settings.local_port_count = 30_000, 1
    is_udp = protocol is Protocol.UDP
    director.instance.maps["unserved_ports"].update(bytes([is_udp]), bytes(PortList(2, (31_000, 31_001, 31_002))))
    *unserved, served = (forward(director, (datagram if is_udp else syn)(port=port))[1] for port in (1, 2, 3))
    assert (sorted(unserved), served) == ([31_000, 31_001], 30_000)


@pytest.mark.parametrize("missing", ["ports", "addresses"])
def test_fullnat_connection_without_local_ports_or_addresses_is_dropped(director: Director, missing: str) -> None:
    key = director.serve(4, Protocol.TCP, server(SERVER[4], forwarding=FULLNAT))
    setattr(*{"ports": (director.settings, "local_port_count"), "addresses": (director.server(key), "snat_count")}[missing], 0)
    assert director.tc(syn()).reasons == {Reason.DROP_NO_LOCAL_PORT: 1}


@pytest.mark.parametrize(
    ("forwarding", "flags", "freed"), [(FULLNAT, "SAR", True), (FULLNAT, "S", False), (Forwarding.NAT, "SAR", False)], ids=str
)
def test_full_translation_map_evicts_only_a_closed_fullnat_connection(
    director: Director, forwarding: Forwarding, flags: str, freed: bool
) -> None:
    director.settings.bucket_mask = 1  # sixteen slots, so that every random bucket has a candidate
    director.serve(4, Protocol.TCP, server(SERVER[4], forwarding=forwarding))
    director.serve(4, Protocol.TCP, server(SECOND[4], forwarding=FULLNAT), port=OTHER_PORT)
    for port in range(1000, 1015):
        for flag in flags:
            director.run(syn(port=port, flags=flag))
    translations = director.instance.maps["translations"]
    count = translations.max_entries - len(director._keys("translations"))
    others = fill_map(translations, count)
    assert director.tc(to_port(4, OTHER_PORT)).reasons == ({} if freed else {Reason.DROP_NO_LOCAL_PORT: 1})
    assert len(director.entries()) == 15
    translations.delete_many(others, count)


def test_fullnat_connection_has_its_translation_or_is_counted_as_dropped(director: Director) -> None:
    """In User-Mode Linux, this burst exhausts the map's allocator, as a lack of memory does on other kernels."""
    director.serve(4, Protocol.TCP, server(SERVER[4], forwarding=FULLNAT))
    for frame in [bytes(syn(port=port)) for port in range(1000, 1300)]:
        director.run(frame)
    translations = director.instance.maps["translations"]
    slots = sorted(int.from_bytes(translations.lookup(key), "little") for key in director._keys("translations"))
    assert slots == [slot for slot, _ in director.entries()]
    assert len(slots) + director.plane.drop_counters().get("drop_no_memory", 0) == 300


def test_dr_connections_that_share_a_source_port_and_a_server_keep_the_port(director: Director) -> None:
    for port in (PORT, OTHER_PORT):
        director.serve(4, Protocol.TCP, server(SERVER[4], forwarding=Forwarding.DR), port=port)
        director.run(to_port(4, port))
    assert [entry.flags & ConnectionFlag.FULLNAT for entry in director.connections()] == [0, 0]


def test_replaced_port_sets_the_fullnat_and_own_address_flags(director: Director) -> None:
    for port in (PORT, OTHER_PORT):
        director.serve(port=port)
        forward(director, to_port(4, port))
    both = ConnectionFlag.FULLNAT | ConnectionFlag.OWN_ADDRESS
    assert sorted(entry.flags & both for entry in director.connections()) == [0, both]


def half_close(director: Director, forwarding: Forwarding) -> ServiceKey:
    """Add a service with two servers, open a connection, and close the client's side."""
    servers = (server(address, PORT, forwarding=forwarding) for address in (SERVER[4], SECOND[4]))
    key = director.serve(4, Protocol.TCP, *servers, scheduler="rr")
    for flags in ("S", "A", "FA"):
        assert director.run(syn(flags=flags))[0] == REDIRECT
    assert director.connection().state in (TcpState.FIN_WAIT, TcpState.CLOSE_WAIT)
    return key


methods = pytest.mark.parametrize("forwarding", [Forwarding.DR, Forwarding.TUN, Forwarding.NAT], ids=lambda method: method.name)


@methods
@pytest.mark.parametrize("secure_tcp", [0, SettingFlag.SECURE_TCP], ids=["default", "secure_tcp"])
def test_connection_that_reuses_a_half_closed_entry_is_counted_once(
    director: Director, forwarding: Forwarding, secure_tcp: int
) -> None:
    key = half_close(director, forwarding)
    director.settings.flags |= secure_tcp
    assert director.traffic(key).connections == 1
    for flags in ("S", "S", "A", "FA"):  # the second SYN is a retransmission
        assert director.run(syn(flags=flags))[0] == REDIRECT
        assert director.traffic(key).connections == 2


@methods
def test_forged_syn_does_not_move_or_end_a_half_closed_connection(director: Director, forwarding: Forwarding) -> None:
    def acknowledge() -> tuple[int, bytes, bytes]:
        """Return the forwarded ACK without the bytes from the IP ID to the checksum, which vary in a tunnel header."""
        verdict, frame = director.run(syn(flags="A"))
        return verdict, frame[: ETHERNET + 4], frame[ETHERNET + 12 :]

    half_close(director, forwarding)
    acknowledgement = acknowledge()
    assert acknowledgement[1].startswith(bytes.fromhex("02000000020c")), "with DR, only the MAC address identifies the server"
    director.run(syn())
    assert acknowledge() == acknowledgement
