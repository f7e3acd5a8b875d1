"""The arrays that the daemon shares with the eBPF programs: their mapping into memory, and the allocation of their entries.

Every mapped page adds to the process's memory usage, even if it is never accessed. Most arrays are far larger than their
contents, so they are mapped in chunks, on first access.

``Allocator`` allocates ranges of entries, ``SlotAllocator`` single slots. Both prefer the start of the array, so that few
chunks are mapped.
"""

from __future__ import annotations

import ctypes
import itertools
import mmap
from collections import OrderedDict
from collections.abc import Collection, Iterator
from typing import Final, Generic, TypeVar

from relevo.planes.ebpf.syscall import Map

# -- mapping -----------------------------------------------------------------------------------------------------------

CHUNK: Final = mmap.PAGESIZE // 8
"""Values per chunk. Value sizes are multiples of 8 bytes, so a chunk is a whole number of pages (4 to 64 KiB each)."""

Value = TypeVar("Value", bound=ctypes.Structure)


class MmapArray(Generic[Value]):
    """The values of an array by index; ``value_type`` is their structure. A write takes effect with the next packet."""

    def __init__(self, array: Map, value_type: type[Value]) -> None:
        self._array = array
        self._value_type = value_type
        self._size = ctypes.sizeof(value_type)
        self._chunks: dict[int, mmap.mmap] = {}
        self._entries = array.max_entries

    def __getitem__(self, number: int) -> Value:
        if self._entries != self._array.max_entries:  # a larger map has replaced the array (``resize_maps.py``)
            self._chunks, self._entries = {}, self._array.max_entries
        chunk, index = divmod(number, CHUNK)
        memory = self._chunks.get(chunk)
        if memory is None:
            memory = self._chunks[chunk] = self._array.mapped(CHUNK, first=chunk * CHUNK)
        return self._value_type.from_buffer(memory, index * self._size)

    def copies(self) -> Iterator[tuple[int, Value]]:
        """Yield the number and a copy of each value, without mapping them."""
        for first, memory in self._array.chunks(CHUNK):
            for index in range(len(memory) // self._size):
                yield first + index, self._value_type.from_buffer_copy(memory, index * self._size)


def clear_value(value: ctypes.Structure) -> None:
    ctypes.memset(ctypes.byref(value), 0, ctypes.sizeof(value))


# -- allocation --------------------------------------------------------------------------------------------------------


class Allocator:
    """Allocates the lowest range that fits. A freed one is reused only after ``reclaim``: a CPU may still be reading it."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._free = [range(size)]  # sorted; adjacent ranges are merged
        self._pending: list[range] = []  # freed since the last ``reclaim``

    def allocate(self, count: int) -> int | None:
        """Return the first of ``count`` adjacent entries, or ``None`` when there is no such range."""
        for index, free in enumerate(self._free):
            if len(free) >= count:
                self._replace(index, free[count:])
                return free.start
        return None

    def has_room(self, count: int) -> bool:
        return any(len(free) >= count for free in self._free)

    def reserve(self, first: int, count: int) -> None:
        """Mark a range as in use. ``ValueError`` if it is not free."""
        for index, free in enumerate(self._free):
            if free.start <= first and first + count <= free.stop:
                self._replace(index, range(free.start, first), range(first + count, free.stop))
                return
        raise ValueError(f"range {first}+{count} is reserved twice")

    def _replace(self, index: int, *remainders: range) -> None:
        self._free[index : index + 1] = [remainder for remainder in remainders if remainder]

    def free(self, first: int, count: int) -> None:
        if count:
            self._pending.append(range(first, first + count))

    def extend(self, size: int) -> None:
        """Add the entries of an array that has grown to ``size``. They are available after ``reclaim``."""
        self.free(self._size, size - self._size)
        self._size = size

    def reclaim(self) -> None:
        merged: list[range] = []
        for free in sorted(self._free + self._pending, key=lambda entries: entries.start):
            if merged and merged[-1].stop == free.start:
                merged[-1] = range(merged[-1].start, free.stop)
            else:
                merged.append(free)
        self._free, self._pending = merged, []


class SlotAllocator:
    """The free slots of an array: those from ``first`` up to ``end`` that are not in ``used``.

    Unused slots are allocated first, then the slot that has been free longest, so that a returning owner can reuse its slot.
    """

    def __init__(self, first: int, end: int, used: Collection[int]) -> None:
        self._end = end
        self._unused = (number for number in itertools.count(first) if number not in used)
        self._unused_count = end - first - len(used)
        self._freed: OrderedDict[int, None] = OrderedDict()

    def __len__(self) -> int:
        return self._unused_count + len(self._freed)

    def allocate(self) -> int:
        """Allocate a slot; ``IndexError`` if none is free."""
        if self._unused_count:
            self._unused_count -= 1
            return next(self._unused)
        if not self._freed:
            raise IndexError("cannot allocate a slot: the eBPF array is full")
        return self._freed.popitem(last=False)[0]

    def extend(self, end: int) -> None:
        """Add the slots of an array that has grown to ``end`` entries."""
        self._unused_count += end - self._end
        self._end = end

    def release(self, number: int) -> None:
        self._freed[number] = None

    def reallocate(self, number: int) -> None:
        """Allocate a specific slot that was released and is still free."""
        del self._freed[number]
