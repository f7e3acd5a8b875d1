"""The IPVS sync protocol: messages captured from a kernel, malformed messages, and random bytes."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from relevo.wire.sync import ipvs_sync
from relevo.wire.sync.ipvs_sync import Entry, SyncDropReason, assemble, decode, encode
from tests.unit.wire.sample_messages import CAPTURED, ENTRIES, at

CONNECTION = Entry(
    protocol=6,
    client=at("10.1.0.2"),
    client_port=0xCEE8,
    virtual=at("10.1.0.100"),
    virtual_port=80,
    server=at("10.2.2.12"),
    server_port=8080,
    state=1,
    seconds=900,
)
ADDRESSES = st.sampled_from((4, 16)).flatmap(lambda width: st.tuples(*[st.binary(min_size=width, max_size=width)] * 3))
PORTS = st.integers(0, 65_535)


@st.composite
def entries(draw):
    client, virtual, server = draw(ADDRESSES)
    protocol, states = draw(st.sampled_from([(6, 11), (17, 1), (132, 14)]))
    sequence = draw(st.sampled_from([b"", bytes(range(24))]))
    return Entry(
        protocol=protocol,
        client=client,
        client_port=draw(PORTS),
        virtual=virtual,
        virtual_port=draw(PORTS),
        server=server,
        server_port=draw(PORTS),
        state=draw(st.integers(0, states - 1)),
        flags=draw(st.sampled_from([0, 1, 2, 3, ipvs_sync.INACTIVE, ipvs_sync.NO_OUTPUT])),
        seconds=draw(st.integers(0, ipvs_sync.MAX_SECONDS)),
        mark=draw(st.integers(0, 2**32 - 1)),
        sequence=sequence,
        engine=draw(st.sampled_from(["", "sip"])),
        engine_data=draw(st.binary(max_size=20)),
    )


def test_a_message_of_the_kernel_is_decoded():
    received = decode(CAPTURED)
    assert received.dropped == []
    assert [(e.state, e.seconds, e.flags) for e in received.entries] == [(1, 900, 0), (7, 60, 0x100), (5, 120, 0x100)]
    assert received.entries[0] == CONNECTION


@pytest.mark.parametrize("name", ENTRIES)
def test_an_entry_of_the_kernel_is_decoded_and_encoded(name):
    expected, entry = ENTRIES[name]
    assert encode(entry).hex() == expected
    (message,) = assemble(5, [encode(entry)])
    assert decode(message) == ([entry], [])


def test_encoding_gives_the_bytes_that_the_kernel_sent():
    assert list(assemble(5, [encode(e) for e in decode(CAPTURED).entries])) == [CAPTURED]


@given(st.lists(entries(), min_size=1, max_size=60), st.integers(1, 255), st.integers(200, 9188))
def test_encoded_entries_are_decoded_and_messages_keep_the_length_limit(given_entries, sync_id, length):
    messages = list(assemble(sync_id, map(encode, given_entries), length))
    assert [e for m in messages for e in decode(m, sync_id).entries] == given_entries
    assert all(len(m) <= length or m[4] == 1 for m in messages)


def test_entries_per_message_match_the_kernel():
    sizes = [message[4] for message in assemble(1, [encode(CONNECTION)] * 100)]
    assert sizes == [40, 40, 20]


def test_message_has_at_most_255_entries():
    sizes = [message[4] for message in assemble(1, [encode(CONNECTION)] * 600, 65_507)]
    assert sizes == [255, 255, 90]


def changed(offset, *values):
    copy = bytearray(CAPTURED)
    copy[offset : offset + len(values)] = values
    return bytes(copy)


BAD = [
    (b"", [SyncDropReason.TRUNCATED], 0),
    (b"\0\5\0", [SyncDropReason.TRUNCATED], 0),
    (CAPTURED[:-1], [SyncDropReason.SIZE], 0),
    (CAPTURED + b"\0", [SyncDropReason.SIZE], 0),
    (changed(8, 2), [SyncDropReason.TYPE], 2),
    (changed(9, 99), [SyncDropReason.PROTOCOL], 2),
    (changed(10, 0x10), [SyncDropReason.ENTRY_VERSION], 0),
    (changed(11, 0x23), [SyncDropReason.ENTRY_LENGTH], 0),
    (changed(10, 0x0F, 0xFF), [SyncDropReason.TRUNCATED], 0),
    (changed(11, 0x25), [SyncDropReason.OPTION, SyncDropReason.TRUNCATED], 0),
    (changed(14, 0x20), [SyncDropReason.FLAGS], 2),
    (changed(14, 0x18), [SyncDropReason.FLAGS], 2),
    (changed(14, 0x10), [], 3),
    (changed(17, 11), [SyncDropReason.STATE], 2),
    (changed(28, 0xFF), [SyncDropReason.TIME_OUT], 2),
    (changed(4, 4), [SyncDropReason.TRUNCATED], 3),
]


@pytest.mark.parametrize(("message", "refused", "taken"), BAD)
def test_an_invalid_value_drops_the_entry_and_a_wrong_length_drops_the_rest(message, refused, taken):
    received = decode(message)
    assert (received.dropped, len(received.entries)) == (refused, taken)


def test_other_sync_id_is_rejected_and_0_accepts_all():
    assert decode(CAPTURED, 5).dropped == []
    assert decode(CAPTURED, 6) == ([], [SyncDropReason.SYNC_ID])
    assert len(decode(CAPTURED, 0).entries) == 3


def option(kind, data):
    entry = encode(CONNECTION) + bytes((kind, len(data))) + data
    entry = entry[:2] + len(entry).to_bytes(2, "big") + entry[4:]
    (message,) = assemble(5, [entry])
    return decode(message)


def test_an_unknown_option_drops_its_entry_unless_it_may_be_ignored():
    assert option(9, b"abc").dropped == [SyncDropReason.OPTION]
    assert option(0x49, b"abc").dropped == []
    assert option(2, b"call").entries[0].engine_data == b"call"
    assert option(3, b"sip").entries[0].engine == "sip"
    assert option(1, bytes(23)).dropped == [SyncDropReason.OPTION]
    assert option(3, b"x" * 17).dropped == [SyncDropReason.OPTION]
    assert option(2, b"").dropped == [SyncDropReason.OPTION]


def test_version_0_is_decoded():
    entry = bytes.fromhex("0006cee800501f900a0100020a0100640a02020c01000001")
    message = bytes((2, 5)) + (4 + 2 * 24).to_bytes(2, "big") + entry * 2
    received = decode(message, 5)
    assert [(e.client, e.client_port, e.state, e.flags, e.seconds) for e in received.entries] == [
        (at("10.1.0.2"), 0xCEE8, 1, 256, 0)
    ] * 2
    assert decode(message[:-1]).dropped == [SyncDropReason.SIZE]
    short = bytes((3, 5)) + (4 + 2 * 24).to_bytes(2, "big") + entry * 2
    assert decode(short).dropped == [SyncDropReason.TRUNCATED]
    assert decode(message, 6).dropped == [SyncDropReason.SYNC_ID]


@given(st.binary(max_size=200))
def test_random_bytes_are_rejected_without_raising(noise):
    received = decode(noise)
    assert received.entries == [] or len(noise) >= 28


@given(st.binary(max_size=100), st.integers(0, 255))
def test_random_bytes_after_a_valid_header_are_rejected_without_raising(noise, count):
    header = bytes((0, 5)) + (8 + len(noise)).to_bytes(2, "big") + bytes((count, 1, 0, 0))
    received = decode(header + noise)
    assert len(received.entries) + len(received.dropped) <= count or (count == 0 and not received.entries)


def test_fullnat_option_is_rejected_in_a_template_or_with_another_length():
    valid = replace(CONNECTION, fullnat=ipvs_sync.Fullnat(5000, at("fd00::1"), at("fd00::2")))
    too_short = encode(replace(CONNECTION, engine_data=b"xx")).replace(b"\x02\x02xx", b"\x20\x02xx")
    (message,) = assemble(1, [encode(replace(valid, flags=ipvs_sync.TEMPLATE)), too_short, encode(valid)])
    assert decode(message) == ([valid], [SyncDropReason.OPTION] * 2)
