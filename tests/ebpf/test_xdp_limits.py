"""The limits within which XDP forwards a packet itself: its headers, its size and the cached route."""

from dataclasses import replace

import pytest

from relevo.model import Forwarding, Protocol
from relevo.planes.ebpf import syscall
from tests.ebpf.packet_fields import PacketFields
from tests.ebpf.packets import (
    CLIENT,
    CLIENT_PORT,
    ETHERNET,
    GATEWAY,
    GATEWAY_MAC,
    LOW_MTU,
    LOW_MTU_SERVER,
    OUTSIDE_MAC,
    PORT,
    REDIRECT,
    SECOND,
    SERVER,
    SERVER_PORT,
    TRANSPORTS,
    VIRTUAL,
    XDP_PASS,
    XDP_REDIRECT,
    XDP_TX,
    families,
    server,
)

pytestmark = families

SYN, RST, ACK = 0x02, 0x04, 0x10
IP_HEADER = {4: 20, 6: 40}


@pytest.fixture(autouse=True)
def exits(director):
    """Let XDP redirect to both interfaces."""
    indices = [index.to_bytes(4, "little") for index in (director.outside, director.inside)]
    for index in indices:
        director.instance.maps["exits"].update(index, index)
    yield
    for index in indices:
        director.instance.maps["exits"].delete(index)


def mac(text):
    return bytes.fromhex(text.replace(":", ""))


def frame_of(packet):
    return mac(OUTSIDE_MAC) + bytes(6) + (b"\x08\x00" if packet.family == 4 else b"\x86\xdd") + packet.packet()


def xdp(director, frame):
    return syscall.test_run(director.instance.programs["relevo_xdp"], frame)


def connect(director, family, protocol=Protocol.TCP, port=PORT):
    """Open a connection in TC, which caches the route to the server. Return a further request."""
    request = PacketFields(family, TRANSPORTS[protocol], CLIENT[family], VIRTUAL[family], CLIENT_PORT, port, flags=ACK)
    assert director.run(frame_of(replace(request, flags=SYN)))[0] == REDIRECT
    return request


def of_size(packet, size):
    return frame_of(replace(packet, payload=bytes(size - len(packet.packet()))))


@pytest.mark.parametrize("protocol", TRANSPORTS)
def test_invalid_packet_of_a_connection_is_not_forwarded(director, family, protocol):
    director.serve(family, protocol)
    request = connect(director, family, protocol)
    frame = frame_of(replace(request, ttl=2))
    assert xdp(director, frame).value == XDP_REDIRECT

    def with_byte(offset, value):
        return frame[: ETHERNET + offset] + bytes([value]) + frame[ETHERNET + offset + 1 :]

    length = 3 if family == 4 else 5
    invalid = {
        "last hop": frame_of(replace(request, ttl=1)),
        "version": with_byte(0, 0x55),
        "longer than its frame": with_byte(length, frame[ETHERNET + length] + 1),
        "shorter than its headers": with_byte(length, frame[ETHERNET + length] - 1),
        "EtherType": frame[:12] + b"\x88\xb5" + frame[ETHERNET:],
        "multicast": b"\x03" + frame[1:],
        "MAC address of another host": mac(GATEWAY_MAC) + frame[6:],
    }
    if protocol is Protocol.TCP:
        invalid["short data offset"] = with_byte(IP_HEADER[family] + 12, 0x40)
        invalid["long data offset"] = with_byte(IP_HEADER[family] + 12, 0x60)
    assert [name for name, each in invalid.items() if xdp(director, each).value == XDP_REDIRECT] == []


@pytest.mark.parametrize("forwarding", [Forwarding.NAT, Forwarding.TUN])
def test_packet_above_the_mtu_of_its_route_is_left_to_tc(director, family, forwarding):
    director.serve(family, Protocol.TCP, server(LOW_MTU_SERVER[family], forwarding=forwarding))
    request = connect(director, family)
    limit = LOW_MTU - (IP_HEADER[family] if forwarding is Forwarding.TUN else 0)
    assert [xdp(director, of_size(request, size)).value for size in (limit, limit + 1)] == [XDP_REDIRECT, XDP_PASS]


def test_packet_for_an_interface_without_xdp_is_left_unchanged(director, family):
    director.serve(family)
    request = connect(director, family)
    director.instance.maps["exits"].delete(director.inside.to_bytes(4, "little"))
    for frame in map(frame_of, (request, replace(request, flags=SYN, source_port=CLIENT_PORT + 1))):
        assert xdp(director, frame)[:2] == (XDP_PASS, frame)


def test_new_connection_returns_on_its_ingress_interface_without_a_redirect(director, family):
    director.serve(family, Protocol.TCP, server(GATEWAY[family]))
    request = connect(director, family)
    director.instance.maps["exits"].delete(director.outside.to_bytes(4, "little"))
    with director.with_xdp():
        for packet in (request, replace(request, flags=SYN, source_port=CLIENT_PORT + 1)):
            assert director.xdp(frame_of(packet), director.outside).verdict == XDP_TX


def test_servers_on_one_link_do_not_share_a_cached_route(director, family):
    director.serve(family)
    director.serve(family, Protocol.TCP, server(SECOND[family]), port=PORT + 1)
    first, second = connect(director, family), connect(director, family, port=PORT + 1)
    director.clear_neighbours()
    director.run(frame_of(first))
    assert [xdp(director, frame_of(each)).value for each in (first, second)] == [XDP_REDIRECT, XDP_PASS]


def test_reply_returns_on_its_ingress_interface_and_needs_a_redirect_otherwise(director, family):
    director.serve(family)
    request = connect(director, family)
    reply = PacketFields(family, request.protocol, SERVER[family], CLIENT[family], SERVER_PORT, CLIENT_PORT, flags=ACK)
    director.run(frame_of(reply))
    director.instance.maps["exits"].delete(director.outside.to_bytes(4, "little"))
    with director.with_xdp():
        for frame in map(frame_of, (reply, replace(reply, flags=RST))):  # a reset does not take the fast path
            assert (xdp(director, frame).value, director.xdp(frame, director.outside).verdict) == (XDP_PASS, XDP_TX)
