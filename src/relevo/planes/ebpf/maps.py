"""BPF maps: the memory that this process shares with the eBPF programs. There are three ways to it:

    lookup, update, delete, keys                one entry in each system call
    batches, chunks, update_many, delete_many   many entries in each; not for per-CPU maps
    mapped                                      an array as memory, without system calls

Keys and values are bytes; ``layout.py`` has their structures. Many keys or values are passed as one string, end to end.
"""

from __future__ import annotations

import contextlib
import mmap
import os
import threading
from collections.abc import Iterator
from ctypes import Array, Structure, addressof, c_char, c_uint32, c_uint64, create_string_buffer, string_at
from typing import Final

from relevo.planes.ebpf.syscall import Command, bpf, get, read_info

PER_CPU_TYPES: Final = frozenset((5, 6, 10))
"""BPF_MAP_TYPE_PERCPU_HASH, PERCPU_ARRAY and LRU_PERCPU_HASH: a look-up returns one value for every possible CPU."""


class _MapInfo(Structure):
    _fields_ = [("type", c_uint32), ("id", c_uint32), ("key_size", c_uint32), ("value_size", c_uint32), ("max_entries", c_uint32)]


class _ElementAttr(Structure):
    _fields_ = [("map_fd", c_uint32), ("key", c_uint64), ("value", c_uint64)]  # MAP_GET_NEXT_KEY writes a key to ``value``


class _BatchAttr(Structure):
    _fields_ = [
        ("in_batch", c_uint64),  # points to where a listing goes on; 0 is its beginning
        ("out_batch", c_uint64),  # the kernel notes there where it has stopped
        ("keys", c_uint64),
        ("values", c_uint64),
        ("count", c_uint32),
        ("map_fd", c_uint32),
    ]


