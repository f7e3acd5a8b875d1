"""BFD packets: comparison with scapy, and validation (RFC 5880 §4.1, §6.8.6)."""

import pytest
from msgspec.structs import replace

from relevo.wire.bfd import BfdDropReason, ControlPacket, SessionState, decode, encode

PACKET = ControlPacket(SessionState.UP, 5, 0x01020304, 0x0A0B0C0D, 0.01, 0.05, diagnostic=1, poll=True)


def changed(offset, value):
    data = bytearray(encode(PACKET))
    data[offset] = value
    return bytes(data)


def test_scapy_decodes_an_encoded_packet():
    bfd = pytest.importorskip("scapy.contrib.bfd")
    read = bfd.BFD(encode(PACKET))
    assert (read.version, read.diag, read.sta, read.detect_mult, read.len) == (1, 1, 3, 5, 24)
    assert (read.my_discriminator, read.your_discriminator) == (0x01020304, 0x0A0B0C0D)
    assert (read.min_tx_interval, read.min_rx_interval, read.echo_rx_interval) == (10_000, 50_000, 0)
    assert str(read.flags) == "P"


@pytest.mark.parametrize("final", [True, False])
def test_packet_round_trip(final):
    packet = replace(PACKET, poll=not final, final=final)
    assert decode(encode(packet)) == packet


@pytest.mark.parametrize(
    ("data", "refusal"),
    [
        (b"", BfdDropReason.TRUNCATED),
        (encode(PACKET)[:23], BfdDropReason.TRUNCATED),
        (changed(0, 0x40), BfdDropReason.VERSION),
        (changed(3, 23), BfdDropReason.LENGTH),
        (changed(3, 25), BfdDropReason.LENGTH),
        (changed(1, 0xC4), BfdDropReason.AUTHENTICATION),
        (changed(1, 0xC1), BfdDropReason.MULTIPOINT),
        (changed(2, 0), BfdDropReason.MULTIPLIER),
        (encode(replace(PACKET, my_discriminator=0)), BfdDropReason.DISCRIMINATOR),
        (encode(replace(PACKET, your_discriminator=0)), BfdDropReason.DISCRIMINATOR),
    ],
)
def test_invalid_packet_is_rejected_with_the_reason(data, refusal):
    assert decode(data) is refusal
