"""The bpf(2) system call, for the operations that do not use libbpf: pins, maps, test runs and links.

A command takes its arguments in one member of ``union bpf_attr``, and the kernel writes its results into the same fields. Each
member is declared here above the functions that use it, with the names from ``linux/bpf.h``. A declaration may be truncated,
because the kernel treats the remaining fields as 0. Pointers are plain integers, so the caller must keep their buffers alive
during the call.
"""

from __future__ import annotations

import contextlib
import enum
import errno
import mmap
import os
import threading
from collections.abc import Iterator
from ctypes import (
    CDLL,
    Array,
    Structure,
    addressof,
    byref,
    c_char,
    c_int32,
    c_uint32,
    c_uint64,
    create_string_buffer,
    get_errno,
    sizeof,
    string_at,
)
from pathlib import Path
from typing import Final, NamedTuple

from relevo.errors import PlaneError

_SYSCALL_NUMBERS: Final = {"x86_64": 321, "aarch64": 280, "riscv64": 280, "ppc64le": 361}
"""Only for little-endian architectures, which have the byte order of the compiled programs."""
_NO_SYSCALL: Final = -1
"""Used on all other architectures. The kernel returns ENOSYS, as a kernel without BPF does."""
_MACHINE: Final = os.uname().machine
_libc = CDLL(None, use_errno=True)

NETFILTER_PROGRAM: Final = 32  # BPF_PROG_TYPE_NETFILTER
NETFILTER_ATTACH: Final = 45  # BPF_NETFILTER
TCX_INGRESS: Final = 46
TCX_EGRESS: Final = 47
BPF_F_BEFORE: Final = 1 << 3  # run before all existing programs, because any of them could end the chain
ARRAY: Final = 2  # BPF_MAP_TYPE_ARRAY
_RING_BUFFER: Final = 27  # BPF_MAP_TYPE_RINGBUF
_MAX_GROWTH: Final = 512  # the bytes by which a packet may grow in a test run
_MAX_PROGRAMS_PER_HOOK: Final = 64  # BPF_MPROG_MAX


class Command(enum.IntEnum):
    """``enum bpf_cmd``."""

    MAP_CREATE = 0
    MAP_LOOKUP_ELEM = 1
    MAP_UPDATE_ELEM = 2
    MAP_DELETE_ELEM = 3
    MAP_GET_NEXT_KEY = 4
    OBJ_PIN = 6
    OBJ_GET = 7
    PROG_TEST_RUN = 10
    OBJ_GET_INFO_BY_FD = 15
    PROG_QUERY = 16
    MAP_LOOKUP_BATCH = 24
    MAP_UPDATE_BATCH = 26
    MAP_DELETE_BATCH = 27
    LINK_CREATE = 28
    LINK_UPDATE = 29


def bpf(command: int, attr: Structure, operation: str) -> int:
    """Run a command and return its result; ``OSError`` that names ``operation`` if it fails."""
    result: int = _libc.syscall(_SYSCALL_NUMBERS.get(_MACHINE, _NO_SYSCALL), command, byref(attr), sizeof(attr))
    if result < 0:
        number = get_errno()
        raise OSError(number, f"bpf {operation}: {os.strerror(number)}")
    return result


def as_plane_error(operation: str, error: OSError) -> PlaneError:
    """Return ``error`` as a ``PlaneError``, with a hint if a capability is missing."""
    if error.errno in (errno.EPERM, errno.EACCES):
        return PlaneError(
            f"{operation}: {error.strerror}", hint="the ebpf data plane requires CAP_BPF, CAP_PERFMON and CAP_NET_ADMIN, or root"
        )
    return PlaneError(f"{operation}: {error.strerror or error}")


class _MapCreateAttr(Structure):
    _fields_ = [(name, c_uint32) for name in ("map_type", "key_size", "value_size", "max_entries", "map_flags")]


def try_ring_buffer() -> None:
    """Create a ring buffer and close it; ``OSError`` without permission for BPF, or on kernels before 5.8."""
    os.close(bpf(Command.MAP_CREATE, _MapCreateAttr(map_type=_RING_BUFFER, max_entries=mmap.PAGESIZE), "create ring buffer"))


