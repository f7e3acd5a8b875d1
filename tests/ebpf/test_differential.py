"""Thousands of random packets, each compared with a model of a few lines of Python."""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import dataclass, field

import pytest
from scapy.layers.inet import TCP, UDP

from relevo.model import Protocol
from tests.ebpf.packet_fields import GRE, TCP_NUMBER, UDP_NUMBER, PacketFields
from tests.ebpf.packets import (
    CLIENT,
    ETHERNET,
    FAMILIES,
    GATEWAY_MAC,
    INSIDE_MAC,
    OUTSIDE_MAC,
    PASS,
    REDIRECT,
    SERVER,
    SERVER_MAC,
    SHOT,
    VIRTUAL,
    XDP_DROP,
    XDP_PASS,
    XDP_REDIRECT,
    Director,
    checksums_are_valid,
    from_client,
    ip,
    server,
)
from tests.scale import sized

SYN = 0x02
PORTS = {(4, TCP_NUMBER): (80, 8080), (4, UDP_NUMBER): (53, 5353), (6, TCP_NUMBER): (80, 8081), (6, UDP_NUMBER): (53, 5354)}


FlowKey = tuple[int, int, str, int, str, int]
ANSWERED = b""


@dataclass
class Model:
    """Services of one server each, by NAT."""

    connections: set[FlowKey] = field(default_factory=set)

    def predict(self, p: PacketFields) -> tuple[int, bytes | None]:
        """Return the expected verdict and packet: ``ANSWERED`` for a reply from the director, ``None`` if it is unchanged."""
        if p.protocol not in (TCP_NUMBER, UDP_NUMBER) or p.source in ("127.0.0.1", "::1", "224.0.0.5", "ff02::1"):
            return PASS, None
        port, server_port = PORTS[p.family, p.protocol]
        served = (p.destination, p.destination_port) == (VIRTUAL[p.family], port)
        forward = (p.family, p.protocol, p.source, p.source_port, p.destination, p.destination_port)
        if served and forward not in self.connections:
            if p.source_port == 20 or (p.protocol == TCP_NUMBER and not p.flags & SYN):
                served = False
            else:
                self.connections.add(forward)
        if served:
            return REDIRECT, p.translated(p.source, p.source_port, SERVER[p.family], server_port) if p.ttl > 1 else ANSWERED
        answered = (p.family, p.protocol, p.destination, p.destination_port, VIRTUAL[p.family], port)
        if (p.source, p.source_port) == (SERVER[p.family], server_port) and answered in self.connections:
            return REDIRECT, p.translated(VIRTUAL[p.family], port, p.destination, p.destination_port) if p.ttl > 1 else ANSWERED
        return PASS, None


def random_packet(rng: random.Random) -> tuple[PacketFields, bool]:
    """A packet, and whether it comes from the servers' side."""
    family = rng.choice(FAMILIES)
    protocol = rng.choice((TCP_NUMBER, UDP_NUMBER) * 6 + (GRE,))
    port, server_port = PORTS[family, protocol if protocol != GRE else TCP_NUMBER]
    clients = [f"{CLIENT[family][:-1]}{i}" for i in range(2, 7)]
    unusual = ["127.0.0.1", "224.0.0.5", "203.0.113.9"] if family == 4 else ["::1", "ff02::1", "2001:db8::9"]
    client, client_port = rng.choice(clients * 3 + unusual), rng.choice((20, 1024, 1025, 1026, 40_000, 65_535))
    inside = rng.random() < 0.4
    virtual = rng.choice([VIRTUAL[family]] * 6 + [f"{SERVER[family]}"])
    ends = (client, client_port, virtual, rng.choice([port] * 6 + [port + 1]))
    if inside:
        behind = rng.choice([SERVER[family]] * 6 + [VIRTUAL[family]])
        ends = (behind, rng.choice([server_port] * 6 + [port]), rng.choice(clients), client_port)
    packet = PacketFields(
        family,
        protocol,
        ends[0],
        ends[2],
        ends[1],
        ends[3],
        ttl=rng.choice((0, 1, 2, 63, 64, 64, 64, 255)),
        flags=rng.choice((0x02, 0x02, 0x10, 0x18, 0x11, 0x12)),
        payload=rng.randbytes(rng.choice((0, 1, 2, 3, 17, 64, rng.randint(0, 600)))),
        options=random_options(rng, family, protocol) if rng.random() < 0.15 else b"",
        without_checksum=rng.random() < 0.2,
    )
    return packet, inside


