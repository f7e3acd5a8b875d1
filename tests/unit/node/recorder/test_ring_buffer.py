"""The memory of a recorder: what is given up when it is full, and who can read it when."""

from __future__ import annotations

from mmap import mmap

from relevo.node.recorder.ring_buffer import PAGES, SEGMENT, SIZE, Tape, segments

NOTE = b"n" * 100


def fill(tape: Tape, number: int, *, decides: bool = False) -> None:
    """Write a whole segment, whose notes have its number."""
    tape.begin(b"state")
    while not tape.is_long:
        tape.write(bytes((number,)) * 100)
        if decides:
            tape.mark()


def kept(memory: bytearray) -> list[int]:
    return [segment.number for segment in segments(memory)]


def test_quiet_times_are_given_up_before_those_in_which_something_was_decided() -> None:
    memory = bytearray(SIZE)
    tape = Tape(memory)
    for number in range(1, 100):
        fill(tape, number, decides=number in (3, 50))
    assert kept(memory)[:2] == [3, 50]
    assert kept(memory)[-2:] == [98, 99], "the last ones stay in any case"


def test_of_eventful_times_the_oldest_are_given_up() -> None:
    memory = bytearray(SIZE)
    tape = Tape(memory)
    for number in range(1, 60):
        fill(tape, number, decides=True)
    numbers = kept(memory)
    assert numbers == list(range(numbers[0], 60))
    assert len(numbers) >= PAGES // (SEGMENT + 1) - 1


def test_notes_go_on_over_pages_that_lie_anywhere() -> None:
    memory = bytearray(SIZE)
    tape = Tape(memory)
    for number in range(1, 30):
        fill(tape, number)
    for segment in segments(memory):
        assert set(segment.notes) == {*b"state", segment.number}
        assert segment.notes.startswith(b"state")


def test_a_successor_writes_behind_a_process_that_has_died() -> None:
    memory = bytearray(SIZE)
    Tape(memory).begin(b"former")
    Tape(memory).begin(b"latter")
    assert [segment.notes for segment in segments(memory)] == [b"former", b"latter"]


def test_nothing_is_written_beside_the_memory_whatever_comes() -> None:
    memory = bytearray(SIZE)
    tape = Tape(memory)
    tape.begin(b"state")
    for _ in range(3 * SIZE // len(NOTE)):
        tape.write(NOTE)
    tape.write(b"x" * 2 * SIZE)  # a single note that is larger than everything
    assert kept(memory) == [], "what has no beginning is not read"
    tape.begin(b"again")
    assert [segment.notes for segment in segments(memory)] == [b"again"]


def test_shared_memory_is_read_while_it_is_written() -> None:
    memory = memoryview(mmap(-1, SIZE))
    tape = Tape(memory)
    tape.begin(b"state")
    tape.write(NOTE)
    assert [segment.notes for segment in segments(memory)] == [b"state" + NOTE]
