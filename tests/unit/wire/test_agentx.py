"""The AgentX codec, compared with the examples of RFC 2741 and fed with malformed input."""

from __future__ import annotations

import contextlib
import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from relevo.wire import agentx
from relevo.wire.agentx import MalformedPdu, Pdu, PduReader, PduType, SearchRange, Syntax, VarBind


def header(length: int, version: int = 1, order: str = ">") -> bytes:
    return struct.pack(f"{order}BBBxIIII", version, PduType.GET_NEXT, 0x10 if order == ">" else 0, 7, 8, 9, length)


@pytest.mark.parametrize("order", [">", "<"])
def test_search_range_of_the_rfc_is_decoded_in_both_byte_orders(order: str) -> None:
    payload = struct.pack(f"{order}BBBx3I", 3, 2, 1, 1, 25, 2) + struct.pack(f"{order}BBBx4I", 4, 2, 0, 1, 25, 2, 1)  # §5.2
    (pdu,) = PduReader().feed(header(len(payload), order=order) + payload)
    assert (pdu.session, pdu.transaction, pdu.packet) == (7, 8, 9)
    assert agentx.decode_search_ranges(pdu) == [SearchRange((1, 3, 6, 1, 2, 1, 25, 2), True, (1, 3, 6, 1, 2, 1, 25, 2, 1))]


def test_pdus_are_reassembled_from_single_bytes() -> None:
    reader, stream = PduReader(), 2 * (header(8) + bytes(8))
    assert [len(pdu.payload) for byte in stream for pdu in reader.feed(bytes([byte]))] == [8, 8]
    assert not reader.has_partial_pdu


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (header(0, version=2), "protocol version is 2"),
        (header(2**32 - 4), "the limit is 1048576"),
        (header(6), "not a multiple of 4"),
    ],
)
def test_invalid_header_is_rejected_before_its_payload_arrives(data: bytes, message: str) -> None:
    with pytest.raises(MalformedPdu, match=message):
        PduReader().feed(data)


@pytest.mark.parametrize(
    ("payload", "message"),
    [(bytes(4), "an OID is missing"), (b"\2\0\0\0" + bytes(4), "truncated"), (b"\xff\0\0\0" + bytes(1024), "the limit is 128")],
)
def test_invalid_search_range_is_rejected(payload: bytes, message: str) -> None:
    with pytest.raises(MalformedPdu, match=message):
        agentx.decode_search_ranges(Pdu(PduType.GET, 0x10, 0, 0, 0, payload))


@given(st.binary(max_size=64), st.sampled_from(PduType), st.sampled_from([0, 0x10]))
def test_arbitrary_bytes_raise_only_malformed_pdu(data: bytes, kind: PduType, flags: int) -> None:
    decoders = (agentx.decode_search_ranges, agentx.decode_bulk_counts, agentx.decode_error, agentx.decode_close_reason)
    for decode in (*decoders, lambda pdu: PduReader().feed(pdu.payload)):
        with contextlib.suppress(MalformedPdu):
            assert decode(Pdu(kind, flags, 0, 0, 0, data)) is not None


@pytest.mark.parametrize(
    ("syntax", "value", "encoded"),
    [
        (Syntax.INTEGER, -2, "fffffffe"),
        (Syntax.INTEGER, 2**40, "7fffffff"),
        (Syntax.GAUGE32, 2**40, "ffffffff"),
        (Syntax.COUNTER32, 2**32 + 5, "00000005"),
        (Syntax.COUNTER64, 2**32 + 5, "0000000100000005"),
        (Syntax.STRING, "añ", "0000000361c3b100"),
        (Syntax.OID, (1, 3), "020000000000000100000003"),
        (Syntax.END_OF_MIB_VIEW, None, ""),
    ],
)
def test_values_are_padded_and_wrap_or_saturate_by_type(syntax: Syntax, value: agentx.Value, encoded: str) -> None:
    assert agentx.encode_variables([VarBind((), syntax, value)]).hex() == f"{syntax:04x}0000" + "00000000" + encoded
