"""The recorder's ring buffer: eviction when it is full, and concurrent reading."""

from __future__ import annotations

from mmap import mmap

from relevo.node.recorder.ring_buffer import PAGES, SEGMENT, SIZE, Tape, segments

NOTE = b"n" * 100


def fill(tape: Tape, number: int, *, decides: bool = False) -> None:
    """Write a whole segment whose records contain its number."""
    tape.begin(b"state")
    while not tape.is_long:
        tape.write(bytes((number,)) * 100)
        if decides:
            tape.mark()


def kept(memory: bytearray) -> list[int]:
    return [segment.number for segment in segments(memory)]


def test_segments_without_decisions_are_evicted_first() -> None:
    memory = bytearray(SIZE)
    tape = Tape(memory)
    for number in range(1, 100):
        fill(tape, number, decides=number in (3, 50))
    assert kept(memory)[:2] == [3, 50]
    assert kept(memory)[-2:] == [98, 99], "the newest segments are always kept"


def test_oldest_segment_is_evicted_if_all_have_decisions() -> None:
    memory = bytearray(SIZE)
    tape = Tape(memory)
    for number in range(1, 60):
        fill(tape, number, decides=True)
    numbers = kept(memory)
    assert numbers == list(range(numbers[0], 60))
    assert len(numbers) >= PAGES // (SEGMENT + 1) - 1


def test_records_span_non_contiguous_pages() -> None:
    memory = bytearray(SIZE)
    tape = Tape(memory)
    for number in range(1, 30):
        fill(tape, number)
    for segment in segments(memory):
        assert set(segment.notes) == {*b"state", segment.number}
        assert segment.notes.startswith(b"state")


def test_restarted_writer_appends_to_the_segments_of_a_crashed_one() -> None:
    memory = bytearray(SIZE)
    Tape(memory).begin(b"former")
    Tape(memory).begin(b"latter")
    assert [segment.notes for segment in segments(memory)] == [b"former", b"latter"]


def test_oversized_writes_stay_within_the_buffer() -> None:
    memory = bytearray(SIZE)
    tape = Tape(memory)
    tape.begin(b"state")
    for _ in range(3 * SIZE // len(NOTE)):
        tape.write(NOTE)
    tape.write(b"x" * 2 * SIZE)  # a single record that is larger than the buffer
    assert kept(memory) == [], "a segment without its first page is skipped"
    tape.begin(b"again")
    assert [segment.notes for segment in segments(memory)] == [b"again"]


def test_shared_memory_is_read_while_it_is_written() -> None:
    memory = memoryview(mmap(-1, SIZE))
    tape = Tape(memory)
    tape.begin(b"state")
    tape.write(NOTE)
    assert [segment.notes for segment in segments(memory)] == [b"state" + NOTE]
