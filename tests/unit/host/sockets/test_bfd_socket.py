"""BFD sockets: a session that cannot be opened does not affect the others."""

from __future__ import annotations

import socket
from collections.abc import Iterator

import pytest

from relevo.errors import HostError
from relevo.host.sockets.bfd_socket import BfdSockets
from relevo.node.vrrp.effects import BfdEndpoint

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

GOOD = BfdEndpoint("good", "127.0.0.1", "127.0.0.1", 255, multihop=False)
BAD = BfdEndpoint("bad", "127.0.0.1", "10.9.9.9", 255, multihop=False)


@pytest.fixture
def sockets(lone_host: None) -> Iterator[BfdSockets]:
    opened = BfdSockets()
    yield opened
    opened.close()


def source_port(sockets: BfdSockets) -> int:
    """Return the source port of the good session."""
    return int(sockets._senders["good"][0].getsockname()[1])


def test_missing_source_address_does_not_affect_other_sessions(sockets: BfdSockets) -> None:
    sockets.configure([GOOD])
    before = source_port(sockets)
    with pytest.raises(HostError, match=r"bfd_instance bad cannot send from 10\.9\.9\.9"):
        sockets.configure([BAD, GOOD])
    assert source_port(sockets) == before, "a session keeps its port (RFC 5881 §4)"
    sockets.send("good", b"packet")
    sockets.send("bad", b"lost")
    assert [(each.source, each.payload) for each in sockets.receive()] == [("127.0.0.1", b"packet")]
    sockets.configure([])
    assert not sockets._senders
    assert not sockets._receivers


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_each_session_uses_its_own_ttl_and_destination_port(sockets: BfdSockets, address: str) -> None:
    sockets.configure(
        [BfdEndpoint("near", address, "", 255, multihop=False), BfdEndpoint("far", address, address, 64, multihop=True)]
    )
    for session in ("near", "far"):
        sockets.send(session, session.encode())
    received = {packet.payload: (packet.source, packet.ttl, packet.multihop) for packet in sockets.receive()}
    assert received == {b"near": (address, 255, False), b"far": (address, 64, True)}


@pytest.mark.parametrize(("multihop", "number"), [(False, 3784), (True, 4784)])
def test_busy_receive_port_is_reported_and_busy_source_port_is_skipped(sockets: BfdSockets, multihop: bool, number: int) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as other, socket.socket(type=socket.SOCK_DGRAM) as first:
        other.bind(("127.0.0.1", number))
        other.settimeout(5)
        first.bind(("127.0.0.1", 49_152))
        with pytest.raises(HostError, match="another BFD daemon"):
            sockets.configure([BfdEndpoint("good", "127.0.0.1", "127.0.0.1", 255, multihop)])
        sockets.send("good", b"packet")
        assert other.recvfrom(100) == (b"packet", ("127.0.0.1", 49_153))
