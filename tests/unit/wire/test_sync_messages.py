"""Sync messages between nodes that share a key: authenticated ones are decoded, and all others are rejected."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relevo.wire.sync import ipvs_sync, sync_messages
from relevo.wire.sync.sync_messages import (
    MAGIC,
    MAX_SEEN,
    OVERHEAD,
    TAG_BYTES,
    Entries,
    Hello,
    Message,
    MessageDropReason,
    ResyncEnd,
    ResyncRequest,
    RetransmitRequest,
    authenticate,
    verify,
)
from tests.unit.wire.sample_messages import CAPTURED

KEY = b"the shared key"
SESSION = bytes(range(8))
NUMBERS = st.integers(0, 2**64 - 1)
SESSIONS = st.binary(min_size=8, max_size=8)
BODIES = st.one_of(
    st.builds(RetransmitRequest, SESSIONS, st.lists(NUMBERS, max_size=64).map(tuple)),
    st.builds(
        Hello,
        st.booleans(),
        NUMBERS,
        st.lists(st.tuples(SESSIONS, NUMBERS), max_size=MAX_SEEN).map(tuple),
        st.booleans(),
        st.booleans(),
    ),
    st.builds(Entries, NUMBERS, st.binary(max_size=1472)),
    st.builds(ResyncRequest, SESSIONS),
    st.builds(ResyncEnd, NUMBERS, NUMBERS, st.booleans()),
)
MESSAGES = st.builds(Message, SESSIONS, st.integers(0, 255), NUMBERS, BODIES)
MESSAGE = Message(SESSION, 51, 7, Entries(3, CAPTURED))
GOLDEN_KEY = b"a key for golden messages"
GOLDEN = [
    (
        Hello(True, 7, ((b"themselv", 5),), True),
        "524c56310133000000010203040506070102030405060708"
        + "070100000000000000077468656d73656c760000000000000005"
        + "57672bbfc2111716a88041378b71ad51",
    ),
    (
        Hello(False, 0),
        "524c56310133000000010203040506070102030405060708" + "04000000000000000000" + "f6396d90039f235cafc8704299e5b26c",
    ),
    (
        Hello(True, 2**40),
        "524c56310133000000010203040506070102030405060708" + "05000000010000000000" + "dd58ed2b2d624b23c9d82ccc9d6ed5f1",
    ),
    (
        Entries(3, CAPTURED),
        "524c56310233000000010203040506070102030405060708"
        + "0000000000000003"
        + CAPTURED.hex()
        + "3c3a3d3dd1d2aaa3d56d8b347970261c",
    ),
    (
        ResyncRequest(b"themselv"),
        "524c56310333000000010203040506070102030405060708" + "7468656d73656c76" + "032f63c5be6ab4bd94efa200e3e36bff",
    ),
    (
        ResyncEnd(2, 9),
        "524c56310433000000010203040506070102030405060708"
        + "0000000000000002000000000000000901"
        + "d8f196d626083e400bae1f2e0bcf5ca9",
    ),
    (
        ResyncEnd(5, 4, False),
        "524c56310433000000010203040506070102030405060708"
        + "0000000000000005000000000000000400"
        + "2d7d07ea7af4eb9381a15fdb5bf142e1",
    ),
]
"""Bodies, and the bytes of their messages: header, body, tag. Session 0001020304050607, sync id 51, sequence 0102030405060708."""


@pytest.mark.parametrize(("body", "expected"), GOLDEN, ids=lambda value: type(value).__name__)
def test_the_wire_format_does_not_change(body, expected):
    message = Message(SESSION, 51, 0x0102030405060708, body)
    assert authenticate(message, GOLDEN_KEY).hex() == expected
    assert verify(bytes.fromhex(expected), GOLDEN_KEY) == message


@given(MESSAGES)
def test_authenticated_message_round_trip(message):
    assert verify(authenticate(message, KEY), KEY) == message


def test_overhead_is_the_number_of_bytes_added_to_an_ipvs_message():
    assert len(authenticate(MESSAGE, KEY)) == len(CAPTURED) + OVERHEAD


@given(MESSAGES, st.data())
def test_a_changed_byte_fails_verification(message, data):
    changed = bytearray(authenticate(message, KEY))
    offset = data.draw(st.integers(0, len(changed) - 1))
    changed[offset] ^= data.draw(st.integers(1, 255))
    expected = MessageDropReason.UNAUTHENTICATED if offset < len(MAGIC) else MessageDropReason.BAD_TAG
    assert verify(bytes(changed), KEY) is expected


@given(MESSAGES, st.data())
def test_truncated_message_is_rejected(message, data):
    whole = authenticate(message, KEY)
    assert isinstance(verify(whole[: data.draw(st.integers(0, len(whole) - 1))], KEY), MessageDropReason)


def test_message_with_a_different_key_is_rejected():
    assert verify(authenticate(MESSAGE, b"another"), KEY) is MessageDropReason.BAD_TAG


def test_kernel_message_is_unauthenticated_and_the_kernel_drops_ours():
    assert verify(CAPTURED, KEY) is MessageDropReason.UNAUTHENTICATED
    assert ipvs_sync.decode(authenticate(MESSAGE, KEY)).entries == []


def malformed(kind, body):
    """Return a message with a valid tag whose kind and body are as given."""
    whole = authenticate(Message(SESSION, 1, 1, ResyncRequest(SESSION)), KEY)
    text = whole[:4] + bytes((kind,)) + whole[5:24] + body
    return text + sync_messages._tag(text, KEY)


@pytest.mark.parametrize(
    ("kind", "body", "refusal"),
    [
        (0, b"", MessageDropReason.MESSAGE_KIND),
        (6, b"", MessageDropReason.MESSAGE_KIND),
        (5, bytes(12), MessageDropReason.MESSAGE_BODY),
        (5, bytes(8 + 65 * 8), MessageDropReason.MESSAGE_BODY),
        (1, b"", MessageDropReason.MESSAGE_BODY),
        (1, bytes((0, 1)) + bytes(8), MessageDropReason.MESSAGE_BODY),
        (1, bytes((0, MAX_SEEN + 1)) + bytes(8 + 16 * (MAX_SEEN + 1)), MessageDropReason.MESSAGE_BODY),
        (2, bytes(7), MessageDropReason.MESSAGE_BODY),
        (3, bytes(7), MessageDropReason.MESSAGE_BODY),
        (4, bytes(16), MessageDropReason.MESSAGE_BODY),
    ],
)
def test_malformed_body_is_rejected_despite_a_valid_tag(kind, body, refusal):
    assert verify(malformed(kind, body), KEY) is refusal


def test_the_tag_has_128_bits():
    assert TAG_BYTES * 8 == 128