# -- operations common to maps, programs and links ---------------------------------------------------------------------


class _PinAttr(Structure):
    _fields_ = [("pathname", c_uint64), ("bpf_fd", c_uint32), ("file_flags", c_uint32)]


def pin(descriptor: int, path: str) -> None:
    """Pin an object at ``path`` in a BPF file system, so that it persists after this process exits."""
    name = create_string_buffer(os.fsencode(path))
    bpf(Command.OBJ_PIN, _PinAttr(pathname=addressof(name), bpf_fd=descriptor), f"pin {path}")


def replace_pin(descriptor: int, path: str) -> None:
    """Pin an object, replacing any existing pin, and close its descriptor."""
    try:
        Path(path).unlink(missing_ok=True)
        pin(descriptor, path)
    finally:
        os.close(descriptor)


def get(path: str) -> int:
    """Open a pinned object; return its descriptor."""
    name = create_string_buffer(os.fsencode(path))
    return bpf(Command.OBJ_GET, _PinAttr(pathname=addressof(name)), f"open {path}")


@contextlib.contextmanager
def opened(path: Path) -> Iterator[int]:
    descriptor = get(str(path))
    try:
        yield descriptor
    finally:
        os.close(descriptor)


class _InfoAttr(Structure):
    _fields_ = [("bpf_fd", c_uint32), ("info_len", c_uint32), ("info", c_uint64)]


def read_info(descriptor: int, info: Structure, operation: str) -> None:
    """Fill ``info`` with the beginning of an object's description, such as ``struct bpf_map_info``."""
    bpf(Command.OBJ_GET_INFO_BY_FD, _InfoAttr(bpf_fd=descriptor, info_len=sizeof(info), info=addressof(info)), operation)


# -- maps: the memory that this process shares with the eBPF programs ----------------------------------------------------

PER_CPU_TYPES: Final = frozenset((5, 6, 10))
"""BPF_MAP_TYPE_PERCPU_HASH, PERCPU_ARRAY and LRU_PERCPU_HASH: a lookup returns one value for every possible CPU."""
_MAPPABLE: Final = 1 << 10  # BPF_F_MMAPABLE


class _MapInfo(Structure):
    _fields_ = [(name, c_uint32) for name in ("type", "id", "key_size", "value_size", "max_entries", "map_flags")]


class _ElementAttr(Structure):
    _fields_ = [("map_fd", c_uint32), ("key", c_uint64), ("value", c_uint64)]  # MAP_GET_NEXT_KEY writes a key to ``value``


class _BatchAttr(Structure):
    _fields_ = [
        ("in_batch", c_uint64),  # points to the position at which to continue; 0 starts from the beginning
        ("out_batch", c_uint64),  # the kernel stores the position at which it stopped
        ("keys", c_uint64),
        ("values", c_uint64),
        ("count", c_uint32),
        ("map_fd", c_uint32),
    ]


