"""Valid messages of several protocols, for the tests of their codecs and as seeds for fuzzing."""

from __future__ import annotations

from ipaddress import ip_address

from relevo.wire.netlink import attribute
from relevo.wire.sync.ipvs_sync import Entry
from relevo.wire.vrrp import AUTH_PASS, Advert

CAPTURED = bytes.fromhex(
    "0005007403010000"
    "00060024000000000001cee800501f9000000000000003840a0100020a0100640a02020c"
    "00060024000001000007cee800501f90000000000000003c0a0100020a0100640a02020c"
    "00060024000001000005cee800501f9000000000000000780a0100020a0100640a02020c"
)
"""Captured from a kernel: entries of a connection that was opened and closed."""
VIP = "192.168.6.240"
OUT = bytes.fromhex(
    "0a48003200000000000000000000000000000000000000000000000000000000000000000000000002002000000000000000000000000000"
    "ffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff000000000000000000000000000000000000000000000000"
    "0000000000000000000000000000000000000000000000009e4a296b00000000000000000000000000000000010000000100000000000000"
) + attribute(5, bytes(64))
"""The Linux 6.18 dump for `ip xfrm policy add dir out dst 10.72.0.50 tmpl …`, with zeros for the template."""


def der(tag: int, *parts: bytes) -> bytes:
    """Return a DER element, with the shortest length encoding."""
    content = b"".join(parts)
    size = len(content)
    if size < 0x80:
        return bytes((tag, size)) + content
    length = size.to_bytes((size.bit_length() + 7) // 8)
    return bytes((tag, 0x80 | len(length))) + length + content


def certificate(
    dates: tuple[bytes, bytes], common: str | None = None, others: tuple[tuple[int, bytes], ...] = (), *, version: bool = True
) -> bytes:
    """Return a certificate of that name, with ``others`` in ``subjectAltName``."""
    algorithm = der(0x30, der(0x06, b"\x2b\x65\x70"))
    subject = [] if common is None else [der(0x31, der(0x30, der(0x06, b"\x55\x04\x03"), der(0x0C, common.encode())))]
    extensions = [der(0x30, der(0x06, b"\x55\x1d\x0f"), der(0x01, b"\xff"), der(0x04, b"\3\2\7\x80"))]
    if others:
        names = der(0x30, *(der(tag, name) for tag, name in others))
        extensions.append(der(0x30, der(0x06, b"\x55\x1d\x11"), der(0x04, names)))
    signed = [der(0xA0, der(0x02, b"\2"))] if version else []
    signed += [der(0x02, b"\7"), algorithm, der(0x30), der(0x30, *dates), der(0x30, *subject)]
    signed += [der(0x30, algorithm, der(0x03, bytes(33))), der(0xA3, der(0x30, *extensions))]
    return der(0x30, der(0x30, *signed), algorithm, der(0x03, bytes(65)))


def at(address):
    return ip_address(address).packed


ENTRIES = {
    "template": (
        "000600240000110000000000"
        "01bb1f90000000000000001e0a0100000a0100640a02020c",
        Entry(
            protocol=6, client=at("10.1.0.0"), client_port=0, virtual=at("10.1.0.100"), virtual_port=443, server=at("10.2.2.12"),
            server_port=8080, state=0, flags=0x1100, seconds=30,
        ),
    ),
    "direct routing": (
        "000600240000000300018c600050005000000000000003840a0100020a0100640a02010b",
        Entry(
            protocol=6, client=at("10.1.0.2"), client_port=0x8C60, virtual=at("10.1.0.100"), virtual_port=80,
            server=at("10.2.1.11"), server_port=80, state=1, flags=3, seconds=900,
        ),
    ),
    "IPv6 template": (
        "01060048000011000000000000501f90000000000000003c"
        "20010db8000100000000000000000000"
        "20010db8000100000000000000000100"
        "20010db8000200000000000000000011",
        Entry(
            protocol=6, client=at("2001:db8:1::"), client_port=0, virtual=at("2001:db8:1::100"), virtual_port=80,
            server=at("2001:db8:2::11"), server_port=8080, state=0, flags=0x1100, seconds=60,
        ),
    ),
    "mark's template": (
        "000000240000110000000000000000000000" "00070000003c0a010064000000070a02010b",
        Entry(
            protocol=0, client=at("10.1.0.100"), client_port=0, virtual=at("0.0.0.7"), virtual_port=0, server=at("10.2.1.11"),
            server_port=0, state=0, flags=0x1100, seconds=60, mark=7,
        ),
    ),
}  # fmt: skip


def example(version=2, **changes):
    values = {"virtual_router_id": 51, "priority": 100, "interval_s": 1.0, "addresses": (VIP,)}
    values |= {"secret": b"\0" * 8} if version == 2 else {}
    return Advert(version, **values | changes)


GOLDEN = [
    (example(2), True, "2133640100 01 b331 c0a806f0 0000000000000000"),
    (example(2, secret=b"example", auth_type=AUTH_PASS), True, "2133640101 01 15df c0a806f0 6578616d706c6500"),
    (example(2, addresses=(), priority=0, interval_s=3.0), True, "2133000000 03 dec9 0000000000000000"),
    (example(3), False, "3133640100 64 a2ce c0a806f0"),
    (example(3), True, "3133640100 64 fb94 c0a806f0"),
    (example(3, interval_s=40.95), False, "313364010f ff 9333 c0a806f0"),
]
