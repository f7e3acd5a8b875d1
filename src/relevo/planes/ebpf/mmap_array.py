"""Exposes the values of a mappable BPF array as structures in memory shared with the programs.

Every mapped page adds to the process's memory usage, even if it is never accessed. Most arrays are far larger than their
contents, so they are mapped in chunks, on first access.
"""

from __future__ import annotations

import ctypes
import mmap
from collections.abc import Iterator
from typing import Final, Generic, TypeVar

from relevo.planes.ebpf.syscall import Map

PART: Final = mmap.PAGESIZE // 8
"""Values per chunk. Value sizes are multiples of 8 bytes, so a chunk is a whole number of pages (4 to 64 KiB each)."""

Value = TypeVar("Value", bound=ctypes.Structure)


class Slots(Generic[Value]):
    """The values of an array by index; ``kind`` is their structure. A write takes effect with the next packet."""

    def __init__(self, array: Map, kind: type[Value]) -> None:
        self._array = array
        self._kind = kind
        self._size = ctypes.sizeof(kind)
        self._parts: dict[int, mmap.mmap] = {}

    def __getitem__(self, number: int) -> Value:
        part, place = divmod(number, PART)
        memory = self._parts.get(part)
        if memory is None:
            memory = self._parts[part] = self._array.mapped(PART, first=part * PART)
        return self._kind.from_buffer(memory, place * self._size)

    def copies(self) -> Iterator[tuple[int, Value]]:
        """Yield the number and a copy of each value, without mapping them."""
        for first, memory in self._array.chunks(PART):
            for place in range(len(memory) // self._size):
                yield first + place, self._kind.from_buffer_copy(memory, place * self._size)