class Map:
    """A BPF map, which owns its descriptor. Thread-safe. Its entries can be accessed in three ways:

        lookup, update, delete, keys                one entry per system call
        batches, chunks, update_many, delete_many   many entries per system call; ``chunks`` is not for per-CPU maps
        mapped                                      an array as memory, without system calls

    Keys and values are bytes; ``layout.py`` defines their structures. Multiple keys or values are passed concatenated.
    """

    def __init__(self, descriptor: int) -> None:
        info = _MapInfo()
        read_info(descriptor, info, "map info")
        self.descriptor = descriptor
        self.key_size: int = info.key_size
        self.value_size: int = info.value_size
        self.max_entries: int = info.max_entries
        self.is_mappable = bool(info.map_flags & _MAPPABLE)
        self._cpus = _possible_cpus() if info.type in PER_CPU_TYPES else 1
        self._stride = _padded(self.value_size) if info.type in PER_CPU_TYPES else self.value_size
        # The single-entry buffers are allocated once, because thousands of counters are looked up. The lock protects them.
        self._lock = threading.Lock()
        self._key = create_string_buffer(self.key_size or 1)  # a ring buffer has neither keys nor values
        self._value = create_string_buffer(self._stride * self._cpus)
        self._element = _ElementAttr(map_fd=descriptor, key=addressof(self._key), value=addressof(self._value))

    @classmethod
    def create(cls, map_type: int, key_size: int, value_size: int, max_entries: int, flags: int = 0) -> Map:
        return cls(bpf(Command.MAP_CREATE, _MapCreateAttr(map_type, key_size, value_size, max_entries, flags), "map create"))

    @classmethod
    def open(cls, path: str) -> Map:
        return cls(get(path))

    def close(self) -> None:
        os.close(self.descriptor)

    def redirect(self, other: Map) -> None:
        """Make this object and its descriptor refer to ``other``, a map of another size. Memory mappings keep the old map."""
        os.dup2(other.descriptor, self.descriptor, inheritable=False)
        self.max_entries = other.max_entries

    def lookup(self, key: bytes) -> bytes | None:
        """Return the value at ``key``, or ``None``. For a per-CPU map, the values of all CPUs are concatenated."""
        with self._lock:
            self._key.raw = key.ljust(len(self._key), b"\0")
            try:
                bpf(Command.MAP_LOOKUP_ELEM, self._element, "map lookup")
            except FileNotFoundError:
                return None
            return self._value.raw

    def per_cpu(self, key: bytes) -> list[bytes]:
        values = self.lookup(key) or bytes(len(self._value))
        return [values[begin : begin + self.value_size] for begin in range(0, len(values), self._stride)]

    def update(self, key: bytes, value: bytes) -> None:
        """Set the value at ``key``. In a per-CPU map, set it for every CPU."""
        with self._lock:
            self._key.raw = key.ljust(len(self._key), b"\0")
            self._value.raw = value.ljust(self._stride, b"\0") * self._cpus
            bpf(Command.MAP_UPDATE_ELEM, self._element, "map update")

    def delete(self, key: bytes) -> bool:
        """Remove ``key``; return whether it existed."""
        with self._lock:
            self._key.raw = key.ljust(len(self._key), b"\0")
            try:
                bpf(Command.MAP_DELETE_ELEM, _ElementAttr(map_fd=self.descriptor, key=addressof(self._key)), "map delete")
            except FileNotFoundError:
                return False
            return True

    def keys(self) -> Iterator[bytes]:
        """Yield the keys of a hash map. Do not delete during the iteration: the kernel restarts it after a deleted key."""
        key, next_key = create_string_buffer(self.key_size), create_string_buffer(self.key_size)
        attr = _ElementAttr(map_fd=self.descriptor, value=addressof(next_key))  # a null key requests the first key
        with contextlib.suppress(FileNotFoundError):  # the end of the map
            while True:
                bpf(Command.MAP_GET_NEXT_KEY, attr, "map next key")
                yield next_key.raw
                key.raw, attr.key = next_key.raw, addressof(key)

    def batches(self, entries: int) -> Iterator[tuple[bytes, bytes]]:
        """Yield the keys and the values of a map, up to ``entries`` at a time."""
        keys, values = _lazy_buffer(self.key_size * entries), _lazy_buffer(len(self._value) * entries)
        for count in self._read_into(keys, values, entries):
            yield string_at(keys, count * self.key_size), string_at(values, count * len(self._value))

    def chunks(self, entries: int) -> Iterator[tuple[int, memoryview]]:
        """Yield an array's values, up to ``entries`` at a time, with the index of the first. The next chunk overwrites them."""
        keys, values = create_string_buffer(self.key_size * entries), create_string_buffer(self.value_size * entries)
        for first, count in zip(range(0, self.max_entries, entries), self._read_into(keys, values, entries), strict=False):
            yield first, memoryview(values)[: count * self.value_size]

    def _read_into(self, keys: Array[c_char], values: Array[c_char], entries: int) -> Iterator[int]:
        """Fill the buffers with successive batches; yield the number of entries in each."""
        position = create_string_buffer(max(8, self.key_size))  # opaque: the number of a bucket, or a key
        attr = _BatchAttr(map_fd=self.descriptor, out_batch=addressof(position), keys=addressof(keys), values=addressof(values))
        is_last = False
        while not is_last:
            attr.count = entries
            try:
                bpf(Command.MAP_LOOKUP_BATCH, attr, "map batch lookup")
            except FileNotFoundError:  # ENOENT is returned together with the last entries
                is_last = True
            yield attr.count
            attr.in_batch = attr.out_batch

    def update_many(self, keys: bytes, values: bytes, count: int) -> None:
        self._change_many(Command.MAP_UPDATE_BATCH, keys, values, count)

    def delete_many(self, keys: bytes, count: int) -> None:
        """Remove ``count`` keys, all of which must exist."""
        self._change_many(Command.MAP_DELETE_BATCH, keys, b"", count)

    def _change_many(self, command: Command, keys: bytes, values: bytes, count: int) -> None:
        keys_in, values_in = create_string_buffer(keys), create_string_buffer(values)
        attr = _BatchAttr(map_fd=self.descriptor, keys=addressof(keys_in), values=addressof(values_in), count=count)
        bpf(command, attr, "map batch change")

    def mapped(self, entries: int | None = None, first: int = 0) -> mmap.mmap:
        """Return the values of a mappable array, or ``entries`` of them, as memory shared with the programs.

        The value at index ``first`` must be page-aligned. Every mapped page adds to the process's memory usage, even if it is
        never accessed.
        """
        stride = _padded(self.value_size)
        remaining = self.max_entries - first
        length = stride * (remaining if entries is None else min(entries, remaining))
        size = (length + mmap.PAGESIZE - 1) // mmap.PAGESIZE * mmap.PAGESIZE
        return mmap.mmap(self.descriptor, size, mmap.MAP_SHARED, mmap.PROT_READ | mmap.PROT_WRITE, offset=stride * first)


