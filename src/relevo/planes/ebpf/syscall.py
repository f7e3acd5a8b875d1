"""The bpf(2) commands that the plane needs without libbpf: pins, map values, test runs, links.

Each command has its own view of ``union bpf_attr``: some fields from its beginning on, as ``linux/bpf.h`` lists them. The formats
below are these fields, and the kernel writes its results into the same places. It refuses a command if anything behind its last
field is not 0, so that a longer format does not serve a shorter command.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import mmap
import os
import threading
from collections.abc import Iterator
from struct import Struct
from typing import Final, NamedTuple

from relevo.errors import PlaneError

_NUMBER: Final = {"x86_64": 321, "aarch64": 280, "riscv64": 280, "ppc64le": 361}
"""Of the system call, where the byte order is that of the programs. On others the kernel is asked for one that it lacks."""
_NO_CALL: Final = -1
_MACHINE: Final = os.uname().machine
_libc = ctypes.CDLL(None, use_errno=True)

# enum bpf_cmd
_MAP_CREATE = 0
_MAP_LOOKUP, _MAP_UPDATE, _MAP_DELETE, _MAP_NEXT = 1, 2, 3, 4
_OBJ_PIN, _OBJ_GET = 6, 7
_TEST_RUN = 10
_INFO, _QUERY = 15, 16
_LOOKUP_BATCH, _UPDATE_BATCH, _DELETE_BATCH = 24, 26, 27
_LINK_CREATE, _LINK_UPDATE = 28, 29

_RING_BUFFER: Final = 27
"""BPF_MAP_TYPE_RINGBUF."""

# The members of ``union bpf_attr``, each with its fields as linux/bpf.h calls them.
_PIN: Final = Struct("<QI")
"""pathname, bpf_fd"""
_ELEMENT: Final = Struct("<I4xQQ")
"""map_fd, key, value or next_key"""
_KEY: Final = Struct("<I4xQ")
"""map_fd, key"""
_BATCH: Final = Struct("<QQQQII")
"""in_batch, out_batch, keys, values, count, map_fd"""
_RUN: Final = Struct("<IIIIQQIIIIQ")
"""prog_fd, retval, data_size_in, data_size_out, data_in, data_out, repeat, duration, ctx_size_in, ctx_size_out, ctx_in"""
_OBJECT_INFO: Final = Struct("<IIQ")
"""bpf_fd, info_len, info"""
_HOOK: Final = Struct("<IIIIQI")
"""target_ifindex, attach_type, query_flags, attach_flags, prog_ids, prog_cnt"""

NETFILTER_PROGRAM: Final = 32
NETFILTER_ATTACH: Final = 45
MOST_AT_A_HOOK: Final = 64
"""BPF_MPROG_MAX: the kernel attaches no more."""

PERCPU_TYPES: Final = frozenset((5, 6, 10))
"""Per-CPU hash, array and LRU hash: a look-up returns one value for every possible CPU."""


class _Attr(ctypes.Structure):
    """``union bpf_attr``, with room for the fields of every command here."""

    _fields_ = [("raw", ctypes.c_uint8 * 128)]


def _attributes(fields: bytes) -> _Attr:
    attr = _Attr()
    ctypes.memmove(attr.raw, fields, len(fields))
    return attr


def _execute(command: int, attr: _Attr, operation: str) -> int:
    """Return a command's result; ``attr`` then has what the kernel has written. ``OSError`` when it fails."""
    result: int = _libc.syscall(_NUMBER.get(_MACHINE, _NO_CALL), command, ctypes.byref(attr), ctypes.sizeof(attr))
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, f"bpf {operation}: {os.strerror(number)}")
    return result


def _call(command: int, fields: bytes, operation: str) -> int:
    return _execute(command, _attributes(fields), operation)


def _u32(*numbers: int) -> bytes:
    return b"".join((number & 0xFFFFFFFF).to_bytes(4, "little") for number in numbers)


# -- pins --------------------------------------------------------------------------------------------------------------


def pin(descriptor: int, path: str) -> None:
    """Pin an object at ``path`` in a BPF file system."""
    name = ctypes.create_string_buffer(os.fsencode(path))
    _call(_OBJ_PIN, _PIN.pack(ctypes.addressof(name), descriptor), f"pin {path}")


def pin_in_place(descriptor: int, path: str) -> None:
    """Pin an object in place of a former one, and close it."""
    try:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)
        pin(descriptor, path)
    finally:
        os.close(descriptor)


def get(path: str) -> int:
    """Open a pinned object; return its descriptor."""
    name = ctypes.create_string_buffer(os.fsencode(path))
    return _call(_OBJ_GET, _PIN.pack(ctypes.addressof(name), 0), f"open {path}")


# -- maps --------------------------------------------------------------------------------------------------------------


def possible_cpus() -> int:
    """Return the number of CPUs for which a per-CPU value has room: also of those that are off, or could be plugged in."""
    with open("/sys/devices/system/cpu/possible") as file:
        last = file.read().strip().split(",")[-1].split("-")[-1]
    return int(last) + 1


