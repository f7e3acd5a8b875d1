"""The PROXY protocol header: its encoding, and its delivery to the server."""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable
from ipaddress import ip_address

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from relevo.model import Endpoint, Protocol
from relevo.wire.proxy_protocol import header
from tests.support.waiting import wait_until
from tests.unit.planes.proxy.harness import Backend, DatagramBackend, ProxyProcess, closed_port_server, dial, read_all

Make = Callable[..., Backend]
V4 = Endpoint("192.0.2.1", 40_000), Endpoint("198.51.100.7", 443)
V6 = Endpoint("2001:db8::1", 40_000), Endpoint("2001:db8::2", 443)
SIGNATURE = "0d0a0d0a000d0a515549540a"


def test_version_1_writes_both_endpoints() -> None:
    assert header(1, *V4) == b"PROXY TCP4 192.0.2.1 198.51.100.7 40000 443\r\n"
    assert header(1, *V6) == b"PROXY TCP6 2001:db8::1 2001:db8::2 40000 443\r\n"


def test_version_2_packs_both_endpoints() -> None:
    assert header(2, *V4).hex() == SIGNATURE + "21" + "11" + "000c" + "c0000201" + "c6336407" + "9c40" + "01bb"
    addresses = "20010db8000000000000000000000001" + "20010db8000000000000000000000002"
    assert header(2, *V6).hex() == SIGNATURE + "21" + "21" + "0024" + addresses + "9c40" + "01bb"


def test_version_2_marks_datagrams() -> None:
    assert header(2, *V4, stream=False)[12:14].hex() == "2112"
    assert header(2, *V6, stream=False)[12:14].hex() == "2122"


def test_no_version_and_version_1_for_datagrams_have_no_header() -> None:
    assert header(0, *V4) == b""
    assert header(1, *V4, stream=False) == b""


@given(st.ip_addresses(v=4), st.integers(1, 65_535), st.integers(1, 65_535))
def test_version_1_never_exceeds_the_107_bytes_of_the_specification(address: object, port: int, other: int) -> None:
    line = header(1, Endpoint(str(address), port), Endpoint("203.0.113.255", other))
    assert len(line) <= 107
    words = line.decode().split()
    assert ip_address(words[2]) == address
    assert words[4:] == [str(port), str(other)]


@pytest.mark.parametrize("version", [1, 2])
def test_the_server_reads_the_header_before_the_first_byte(plane: ProxyProcess, backend: Make, version: int) -> None:
    received: list[bytes] = []
    server = backend(lambda sock: received.append(read_all(sock)))
    entry = msgspec.structs.replace(server.entry, proxy_protocol=version)
    key = plane.serve(entry, closed_port_server())  # the header must name the same client after a redispatch
    with dial(key, "127.7.3.4") as client:
        port = client.getsockname()[1]
        client.sendall(b"GET / HTTP/1.0\r\n\r\n")
        client.shutdown(socket.SHUT_WR)
        assert read_all(client) == b""
    expected = {
        1: f"PROXY TCP4 127.7.3.4 127.0.40.1 {port} {key.endpoint.port}\r\n".encode(),
        2: bytes.fromhex(SIGNATURE + "2111000c" + "7f070304" + "7f002801") + struct.pack("!HH", port, key.endpoint.port),
    }[version]
    assert received == [expected + b"GET / HTTP/1.0\r\n\r\n"]


def test_each_datagram_carries_a_header_of_version_2(plane: ProxyProcess) -> None:
    server = DatagramBackend("A")
    key = plane.serve(msgspec.structs.replace(server.entry, proxy_protocol=2), protocol=Protocol.UDP)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.settimeout(5.0)
        client.bind(("127.7.3.4", 0))
        for data in (b"one", b"two"):
            client.sendto(data, (key.endpoint.address, key.endpoint.port))
            assert client.recv(1000).endswith(data)
        port = client.getsockname()[1]
    front = bytes.fromhex(SIGNATURE + "2112000c" + "7f070304" + "7f002801") + struct.pack("!HH", port, key.endpoint.port)
    wait_until(lambda: len(server.received) == 2, 5, "both datagrams")
    assert server.received == [front + b"one", front + b"two"]
    server.close()
