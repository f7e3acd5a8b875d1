"""Advert signatures, compared with bytes from keepalived 2.4.3."""

import pytest

from relevo.wire.auth_hmac import TRAILER_SIZE, decode, is_authentic, sign
from relevo.wire.vrrp import Advert, Envelope, split, with_trailer
from relevo.wire.vrrp import decode as decode_advert

KEY = bytes(range(32))
RECORDED = [
    (
        "3133c801003297c6c0a806f0010200006b249d5edeaf0000a27d9cdfb6179879bbb1b283a9d78c0c",
        Envelope("192.168.6.2", "224.0.0.18", 255),
        Advert(3, 51, 200, 0.5, ("192.168.6.240",)),
    ),
    (
        "3134c8010032b1a0fe800000000000000000000000000240010200006b249d5edf6b0000aa583233c6bb2a663c5e088fa1ffb86e",
        Envelope("fe80::2", "ff02::12", 255),
        Advert(3, 52, 200, 0.5, ("fe80::240",)),
    ),
    (
        "2135c80100014f2ec0a806f10000000000000000010200006b249d607a4100007a24f7f28cce5b634ebd877d90a0cd4a",
        Envelope("192.168.6.2", "224.0.0.18", 255),
        Advert(2, 53, 200, 1.0, ("192.168.6.241",), bytes(8)),
    ),
]


@pytest.mark.parametrize(("recorded", "envelope", "advert"), RECORDED)
def test_signatures_match_keepalived(recorded, envelope, advert):
    packet = bytes.fromhex(recorded)
    encoded, trailer = split(packet, envelope, TRAILER_SIZE)
    assert decode_advert(encoded, envelope, trailer=trailer) == advert
    signature = decode(trailer)
    assert is_authentic(signature, encoded, envelope.source, KEY)
    assert (signature.key, int(signature.utc) // 10) == (2, 179756169)
    assert sign(encoded, envelope.source, 2, KEY, signature.sequence) == trailer
    assert with_trailer(encoded, trailer, envelope.source, envelope.destination) == packet


@pytest.mark.parametrize(("recorded", "envelope", "advert"), RECORDED)
def test_every_flipped_bit_is_detected_except_in_the_checksum(recorded, envelope, advert):
    packet = bytes.fromhex(recorded)
    for bit in range(8 * len(packet)):
        changed = bytearray(packet)
        changed[bit // 8] ^= 1 << bit % 8
        encoded, trailer = split(bytes(changed), envelope, TRAILER_SIZE)
        signature = decode(trailer) if trailer else None
        genuine = signature is not None and is_authentic(signature, encoded, envelope.source, KEY)
        assert genuine is (bit // 8 in (6, 7)), bit


def test_signature_is_bound_to_the_sender():
    packet, envelope, _ = RECORDED[0]
    encoded, trailer = split(bytes.fromhex(packet), envelope, TRAILER_SIZE)
    assert not is_authentic(decode(trailer), encoded, "192.168.6.3", KEY)
