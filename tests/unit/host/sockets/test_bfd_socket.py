"""The sockets of BFD sessions: those that can be used are, whatever the others lack."""

from __future__ import annotations

import socket
from collections.abc import Iterator

import pytest

from relevo.errors import HostError
from relevo.host.sockets.bfd_socket import BfdPort
from relevo.node.vrrp.effects import BfdEnd

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

GOOD = BfdEnd("good", "127.0.0.1", "127.0.0.1", 255, multihop=False)
BAD = BfdEnd("bad", "127.0.0.1", "10.9.9.9", 255, multihop=False)


@pytest.fixture
def port(lone_host: None) -> Iterator[BfdPort]:
    opened = BfdPort()
    yield opened
    opened.close()


def source_port(port: BfdPort) -> int:
    """The port that the good session sends from."""
    return int(port._senders["good"][0].getsockname()[1])


def test_a_session_without_its_source_address_takes_no_other_down(port: BfdPort) -> None:
    port.use([GOOD])
    before = source_port(port)
    with pytest.raises(HostError, match=r"bfd_instance bad cannot send from 10\.9\.9\.9"):
        port.use([BAD, GOOD])
    assert source_port(port) == before, "a session keeps its port (RFC 5881 §4)"
    port.send("good", b"packet")
    port.send("bad", b"lost")
    assert [(each.source, each.payload) for each in port.receive()] == [("127.0.0.1", b"packet")]
    port.use([])
    assert not port._senders
    assert not port._receivers


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_each_session_sends_with_its_own_ttl_to_the_port_of_its_kind(port: BfdPort, address: str) -> None:
    port.use([BfdEnd("near", address, "", 255, multihop=False), BfdEnd("far", address, address, 64, multihop=True)])
    for session in ("near", "far"):
        port.send(session, session.encode())
    heard = {packet.payload: (packet.source, packet.ttl, packet.multihop) for packet in port.receive()}
    assert heard == {b"near": (address, 255, False), b"far": (address, 64, True)}


@pytest.mark.parametrize(("multihop", "number"), [(False, 3784), (True, 4784)])
def test_a_port_that_another_program_has_is_named_and_one_to_send_from_is_passed_over(
    port: BfdPort, multihop: bool, number: int
) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as other, socket.socket(type=socket.SOCK_DGRAM) as first:
        other.bind(("127.0.0.1", number))
        other.settimeout(5)
        first.bind(("127.0.0.1", 49_152))
        with pytest.raises(HostError, match="another program"):
            port.use([BfdEnd("good", "127.0.0.1", "127.0.0.1", 255, multihop)])
        port.send("good", b"packet")
        assert other.recvfrom(100) == (b"packet", ("127.0.0.1", 49_153))
