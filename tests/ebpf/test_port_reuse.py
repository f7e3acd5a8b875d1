"""Port reuse: clients choose source ports per destination, and closed connections release their ports and slots."""

from __future__ import annotations

import pytest
from scapy.layers.inet import IP, TCP
from scapy.layers.inet6 import IPv6
from scapy.packet import Packet

from relevo.model import Forwarding, Protocol, ServiceKey
from relevo.planes.ebpf.drop_counters import Reason
from relevo.planes.ebpf.layout import ConnectionFlag, SettingFlag, TcpState, port_from_network
from tests.ebpf.packets import (
    CLIENT,
    CLIENT_PORT,
    ETHERNET,
    FAMILIES,
    PORT,
    REDIRECT,
    SECOND,
    SERVER,
    SERVER_PORT,
    SHOT,
    VIRTUAL,
    Director,
    from_client,
    from_server,
    ip,
    server,
    syn,
)

families = pytest.mark.parametrize("family", FAMILIES, ids=lambda family: f"IPv{family}")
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


def reply(family: int, port: int) -> Packet:
    """Build the server's reply to a port of the client."""
    return from_server(ip(SERVER[family], CLIENT[family]) / TCP(sport=SERVER_PORT, dport=port, flags="SA"))


@families
def test_one_source_port_for_two_services_that_share_a_server(director: Director, family: int) -> None:
    """The server would see one connection, so the second gets another source port. The client side of both is unchanged."""
    for port in (PORT, OTHER_PORT):
        director.serve(family, port=port)
    client, seen, target, _ = forward(director, to_port(family, PORT))
    again, other, same_target, _ = forward(director, to_port(family, OTHER_PORT))
    assert (client, seen, target) == (CLIENT[family], CLIENT_PORT, SERVER[family])
    assert (again, same_target) == (client, target)
    assert other != seen
    assert forward(director, reply(family, seen), director.inside) == (VIRTUAL[family], PORT, CLIENT[family], CLIENT_PORT)
    assert forward(director, reply(family, other), director.inside) == (VIRTUAL[family], OTHER_PORT, CLIENT[family], CLIENT_PORT)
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


def test_port_of_an_open_connection_is_not_reused(director: Director) -> None:
    fullnat(director)
    forward(director, syn())
    director.advance_time(30, idle=True)
    assert director.run(syn(port=CLIENT_PORT + 1))[0] == SHOT
    assert port_from_network(director.connection().client_port) == CLIENT_PORT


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


def test_a_syn_that_is_repeated_after_a_reset_gets_the_same_server_and_port(director: Director) -> None:
    """The server had the port in TIME_WAIT and acknowledged the previous connection, which the client's reset then ended."""
    director.serve(4, Protocol.TCP, *(server(address, forwarding=FULLNAT) for address in (SERVER[4], SECOND[4])), scheduler="rr")
    local, port, target, _ = first = forward(director, syn())
    forward(director, from_server(ip(target, local) / TCP(sport=SERVER_PORT, dport=port, flags="A")), director.inside)
    forward(director, syn(flags="R"))
    assert forward(director, syn()) == first
    for flags in "AR":
        forward(director, syn(flags=flags))
    assert forward(director, syn())[2] != target, "the scheduler must run again after an established connection"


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
    director.run(syn())
    assert acknowledge() == acknowledgement