class Map:
    """A map by descriptor, which it owns. Keys and values are bytes. Thread-safe.

    The methods for many entries at once are not for per-CPU maps: their buffers have room for one value a key.
    """

    key_size: int
    value_size: int
    max_entries: int

    def __init__(self, descriptor: int) -> None:
        self.descriptor = descriptor
        info = ctypes.create_string_buffer(80)
        _call(_INFO, _OBJECT_INFO.pack(descriptor, len(info), ctypes.addressof(info)), "map info")
        kind, _, self.key_size, self.value_size, self.max_entries = Struct("<5I").unpack_from(info)
        self._cpus = possible_cpus() if kind in PERCPU_TYPES else 1
        self._stride = _padded(self.value_size) if kind in PERCPU_TYPES else self.value_size
        self._key = ctypes.create_string_buffer(self.key_size or 1)  # a ring buffer has neither keys nor values
        self._value = ctypes.create_string_buffer(self._stride * self._cpus)
        # Made once: counters are looked up by the thousand.
        self._element = _attributes(_ELEMENT.pack(descriptor, ctypes.addressof(self._key), ctypes.addressof(self._value)))
        self._lock = threading.Lock()  # of the two buffers

    @classmethod
    def open(cls, path: str) -> Map:
        """Open a pinned map."""
        return cls(get(path))

    def close(self) -> None:
        """Close the descriptor."""
        os.close(self.descriptor)

    def lookup(self, key: bytes) -> bytes | None:
        """Return the value at ``key``, or ``None``. A per-CPU value is the values of all CPUs in a row."""
        with self._lock:
            self._key.raw = key.ljust(len(self._key), b"\0")
            try:
                _execute(_MAP_LOOKUP, self._element, "look-up")
            except FileNotFoundError:
                return None
            return self._value.raw

    def per_cpu(self, key: bytes) -> list[bytes]:
        """Return each CPU's value at ``key``."""
        raw = self.lookup(key) or bytes(self._stride * self._cpus)
        return [raw[i * self._stride : i * self._stride + self.value_size] for i in range(self._cpus)]

    def update(self, key: bytes, value: bytes) -> None:
        """Set the value at ``key``; of a per-CPU map, every CPU's."""
        with self._lock:
            self._key.raw = key.ljust(len(self._key), b"\0")
            self._value.raw = value.ljust(self._stride, b"\0") * self._cpus
            _execute(_MAP_UPDATE, self._element, "update")

    def delete(self, key: bytes) -> bool:
        """Remove ``key``; False when it was not there."""
        with self._lock:
            self._key.raw = key.ljust(len(self._key), b"\0")
            try:
                _call(_MAP_DELETE, _KEY.pack(self.descriptor, ctypes.addressof(self._key)), "delete")
            except FileNotFoundError:
                return False
            return True

    def keys(self) -> Iterator[bytes]:
        """Yield the keys of a hash map. Who deletes some of them makes a list first: after a key that is gone, the kernel begins
        at the first one again.
        """
        key, following = ctypes.create_string_buffer(self.key_size), ctypes.create_string_buffer(self.key_size)
        before = 0  # no key: the first one is next
        while True:
            try:
                _call(_MAP_NEXT, _ELEMENT.pack(self.descriptor, before, ctypes.addressof(following)), "next key")
            except FileNotFoundError:
                return
            yield following.raw
            key.raw, before = following.raw, ctypes.addressof(key)

    def batches(self, entries: int) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys and values of a hash or trie, up to ``entries`` at a time, each in a row."""
        keys, values = _untouched_buffer(self.key_size * entries), _untouched_buffer(self.value_size * entries)
        place = ctypes.create_string_buffer(max(8, self.key_size))  # the number of a bucket, or a key: the kernel's own affair
        before, ended = 0, False
        while not ended:
            addresses = (before, *map(ctypes.addressof, (place, keys, values)))
            attr = _attributes(_BATCH.pack(*addresses, entries, self.descriptor))
            try:
                _execute(_LOOKUP_BATCH, attr, "batch look-up")
            except FileNotFoundError:  # these are the last ones
                ended = True
            *_, count, _ = _BATCH.unpack_from(attr.raw)
            yield ctypes.string_at(keys, count * self.key_size), ctypes.string_at(values, count * self.value_size)
            before = ctypes.addressof(place)

    def chunks(self, entries: int) -> Iterator[tuple[int, memoryview]]:
        """Yield an array's values in chunks of up to ``entries``: index of the first, and the bytes, which the next chunk
        overwrites.
        """
        keys, values = ctypes.create_string_buffer(4 * entries), ctypes.create_string_buffer(self.value_size * entries)
        place = ctypes.create_string_buffer(8)
        before = 0
        for first in range(0, self.max_entries, entries):
            addresses = (before, *map(ctypes.addressof, (place, keys, values)))
            with contextlib.suppress(FileNotFoundError):  # the last chunk
                _call(_LOOKUP_BATCH, _BATCH.pack(*addresses, entries, self.descriptor), "batch look-up")
            yield first, memoryview(values)[: min(entries, self.max_entries - first) * self.value_size]
            before = ctypes.addressof(place)

    def update_many(self, keys: bytes, values: bytes, count: int) -> None:
        """Set the values at ``count`` keys, which are in a row."""
        self._change_many(_UPDATE_BATCH, keys, values, count)

    def delete_many(self, keys: bytes, count: int) -> None:
        """Remove keys, which are in a row; all of them are there."""
        self._change_many(_DELETE_BATCH, keys, b"", count)

    def _change_many(self, command: int, keys: bytes, values: bytes, count: int) -> None:
        buffers = ctypes.create_string_buffer(keys, len(keys)), ctypes.create_string_buffer(values, len(values) or 1)
        _call(command, _BATCH.pack(0, 0, *map(ctypes.addressof, buffers), count, self.descriptor), "batch")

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


def _untouched_buffer(size: int) -> ctypes.Array[ctypes.c_char]:
    """Return a buffer of which only the pages that the kernel fills take memory, and only while it lives.

    ``create_string_buffer`` would write zeros to all of it: a megabyte for reading an empty map, which malloc(3) then keeps.
    """
    return (ctypes.c_char * size).from_buffer(mmap.mmap(-1, size, mmap.MAP_PRIVATE))


def _padded(size: int) -> int:
    """Return how far apart values of an array, and those of CPUs, are in the kernel."""
    return (size + 7) // 8 * 8


# -- programs and links ------------------------------------------------------------------------------------------------


class TestRun(NamedTuple):
    """A program's return value and the packet afterwards. ``duration_ns`` is the mean of all repeats."""

    value: int
    data: bytes
    duration_ns: int


