"""A server with weight 0 receives no new traffic, not even from persistent clients or from long-lived UDP flows."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from scapy.layers.inet import UDP

from relevo.model import Forwarding, Protocol, ServiceKey
from relevo.model.service_table import EditServer
from relevo.planes.ebpf.layout import SettingFlag
from tests.ebpf.packets import (
    CLIENT,
    CLIENT_PORT,
    ETHERNET,
    REDIRECT,
    SECOND,
    SERVER,
    SERVER_PORT,
    Director,
    datagram,
    from_server,
    ip,
    server,
    syn,
)

REPLY_TIMEOUT_S = 10


@pytest.fixture
def service(director: Director) -> Iterator[ServiceKey]:
    """A service with two servers. The one added last receives the first flow."""
    director.settings.flags |= SettingFlag.EXPIRE_QUIESCENT
    yield director.serve(4, Protocol.UDP, server(SERVER[4]), server(SECOND[4]), scheduler="rr")


def receiver(director: Director) -> str:
    """Send a datagram from the client and return the address of the server that receives it."""
    verdict, frame = director.run(datagram())
    assert verdict == REDIRECT
    return ".".join(map(str, frame[ETHERNET + 16 : ETHERNET + 20]))


def reply(director: Director, address: str) -> None:
    packet = from_server(ip(address, CLIENT[4]) / UDP(sport=SERVER_PORT, dport=CLIENT_PORT) / b"answer")
    assert director.run(packet, director.inside)[0] == REDIRECT


def drain(director: Director, key: ServiceKey, address: str) -> None:
    director.apply(EditServer(key, server(address, weight=0)))


def test_unanswered_udp_flow_moves_immediately(director: Director, service: ServiceKey) -> None:
    previous = receiver(director)
    assert receiver(director) == previous
    drain(director, service, previous)
    assert receiver(director) != previous


def test_udp_flow_stays_while_its_server_replies(director: Director, service: ServiceKey) -> None:
    previous = receiver(director)
    reply(director, previous)
    drain(director, service, previous)
    for _ in range(3):
        director.advance_time(REPLY_TIMEOUT_S - 1, idle=True)
        assert receiver(director) == previous
        reply(director, previous)
    director.advance_time(REPLY_TIMEOUT_S - 1, idle=True)
    assert receiver(director) == previous
    director.advance_time(2, idle=True)
    assert receiver(director) != previous


def test_udp_flow_stays_without_expire_quiescent_as_in_ipvs(director: Director, service: ServiceKey) -> None:
    director.settings.flags &= ~SettingFlag.EXPIRE_QUIESCENT
    previous = receiver(director)
    drain(director, service, previous)
    director.advance_time(REPLY_TIMEOUT_S * 2, idle=True)
    assert receiver(director) == previous


def test_dr_udp_flow_moves_because_replies_are_not_visible(director: Director) -> None:
    director.settings.flags |= SettingFlag.EXPIRE_QUIESCENT
    servers = [server(address, forwarding=Forwarding.DR) for address in (SERVER[4], SECOND[4])]
    key = director.serve(4, Protocol.UDP, *servers, scheduler="rr")
    receiver(director)
    (previous,) = (number for number in (SERVER[4], SECOND[4]) if director.server(key, number).inactive)
    director.apply(EditServer(key, server(previous, weight=0, forwarding=Forwarding.DR)))
    receiver(director)
    assert director.server(key, previous).inactive == 0


@pytest.mark.parametrize(("flags", "moves"), [(("S", "A", "FA"), True), (("S", "A"), False), (("S",), False)], ids=str)
def test_dr_reused_port_moves_off_a_drained_server(director: Director, flags: tuple[str, ...], moves: bool) -> None:
    servers = [server(address, forwarding=Forwarding.DR) for address in (SERVER[4], SECOND[4])]
    key = director.serve(4, Protocol.TCP, *servers, scheduler="rr")
    for flag in flags:
        director.run(syn(flags=flag))
    assert director.connection().server == director.number(key, SECOND[4])
    director.apply(EditServer(key, server(SECOND[4], weight=0, forwarding=Forwarding.DR)))
    director.run(syn())
    assert director.connection().server == director.number(key, SERVER[4] if moves else SECOND[4])
