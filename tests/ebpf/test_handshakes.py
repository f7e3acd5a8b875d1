"""Passive health detection in the eBPF programs: handshake counters, half-open connections, and notifications."""

from __future__ import annotations

import asyncio
import contextlib

import pytest
from scapy.layers.inet import ICMP, IP, TCP
from scapy.packet import Packet

from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.plane_state import Handshakes
from relevo.model.service_table import AddServer, DeleteServer, ServerState
from relevo.planes.ebpf.layout import ConnectionFlag, HandshakesValue, TcpState
from relevo.planes.ebpf.ring_buffer import NotificationRing
from relevo.planes.ebpf.shared_arrays import MmapArray
from tests.ebpf.packets import (
    CLIENT,
    CLIENT_PORT,
    ETHERNET,
    FAMILIES,
    PORT,
    SERVER,
    SERVER_PORT,
    UNREACHABLE,
    VIRTUAL,
    Director,
    from_client,
    from_server,
    ip,
    server,
    syn,
)

NAT, DR, TUN, FULLNAT = Forwarding.NAT, Forwarding.DR, Forwarding.TUN, Forwarding.FULLNAT
FORGED = "10.7.9.9"


@pytest.fixture(autouse=True)
def _no_history(director: Director) -> None:
    """Forget the clients and the notifications of earlier tests."""
    known = director.instance.maps["known_clients"]
    for first, memory in known.chunks(known.max_entries):
        for index in (index for index, value in enumerate(memory.cast("B").cast("I")) if value):
            known.update((first + index).to_bytes(4, "little"), bytes(4))
    notifications(director)


def notifications(director: Director) -> list[int]:
    with contextlib.closing(NotificationRing(director.instance.maps["failure_ring"])) as ring:
        return [int.from_bytes(record, "little") for record in ring.read(ring.capacity)]


def serve(director: Director, forwarding: Forwarding, family: int = 4) -> ServiceKey:
    return director.serve(family, Protocol.TCP, server(SERVER[family], forwarding=forwarding))


def state(director: Director) -> ServerState:
    return asyncio.run(director.plane.observe())[0].servers[0]


def exchange(director: Director, request: Packet, flags: str) -> None:
    """Send a client's packet, and the server's reply with ``flags`` to whatever the server received."""
    _, frame = director.run(request)
    seen = type(request.payload)(frame[ETHERNET:])
    director.run(from_server(ip(seen.dst, seen.src) / TCP(sport=seen.dport, dport=seen.sport, flags=flags)), director.inside)


def complete(director: Director, family: int = 4, port: int = 1234) -> None:
    exchange(director, syn(family, port), "SA")
    director.run(syn(family, port, flags="A"))


def wait(director: Director, key: ServiceKey, seconds: float) -> None:
    """Move the times of all connections and of the server into the past."""
    director.advance_time(seconds, idle=True)
    value = MmapArray(director.instance.maps["handshakes"], HandshakesValue)[director.number(key)]
    for name in ("waiting_since", "notified_at"):
        if at := getattr(value, name):
            setattr(value, name, (at - int(seconds * director.settings.hz)) & 0xFFFFFFFF)


@pytest.mark.parametrize("family", FAMILIES)
@pytest.mark.parametrize("forwarding", [NAT, DR, TUN, FULLNAT])
def test_completed_and_timed_out_handshakes_are_counted_once(director: Director, forwarding: Forwarding, family: int) -> None:
    key = serve(director, forwarding, family)
    complete(director, family)
    director.run(syn(family))
    before = state(director)
    assert (before.handshakes, before.half_open, before.active) == (Handshakes(succeeded=1), 1, 2)
    wait(director, key, 3.1)
    assert state(director).handshakes == state(director).handshakes == Handshakes(succeeded=1, failed=1, confirmed=1)
    wait(director, key, 60)
    after = state(director)
    assert (after.handshakes, after.half_open) == (Handshakes(succeeded=1, failed=1, confirmed=1), 0)


@pytest.mark.parametrize("forwarding", [NAT, FULLNAT])
def test_reset_is_counted_as_refused_and_notifies_once_per_second(director: Director, forwarding: Forwarding) -> None:
    key = serve(director, forwarding)
    complete(director)
    for port in range(2000, 2005):
        exchange(director, syn(4, port), "RA")
    assert state(director).handshakes == Handshakes(succeeded=1, refused=5, confirmed=5)
    assert notifications(director) == [director.number(key)]
    wait(director, key, 1.0)
    exchange(director, syn(4, 2005), "RA")
    assert asyncio.run(director.plane.failing_servers()) == [(key, Endpoint(SERVER[4], SERVER_PORT))]


def test_icmp_error_for_a_syn_is_counted_as_refused(director: Director) -> None:
    serve(director, NAT)
    _, frame = director.run(syn())
    director.run(from_server(ip(SERVER[4], CLIENT[4]) / ICMP(type=3, code=3) / IP(frame[ETHERNET:])), director.inside)
    assert state(director).handshakes == Handshakes(refused=1)