class Map:
    """A map by descriptor, which it owns. Thread-safe."""

    def __init__(self, descriptor: int) -> None:
        info = _MapInfo()
        read_info(descriptor, info, "map info")
        self.descriptor = descriptor
        self.key_size: int = info.key_size
        self.value_size: int = info.value_size
        self.max_entries: int = info.max_entries
        self._cpus = _possible_cpus() if info.type in PER_CPU_TYPES else 1
        self._stride = _padded(self.value_size) if info.type in PER_CPU_TYPES else self.value_size
        # The buffers for one entry are made once, because counters are looked up by the thousand. The lock guards them.
        self._lock = threading.Lock()
        self._key = create_string_buffer(self.key_size or 1)  # a ring buffer has neither keys nor values
        self._value = create_string_buffer(self._stride * self._cpus)
        self._element = _ElementAttr(map_fd=descriptor, key=addressof(self._key), value=addressof(self._value))

    @classmethod
    def open(cls, path: str) -> Map:
        """Open a pinned map."""
        return cls(get(path))

    def close(self) -> None:
        os.close(self.descriptor)

    def lookup(self, key: bytes) -> bytes | None:
        """Return the value at ``key``, or ``None``. A per-CPU value is the values of all CPUs, end to end."""
        with self._lock:
            self._key.raw = key.ljust(len(self._key), b"\0")
            try:
                bpf(Command.MAP_LOOKUP_ELEM, self._element, "look-up")
            except FileNotFoundError:
                return None
            return self._value.raw

    def per_cpu(self, key: bytes) -> list[bytes]:
        """Return each CPU's value at ``key``."""
        values = self.lookup(key) or bytes(len(self._value))
        return [values[begin : begin + self.value_size] for begin in range(0, len(values), self._stride)]

    def update(self, key: bytes, value: bytes) -> None:
        """Set the value at ``key``; of a per-CPU map, every CPU's."""
        with self._lock:
            self._key.raw = key.ljust(len(self._key), b"\0")
            self._value.raw = value.ljust(self._stride, b"\0") * self._cpus
            bpf(Command.MAP_UPDATE_ELEM, self._element, "update")

    def delete(self, key: bytes) -> bool:
        """Remove ``key``; False when it was not there."""
        with self._lock:
            self._key.raw = key.ljust(len(self._key), b"\0")
            try:
                bpf(Command.MAP_DELETE_ELEM, _ElementAttr(map_fd=self.descriptor, key=addressof(self._key)), "delete")
            except FileNotFoundError:
                return False
            return True

    def keys(self) -> Iterator[bytes]:
        """Yield the keys of a hash map. Do not delete meanwhile: after a key that is gone, the kernel starts over."""
        key, next_key = create_string_buffer(self.key_size), create_string_buffer(self.key_size)
        attr = _ElementAttr(map_fd=self.descriptor, value=addressof(next_key))  # without a key, the first one is next
        with contextlib.suppress(FileNotFoundError):  # there is no next one
            while True:
                bpf(Command.MAP_GET_NEXT_KEY, attr, "next key")
                yield next_key.raw
                key.raw, attr.key = next_key.raw, addressof(key)

    def batches(self, entries: int) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys and the values of a hash or trie, up to ``entries`` at a time."""
        keys, values = _untouched_buffer(self.key_size * entries), _untouched_buffer(self.value_size * entries)
        for count in self._read_into(keys, values, entries):
            yield string_at(keys, count * self.key_size), string_at(values, count * self.value_size)

    def chunks(self, entries: int) -> Iterator[tuple[int, memoryview]]:
        """Yield an array's values, up to ``entries`` at a time, with the index of the first. The next chunk overwrites them."""
        keys, values = create_string_buffer(self.key_size * entries), create_string_buffer(self.value_size * entries)
        for first, count in zip(range(0, self.max_entries, entries), self._read_into(keys, values, entries), strict=False):
            yield first, memoryview(values)[: count * self.value_size]

    def _read_into(self, keys: Array[c_char], values: Array[c_char], entries: int) -> Iterator[int]:
        """Fill the buffers with one batch after the other; yield how many entries each has."""
        position = create_string_buffer(max(8, self.key_size))  # opaque: the number of a bucket, or a key
        attr = _BatchAttr(map_fd=self.descriptor, out_batch=addressof(position), keys=addressof(keys), values=addressof(values))
        is_last = False
        while not is_last:
            attr.count = entries
            try:
                bpf(Command.MAP_LOOKUP_BATCH, attr, "batch look-up")
            except FileNotFoundError:  # it comes with the last entries
                is_last = True
            yield attr.count
            attr.in_batch = attr.out_batch

    def update_many(self, keys: bytes, values: bytes, count: int) -> None:
        """Set the values at ``count`` keys."""
        self._change_many(Command.MAP_UPDATE_BATCH, keys, values, count)

    def delete_many(self, keys: bytes, count: int) -> None:
        """Remove ``count`` keys, all of which must exist."""
        self._change_many(Command.MAP_DELETE_BATCH, keys, b"", count)

    def _change_many(self, command: Command, keys: bytes, values: bytes, count: int) -> None:
        keys_in, values_in = create_string_buffer(keys), create_string_buffer(values)
        attr = _BatchAttr(map_fd=self.descriptor, keys=addressof(keys_in), values=addressof(values_in), count=count)
        bpf(command, attr, "batch")

    def mapped(self, entries: int | None = None, first: int = 0) -> mmap.mmap:
        """Return the values of a mappable array, or ``entries`` of them, as memory shared with the programs.

        The value of index ``first`` has to begin a page. Every mapped page counts as memory of the process, also those that
        nothing touches.
        """
        stride = _padded(self.value_size)
        remaining = self.max_entries - first
        length = stride * (remaining if entries is None else min(entries, remaining))
        size = (length + mmap.PAGESIZE - 1) // mmap.PAGESIZE * mmap.PAGESIZE
        return mmap.mmap(self.descriptor, size, mmap.MAP_SHARED, mmap.PROT_READ | mmap.PROT_WRITE, offset=stride * first)


def _possible_cpus() -> int:
    """Return the number of CPUs for which a per-CPU value has room: also of those that are off, or could be plugged in."""
    with open("/sys/devices/system/cpu/possible") as file:  # such as 0-3,8-11
        last = file.read().strip().split(",")[-1].split("-")[-1]
    return int(last) + 1


def _untouched_buffer(size: int) -> Array[c_char]:
    """Return a buffer of which only the pages that the kernel fills take memory, and only while it lives.

    ``create_string_buffer`` would write zeros to all of it: a megabyte for reading an empty map, which malloc(3) then keeps.
    """
    return (c_char * size).from_buffer(mmap.mmap(-1, size, mmap.MAP_PRIVATE))


def _padded(size: int) -> int:
    """Return how far apart values of an array, and those of CPUs, are in the kernel."""
    return (size + 7) // 8 * 8