def _possible_cpus() -> int:
    """Return the number of possible CPUs, including offline and hot-pluggable ones. A per-CPU value has a slot for each."""
    with open("/sys/devices/system/cpu/possible") as file:  # such as 0-3,8-11
        last = file.read().strip().split(",")[-1].split("-")[-1]
    return int(last) + 1


def _lazy_buffer(size: int) -> Array[c_char]:
    """Return a buffer that uses memory only for the pages that the kernel writes, and releases it when it is freed.

    ``create_string_buffer`` would zero the whole buffer. Reading an empty map would then use a megabyte, which malloc(3) keeps.
    """
    return (c_char * size).from_buffer(mmap.mmap(-1, size, mmap.MAP_PRIVATE))


def _padded(size: int) -> int:
    """Return the kernel's stride for array values and per-CPU values."""
    return (size + 7) // 8 * 8


# -- programs ----------------------------------------------------------------------------------------------------------


class _ProgramInfo(Structure):
    _fields_ = [("type", c_uint32), ("id", c_uint32)]


def program_id(program: int) -> int:
    info = _ProgramInfo()
    read_info(program, info, "program info")
    return int(info.id)


class _TestRunAttr(Structure):
    _fields_ = [
        ("prog_fd", c_uint32),
        ("retval", c_uint32),
        ("data_size_in", c_uint32),
        ("data_size_out", c_uint32),
        ("data_in", c_uint64),
        ("data_out", c_uint64),
        ("repeat", c_uint32),
        ("duration", c_uint32),
        ("ctx_size_in", c_uint32),
        ("ctx_size_out", c_uint32),
        ("ctx_in", c_uint64),
    ]


class TestRun(NamedTuple):
    """A program's return value and the packet afterwards. ``duration_ns`` is the mean of all repeats."""

    value: int
    data: bytes
    duration_ns: int