def test_reset_of_an_established_connection_is_not_counted(director: Director) -> None:
    serve(director, NAT)
    complete(director)
    exchange(director, syn(4, 1234, flags="A"), "R")
    assert (state(director).handshakes, notifications(director)) == (Handshakes(succeeded=1), [])


@pytest.mark.parametrize("port", [CLIENT_PORT, CLIENT_PORT + 1], ids=["retransmission", "another connection"])
def test_syn_after_a_second_without_a_response_notifies(director: Director, port: int) -> None:
    key = serve(director, DR)
    director.run(syn())
    director.run(syn(4, 999))
    assert notifications(director) == []
    wait(director, key, 1.0)
    director.run(syn(4, port))
    assert notifications(director) == [director.number(key)]


def test_forged_syns_beside_a_working_client_notify_nothing(director: Director) -> None:
    key = serve(director, DR)
    for port in range(2000, 2004):
        director.run(syn(4, port, client=FORGED))
        wait(director, key, 0.5)
        complete(director, port=port)
    assert notifications(director) == []


@pytest.mark.parametrize("client", [FORGED, UNREACHABLE[4]])
def test_syn_ack_is_a_success_even_if_the_client_is_forged_or_unreachable(director: Director, client: str) -> None:
    key = serve(director, NAT)
    exchange(director, syn(client=client), "SA")
    wait(director, key, 4)
    assert (state(director).handshakes, state(director).half_open) == (Handshakes(succeeded=1), 1)


def test_syn_scan_with_dr_is_not_a_failure(director: Director) -> None:
    key = serve(director, DR)
    director.run(syn())
    director.run(syn(flags="R"))
    wait(director, key, 4)
    assert state(director).handshakes == Handshakes(succeeded=1)


@pytest.mark.parametrize(("delay_s", "confirmed"), [(0.0, 0), (1.0, 1), (2.0, 0)])
def test_unknown_client_is_confirmed_only_by_a_retransmission(director: Director, delay_s: float, confirmed: int) -> None:
    key = serve(director, DR)
    complete(director)
    director.run(syn(client=FORGED))
    wait(director, key, delay_s)
    director.run(syn(client=FORGED))
    wait(director, key, 4)
    assert state(director).handshakes == Handshakes(succeeded=1, failed=1, confirmed=confirmed)


def test_handshake_fails_at_the_second_retransmission_but_not_at_the_first(director: Director) -> None:
    key = serve(director, DR)
    director.run(syn())
    for failed in (0, 1, 1):
        wait(director, key, 1.0)
        director.run(syn())
        assert state(director).handshakes == Handshakes(failed=failed)


def test_scan_of_closed_ports_is_not_confirmed(director: Director) -> None:
    director.serve(4, Protocol.TCP, server(SERVER[4], 0), port=0, persistence_timeout_s=60)
    complete(director)
    for port in range(PORT + 1, PORT + 6):
        exchange(director, from_client(ip(CLIENT[4], VIRTUAL[4]) / TCP(sport=CLIENT_PORT, dport=port, flags="S")), "RA")
    assert state(director).handshakes == Handshakes(succeeded=1, refused=5)


def test_reused_port_starts_another_handshake(director: Director) -> None:
    key = serve(director, DR)
    director.run_segments("S", "A", "FA", "S")
    wait(director, key, 4)
    assert state(director).handshakes == Handshakes(succeeded=1, failed=1, confirmed=1)


@pytest.mark.parametrize("seen_here", [False, True])
def test_synced_half_open_connection_is_not_a_failure(director: Director, seen_here: bool) -> None:
    key = serve(director, NAT)
    if seen_here:
        director.run(syn())
        wait(director, key, 1.0)
    director.insert(key, TcpState.SYN_RECV, flags=ConnectionFlag.FOREIGN)
    wait(director, key, 4)
    assert (state(director).handshakes, state(director).half_open) == (Handshakes(), 1)


def test_counters_restart_when_a_server_is_added_again(director: Director) -> None:
    key = serve(director, NAT)
    exchange(director, syn(), "RA")
    director.apply(DeleteServer(key, server(SERVER[4]).endpoint), AddServer(key, server(SERVER[4])))
    assert state(director).handshakes == Handshakes()


def test_udp_server_has_no_handshakes(director: Director) -> None:
    director.serve(4, Protocol.UDP)
    assert state(director).handshakes is None


def test_connection_without_a_fullnat_port_is_counted_for_its_service(director: Director) -> None:
    serve(director, FULLNAT)
    director.settings.local_port_count = 1
    director.run(syn(4, 2000))
    director.run(syn(4, 2001))
    assert asyncio.run(director.plane.observe())[0].refused == {"no_port": 1}