def random_options(rng: random.Random, family: int, protocol: int) -> bytes:
    """Return random IPv4 options or an IPv6 destination options header."""
    if family == 4:
        return b"\x01" * 4 * rng.randint(1, 10)
    words = rng.randint(0, 6)
    return bytes([protocol, words, 1, 4 + 8 * words]) + bytes(4 + 8 * words)


def test_model_builds_the_same_packets_as_scapy() -> None:
    for family in FAMILIES:
        header = ip(CLIENT[family], VIRTUAL[family], **({"id": 99, "flags": "DF"} if family == 4 else {}))
        tcp = PacketFields(family, TCP_NUMBER, CLIENT[family], VIRTUAL[family], 7, 80, flags=0x12, payload=b"odd")
        segment = TCP(sport=7, dport=80, seq=1, ack=2, flags="SA", window=512)
        assert tcp.packet() == bytes(header / segment / b"odd")
        udp = PacketFields(family, UDP_NUMBER, CLIENT[family], VIRTUAL[family], 7, 53, payload=b"even")
        assert udp.packet() == bytes(header / UDP(sport=7, dport=53) / b"even")
        longer = PacketFields(
            family, UDP_NUMBER, CLIENT[family], VIRTUAL[family], 7, 53, options=random_options(random.Random(1), family, 17)
        )
        assert checksums_are_valid(longer.packet())
    assert bytes(from_client(header))[:6] == bytes.fromhex(OUTSIDE_MAC.replace(":", ""))


ETHERNETS = {False: (OUTSIDE_MAC, GATEWAY_MAC), True: (INSIDE_MAC, SERVER_MAC)}


@pytest.mark.parametrize("seed", range(sized(2, 6)))
def test_random_packets_match_the_model(director: Director, seed: int) -> None:
    for (family, number), (port, server_port) in PORTS.items():
        protocol = Protocol.TCP if number == TCP_NUMBER else Protocol.UDP
        director.serve(family, protocol, server(SERVER[family], server_port), port=port)
    rng, model, seen = random.Random(seed), Model(), Counter[str]()
    for index in range(1500):
        plain, inside = random_packet(rng)
        to, came_from = (bytes.fromhex(mac.replace(":", "")) for mac in ETHERNETS[inside])
        frame = to + came_from + (b"\x08\x00" if plain.family == 4 else b"\x86\xdd") + plain.packet()
        padding = bytes(max(0, 60 - len(frame)))
        verdict, output = director.run(frame + padding, director.inside if inside else director.outside)
        expected, packet = model.predict(plain)
        context = f"packet {index} of seed {seed}: {plain}"
        assert verdict == expected, context
        if packet is None:
            seen["left"] += 1
            assert output == frame + padding, context
        elif packet is ANSWERED:
            seen["answered"] += 1
            assert output[:12] == came_from + to, context
            assert checksums_are_valid(output[ETHERNET:]), context
        else:
            seen["to client" if inside else "to server"] += 1
            assert output[ETHERNET:] == packet + padding, context
    assert min(seen[name] for name in ("left", "answered", "to client", "to server")) > 10, seen
    assert len(director.connections()) == len(model.connections)


@pytest.mark.parametrize("seed", range(sized(1, 3)))
def test_a_corrupted_packet_is_changed_only_when_it_is_forwarded(director: Director, seed: int) -> None:
    for (family, number), (port, server_port) in PORTS.items():
        protocol = Protocol.TCP if number == TCP_NUMBER else Protocol.UDP
        director.serve(family, protocol, server(SERVER[family], server_port), port=port)
    rng = random.Random(seed)
    to, came_from = (bytes.fromhex(mac.replace(":", "")) for mac in ETHERNETS[False])
    for _ in range(1500):
        plain, _ = random_packet(rng)
        frame = bytearray(to + came_from + (b"\x08\x00" if plain.family == 4 else b"\x86\xdd") + plain.packet())
        for _ in range(rng.randint(1, 4)):
            frame[rng.randrange(12, min(len(frame), 80))] = rng.randrange(256)
        shortest = min(len(frame), ETHERNET + 40)
        data = bytes(frame[: rng.choice((len(frame), len(frame), rng.randint(shortest, len(frame))))])
        verdict, output = director.run(data)
        assert verdict in (PASS, SHOT, REDIRECT)
        assert verdict != PASS or output == data, data.hex()
        result = director.xdp(data)
        assert result.verdict in (XDP_PASS, XDP_DROP, XDP_REDIRECT)
        assert result.verdict != XDP_PASS or result.frame == data, data.hex()
