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
