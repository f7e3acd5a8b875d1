"""The storage of the flight recorder: a fixed block of shared memory, which a worker writes and the supervisor reads.

The reader takes no lock and does not communicate with the writer, so the last records are readable even if the writer hangs or
has crashed.

    | header 0 | header 1 | … | page 0 | page 1 | …        a header: segment, position, decided, used (32 bits each)

A *segment* is the unit of replay: a snapshot of the node's state, followed by records. It consists of all pages whose headers
have its number, ordered by position. When no page is free, a whole segment is evicted: the oldest without decisions, or else the
oldest. Last week's takeover is therefore kept, while the idle hours since then are dropped.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import msgspec

Memory = bytearray | memoryview

PAGE: Final = 16 << 10
"""Page size in bytes. A small node's segment has only a few pages, so that there are many candidates for eviction."""
PAGES: Final = 31
SEGMENT_PAGES: Final = 4
"""Default number of pages per segment: an hour at one advert per second. A segment with a large snapshot gets more."""
_SEGMENT, _POSITION, _DECIDED, _USED, _WORDS = range(5)
"""The offsets of a header's words, and their number. Segment 0 marks a free page."""
_HEADERS: Final = 4 * _WORDS * PAGES
"""Size of all headers. They are contiguous, so that reading them touches no unused page, which would allocate memory."""
SIZE: Final = _HEADERS + PAGES * PAGE
"""Size for one process. The VRRP and balancer processes together use just under a megabyte."""
MAX_STATE: Final = SIZE * 3 // 4
_TRIES: Final = 10
"""Attempts to copy the memory without the writer starting a page during the copy."""


class RingBuffer:
    """The writer. It keeps the segments that a crashed predecessor has left in ``memory``."""

    def __init__(self, memory: Memory) -> None:
        self._bytes = memoryview(memory)
        self._headers = self._bytes[:_HEADERS].cast("I")
        self._segment = max(self._headers[_SEGMENT::_WORDS])
        self._header = 0  # the index of the current page's header
        self._position = 0  # the pages of the current segment so far
        self._start = self._at = self._end = 0  # the current page's start, write position and end
        self._max_pages = -1
        self.page_started = True
        """Set when a page is started, and cleared by the caller: ``is_full`` can have changed only then."""

    @property
    def is_full(self) -> bool:
        """Whether the segment is full, and the caller should begin a new one."""
        return self._position > self._max_pages

    def begin(self, state: bytes) -> None:
        """Begin a segment with a snapshot of the node's state, of at most ``MAX_STATE`` bytes."""
        self._segment += 1
        self._position = 0
        self._allocate_page()
        self.write(state)
        self._max_pages = max(SEGMENT_PAGES, self._position + 1)
        self.extend_limit()

    def extend_limit(self) -> None:
        """After a large record, let the segment grow to three times its size, but leave half of the pages for the next one."""
        self._max_pages = max(self._max_pages, min(3 * self._position, PAGES // 2))
        self.page_started = self.is_full  # this record's pages do not indicate a flood, but may have filled the segment

    def write(self, data: bytes) -> None:
        end = self._at + len(data)
        if end > self._end:
            self._write_over_pages(data)
            return
        self._bytes[self._at : end] = data
        self._at = end
        self._headers[self._header + _USED] = end - self._start  # last, so that a reader never sees bytes that are not written

    def mark_decided(self) -> None:
        """Mark this segment as containing decisions, so that it is evicted late."""
        self._headers[self._header + _DECIDED] = 1

    def _write_over_pages(self, data: bytes) -> None:
        while len(data) > (room := self._end - self._at):
            self.write(data[:room])
            data = data[room:]
            self._allocate_page()
        self.write(data)

    def _allocate_page(self) -> None:
        free = (page for page in range(PAGES) if not self._headers[_WORDS * page + _SEGMENT])
        page = next(free, None)
        if page is None:
            page = self._evict_segment()
        self._header = _WORDS * page
        self._start = self._at = _HEADERS + PAGE * page
        self._end = self._start + PAGE
        self._headers[self._header + _POSITION] = self._position
        self._headers[self._header + _DECIDED] = self._headers[self._header + _USED] = 0
        self._headers[self._header + _SEGMENT] = self._segment  # last: this makes the page visible to a reader
        self._position += 1
        self.page_started = True

    def _evict_segment(self) -> int:
        """Free the pages of the least valuable segment, and return one of them."""
        numbers, decided = self._headers[_SEGMENT::_WORDS].tolist(), self._headers[_DECIDED::_WORDS].tolist()
        candidates = sorted(set(numbers) - {self._segment})
        if not candidates:
            # The current segment has filled all pages. Its remainder gets a new number; readers skip it, as it has no snapshot.
            candidates = [self._segment]
            self._segment += 1
        if len(candidates) > 1:
            candidates.pop()  # keep the newest: it shows how the current state came about
        with_decisions = {number for number, is_decided in zip(numbers, decided, strict=True) if is_decided}
        evicted = min(candidates, key=lambda number: (number in with_decisions, number))
        pages = [page for page, number in enumerate(numbers) if number == evicted]
        for page in pages:
            self._headers[_WORDS * page + _SEGMENT] = 0
        return pages[0]


class Segment(msgspec.Struct, frozen=True):
    """The concatenated records of a segment. A gap in the numbers means that a segment was evicted."""

    number: int
    records: bytes


def segments(memory: Memory) -> Iterator[Segment]:
    """The reader: yield the segments that have their first page, oldest first."""
    copy = _consistent_copy(memory)
    headers = memoryview(copy)[:_HEADERS].cast("I")
    parts: dict[int, list[tuple[int, bytes]]] = {}
    for page in range(PAGES):
        number, position, _, used = headers[_WORDS * page : _WORDS * (page + 1)]
        start = _HEADERS + PAGE * page
        if number:
            parts.setdefault(number, []).append((position, copy[start : start + used]))
    for number in sorted(parts):
        positions, records = zip(*sorted(parts[number]), strict=True)
        if positions[0] == 0:
            yield Segment(number, b"".join(records))


def _consistent_copy(memory: Memory) -> bytes:
    """Copy the memory; try again if the writer has started a page meanwhile."""
    for _ in range(_TRIES):
        copy = bytes(memory)
        if _segment_numbers(copy) == _segment_numbers(memory):
            break
    return copy


def _segment_numbers(memory: Memory | bytes) -> list[int]:
    return memoryview(memory)[:_HEADERS].cast("I")[_SEGMENT::_WORDS].tolist()