def test_run(program: int, data: bytes, *, repeat: int = 1, context: bytes = b"") -> TestRun:
    """Run a program on a packet in the kernel; a run that a signal interrupts is repeated.

    ``context`` is a leading part of the program's context (``struct __sk_buff`` or ``struct xdp_md``).
    """
    packet_in, packet_out = create_string_buffer(data, len(data)), create_string_buffer(len(data) + _MAX_GROWTH)
    attr = _TestRunAttr(prog_fd=program, repeat=repeat, data_in=addressof(packet_in), data_size_in=len(data))
    if context:
        context_in = create_string_buffer(context, len(context))
        attr.ctx_in, attr.ctx_size_in = addressof(context_in), len(context)
    while True:
        attr.data_out, attr.data_size_out = addressof(packet_out), len(packet_out)
        with contextlib.suppress(InterruptedError):
            bpf(Command.PROG_TEST_RUN, attr, "test run")
            return TestRun(attr.retval, packet_out.raw[: attr.data_size_out], attr.duration)


# -- links: a link keeps a program attached for as long as it is open or pinned ----------------------------------------


class _NetfilterHook(Structure):
    _fields_ = [("pf", c_uint32), ("hooknum", c_uint32), ("priority", c_int32), ("flags", c_uint32)]


class _LinkCreateAttr(Structure):
    _fields_ = [
        ("prog_fd", c_uint32),
        ("target_ifindex", c_uint32),
        ("attach_type", c_uint32),
        ("flags", c_uint32),
        ("netfilter", _NetfilterHook),
    ]


def link_create(program: int, interface: int, attach_type: int, flags: int = 0) -> int:
    """Attach a program to an interface; return the link's descriptor."""
    attr = _LinkCreateAttr(prog_fd=program, target_ifindex=interface, attach_type=attach_type, flags=flags)
    return bpf(Command.LINK_CREATE, attr, "link create")


def netfilter_link(program: int, family: int, hook: int, priority: int, flags: int = 0) -> int:
    """Attach a program to a netfilter hook in this network namespace; return the link's descriptor."""
    attr = _LinkCreateAttr(prog_fd=program, attach_type=NETFILTER_ATTACH)
    attr.netfilter = _NetfilterHook(pf=family, hooknum=hook, priority=priority, flags=flags)
    return bpf(Command.LINK_CREATE, attr, "netfilter link")


class _NetfilterLinkInfo(Structure):
    _fields_ = [("type", c_uint32), ("id", c_uint32), ("prog_id", c_uint32), ("padding", c_uint32), ("netfilter", _NetfilterHook)]


def netfilter_position(link: int) -> tuple[int, int, int]:
    """Return the family, hook and priority with which a netfilter link was created."""
    info = _NetfilterLinkInfo()
    read_info(link, info, "link info")
    return info.netfilter.pf, info.netfilter.hooknum, info.netfilter.priority


class _LinkUpdateAttr(Structure):
    _fields_ = [("link_fd", c_uint32), ("new_prog_fd", c_uint32)]


def link_update(link: int, program: int) -> None:
    """Replace a link's program atomically."""
    bpf(Command.LINK_UPDATE, _LinkUpdateAttr(link_fd=link, new_prog_fd=program), "link update")


class _QueryAttr(Structure):
    _fields_ = [
        ("target_ifindex", c_uint32),
        ("attach_type", c_uint32),
        ("query_flags", c_uint32),
        ("attach_flags", c_uint32),
        ("prog_ids", c_uint64),
        ("prog_cnt", c_uint32),
        ("prog_attach_flags", c_uint64),
        ("link_ids", c_uint64),
        ("link_attach_flags", c_uint64),
        ("revision", c_uint64),  # unused, but the kernel writes it even past the end of a shorter structure (bpf_mprog_query)
    ]


def attached_programs(interface: int, attach_type: int) -> list[int]:
    """Return the IDs of the programs at a hook of an interface, in execution order."""
    ids = (c_uint32 * _MAX_PROGRAMS_PER_HOOK)()
    attr = _QueryAttr(target_ifindex=interface, attach_type=attach_type, prog_ids=addressof(ids), prog_cnt=len(ids))
    bpf(Command.PROG_QUERY, attr, "program query")
    return list(ids[: attr.prog_cnt])