def test_run(program: int, data: bytes, *, repeat: int = 1, room: int = 512, context: bytes = b"") -> TestRun:
    """Run a program on a packet in the kernel; a run that a signal interrupts is repeated.

    ``room`` is how much longer the packet may become. ``context`` is a leading part of the program's context
    (``struct __sk_buff`` or ``struct xdp_md``).
    """
    packet = ctypes.create_string_buffer(data, len(data))
    after = ctypes.create_string_buffer(len(data) + room)
    head = ctypes.create_string_buffer(context, len(context)) if context else None
    packets = len(data), len(after), ctypes.addressof(packet), ctypes.addressof(after)
    fields = _RUN.pack(program, 0, *packets, repeat, 0, len(context), 0, ctypes.addressof(head) if head else 0)
    while True:
        attr = _attributes(fields)
        try:
            _execute(_TEST_RUN, attr, "test run")
            break
        except InterruptedError:
            continue
    _, value, _, length, _, _, _, duration, *_ = _RUN.unpack_from(attr.raw)
    return TestRun(value, after.raw[:length], duration)


def link_create(program: int, interface: int, attach_type: int, flags: int = 0) -> int:
    """Attach a program to an interface; the attachment lives as long as the returned descriptor or a pin of it."""
    return _call(_LINK_CREATE, _u32(program, interface, attach_type, flags), "link")


def netfilter_link(program: int, family: int, hook: int, priority: int, flags: int = 0) -> int:
    """Attach a program to a hook of netfilter in this network namespace."""
    return _call(_LINK_CREATE, _u32(program, 0, NETFILTER_ATTACH, 0, family, hook, priority, flags), "netfilter link")


def link_update(link: int, program: int) -> None:
    """Replace a link's program atomically."""
    _call(_LINK_UPDATE, _u32(link, program), "link update")


def _info(descriptor: int, field: int, operation: str) -> int:
    """Return a number of what the kernel says of a program or link: the first ones are of 32 bits each."""
    info = ctypes.create_string_buffer(64)
    _call(_INFO, _OBJECT_INFO.pack(descriptor, len(info), ctypes.addressof(info)), f"{operation} info")
    return int(Struct("<3I").unpack_from(info)[field])


def program_number(program: int) -> int:
    """Return the number by which the kernel knows a program."""
    return _info(program, 1, "program")


def attached_programs(interface: int, attach_type: int) -> list[int]:
    """Return the numbers of the programs at a hook of an interface, the first to run first."""
    numbers = (ctypes.c_uint32 * MOST_AT_A_HOOK)()
    attr = _attributes(_HOOK.pack(interface, attach_type, 0, 0, ctypes.addressof(numbers), MOST_AT_A_HOOK))
    _execute(_QUERY, attr, "query")
    *_, count = _HOOK.unpack_from(attr.raw)
    return list(numbers[:count])


# -- what the system allows --------------------------------------------------------------------------------------------


def try_ring_buffer() -> None:
    """Create a ring buffer and close it; ``OSError`` without permission for BPF, or on kernels before 5.8."""
    os.close(_call(_MAP_CREATE, _u32(_RING_BUFFER, 0, 0, mmap.PAGESIZE), "map of a ring buffer"))


def as_plane_error(operation: str, error: OSError) -> PlaneError:
    """Return ``error`` as a ``PlaneError``, with a hint if a capability is missing."""
    if error.errno in (errno.EPERM, errno.EACCES):
        return PlaneError(f"{operation}: {error.strerror}", hint="the ebpf plane needs CAP_BPF and CAP_NET_ADMIN (root has them)")
    return PlaneError(f"{operation}: {error.strerror or error}")
