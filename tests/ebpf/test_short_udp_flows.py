"""An answered short UDP flow gives up its table slot, its local port and its share of a limit. UDP streams keep theirs."""

from __future__ import annotations

import pytest
from scapy.layers.inet import IP, UDP

from relevo.model import FloodProtectionSettings, Forwarding, Protocol
from relevo.planes.ebpf.layout import port_from_network
from tests.ebpf.packets import CLIENT, ETHERNET, PORT, REDIRECT, SERVER, VIRTUAL, Director, from_client, from_server, server

DNS = 53
NAT, FULLNAT, DR = Forwarding.NAT, Forwarding.FULLNAT, Forwarding.DR
REPLY_TIMEOUT_S, STREAM_IDLE_S = 10, 120


def serve(
    director: Director,
    method: Forwarding = NAT,
    port: int = PORT,
    flood_protection: FloodProtectionSettings = FloodProtectionSettings(),  # noqa: B008
) -> None:
    director.serve(4, Protocol.UDP, server(SERVER[4], forwarding=method), port=port, flood_protection=flood_protection)


def exchange(director: Director, source: int, port: int = PORT, *, times: int = 1, answers: int = 1) -> bool:
    """Send datagrams from a client port, then the server's replies. Return whether they were forwarded."""
    request = bytes(from_client(IP(src=CLIENT[4], dst=VIRTUAL[4]) / UDP(sport=source, dport=port)))
    verdict, frame = [director.run(request) for _ in range(times)][-1]
    if verdict != REDIRECT:
        return False
    seen = IP(frame[ETHERNET:])
    answer = bytes(from_server(IP(src=seen.dst, dst=seen.src) / UDP(sport=seen.dport, dport=seen.sport)))
    return all(director.run(answer, director.inside)[0] == REDIRECT for _ in range(answers))


def sources(director: Director) -> set[int]:
    return {port_from_network(entry.client_port) for entry in director.connections()}


@pytest.mark.parametrize(("method", "answers"), [(NAT, 1), (NAT, 0), (FULLNAT, 1), (DR, 0)], ids=str)
def test_full_table_evicts_short_flows_and_keeps_streams(director: Director, method: Forwarding, answers: int) -> None:
    director.settings.bucket_mask = 1  # sixteen slots
    serve(director, method)
    assert exchange(director, 1, times=3, answers=answers)
    assert exchange(director, 2, answers=0 if method is DR else 3)
    director.advance_time(STREAM_IDLE_S - 5, idle=True)
    assert all(exchange(director, source, answers=answers) for source in range(100, 140))
    assert sources(director) >= ({1} if method is DR else {1, 2})


@pytest.mark.parametrize(("port", "times", "yields"), [(PORT, 2, True), (PORT, 3, False), (DNS, 9, True)])
def test_answered_short_flow_releases_its_local_port(director: Director, port: int, times: int, yields: bool) -> None:
    serve(director, FULLNAT, port)
    director.settings.local_port_count = 1
    assert exchange(director, 1, port, times=times)
    assert exchange(director, 2, port) is yields
    assert sources(director) == {2 if yields else 1}


def test_only_dns_queries_expire_before_the_udp_timeout(director: Director) -> None:
    """A VoIP phone registers with two datagrams and is called minutes later. A VPN may use the DNS port."""
    for port in (PORT, DNS):
        serve(director, port=port)
    assert all((exchange(director, 1), exchange(director, 2, DNS), exchange(director, 3, DNS, times=3)))
    for seconds, remaining in ((REPLY_TIMEOUT_S, {1, 2, 3}), (0.02, {1, 3})):
        director.advance_time(seconds, idle=True)
        director.instance.sweep()
        assert sources(director) == remaining


@pytest.mark.parametrize(("method", "answers"), [(NAT, 1), (NAT, 2), (DR, 0)], ids=str)
def test_sequential_short_flows_stay_below_the_connection_limit(director: Director, method: Forwarding, answers: int) -> None:
    serve(director, method, flood_protection=FloodProtectionSettings(src_conn_cur=2))
    for first in (100, 200):
        director.instance.sweep()
        assert all(exchange(director, source, answers=answers) for source in range(first, first + 5))


@pytest.mark.parametrize(("times", "answers", "later"), [(1, 0, True), (3, 1, False)], ids=["unanswered", "streams"])
def test_connection_limit_counts_streams_and_unanswered_flows(director: Director, times: int, answers: int, later: bool) -> None:
    serve(director, flood_protection=FloodProtectionSettings(src_conn_cur=2))
    assert all(exchange(director, source, times=times, answers=answers) for source in (1, 2))
    director.instance.sweep()
    assert not exchange(director, 3)
    director.advance_time(REPLY_TIMEOUT_S + 1, idle=True)
    director.instance.sweep()
    assert exchange(director, 3) is later


def test_full_translation_map_evicts_short_flows(director: Director) -> None:
    serve(director, FULLNAT)
    capacity = director.instance.maps["translations"].max_entries
    request = bytearray(bytes(from_client(IP(src=CLIENT[4], dst=VIRTUAL[4]) / UDP(dport=PORT, chksum=0))))
    for source in range(1000, 1000 + capacity):
        request[ETHERNET + 20 : ETHERNET + 22] = source.to_bytes(2, "big")
        director.run(bytes(request))
    director.advance_time(2, idle=True)
    assert all(exchange(director, source) for source in range(100, 120))
