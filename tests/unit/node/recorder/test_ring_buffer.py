"""The recorder's ring buffer: eviction when it is full, and concurrent reading."""

from __future__ import annotations

from mmap import mmap

from relevo.node.recorder.ring_buffer import PAGES, SEGMENT_PAGES, SIZE, RingBuffer, segments

RECORD = b"n" * 100


def fill(buffer: RingBuffer, number: int, *, decides: bool = False) -> None:
    """Write a whole segment whose records contain its number."""
    buffer.begin(b"state")
    while not buffer.is_full:
        buffer.write(bytes((number,)) * 100)
        if decides:
            buffer.mark_decided()


def kept(memory: bytearray) -> list[int]:
    return [segment.number for segment in segments(memory)]


def test_segments_without_decisions_are_evicted_first() -> None:
    memory = bytearray(SIZE)
    buffer = RingBuffer(memory)
    for number in range(1, 100):
        fill(buffer, number, decides=number in (3, 50))
    assert kept(memory)[:2] == [3, 50]
    assert kept(memory)[-2:] == [98, 99], "the newest segments are always kept"


def test_oldest_segment_is_evicted_if_all_have_decisions() -> None:
    memory = bytearray(SIZE)
    buffer = RingBuffer(memory)
    for number in range(1, 60):
        fill(buffer, number, decides=True)
    numbers = kept(memory)
    assert numbers == list(range(numbers[0], 60))
    assert len(numbers) >= PAGES // (SEGMENT_PAGES + 1) - 1


def test_records_span_non_contiguous_pages() -> None:
    memory = bytearray(SIZE)
    buffer = RingBuffer(memory)
    for number in range(1, 30):
        fill(buffer, number)
    for segment in segments(memory):
        assert set(segment.records) == {*b"state", segment.number}
        assert segment.records.startswith(b"state")


def test_restarted_writer_appends_to_the_segments_of_a_crashed_one() -> None:
    memory = bytearray(SIZE)
    RingBuffer(memory).begin(b"former")
    RingBuffer(memory).begin(b"latter")
    assert [segment.records for segment in segments(memory)] == [b"former", b"latter"]


def test_oversized_writes_stay_within_the_buffer() -> None:
    memory = bytearray(SIZE)
    buffer = RingBuffer(memory)
    buffer.begin(b"state")
    for _ in range(3 * SIZE // len(RECORD)):
        buffer.write(RECORD)
    buffer.write(b"x" * 2 * SIZE)  # a single record that is larger than the buffer
    assert kept(memory) == [], "a segment without its first page is skipped"
    buffer.begin(b"again")
    assert [segment.records for segment in segments(memory)] == [b"again"]


def test_shared_memory_is_read_while_it_is_written() -> None:
    memory = memoryview(mmap(-1, SIZE))
    buffer = RingBuffer(memory)
    buffer.begin(b"state")
    buffer.write(RECORD)
    assert [segment.records for segment in segments(memory)] == [b"state" + RECORD]
