"""The bpf(2) system call, for what the plane does without libbpf: pins, links and test runs. Maps are in ``maps.py``.

A command takes its arguments in one member of ``union bpf_attr``, and the kernel writes its results into the same fields. Each
member is declared here above the functions that use it, with the names of ``linux/bpf.h``. It may end early: the kernel takes the
remaining fields for 0. Pointers are plain numbers, so the caller must keep their buffers alive during the call.
"""

from __future__ import annotations

import contextlib
import enum
import errno
import mmap
import os
from collections.abc import Iterator
from ctypes import CDLL, Structure, addressof, byref, c_int32, c_uint32, c_uint64, create_string_buffer, get_errno, sizeof
from pathlib import Path
from typing import Final, NamedTuple

from relevo.errors import PlaneError

_SYSCALL_NUMBERS: Final = {"x86_64": 321, "aarch64": 280, "riscv64": 280, "ppc64le": 361}
"""For the processors that have the byte order of our programs."""
_NO_SYSCALL: Final = -1
"""For all others: the kernel answers ENOSYS, as one without BPF does."""
_MACHINE: Final = os.uname().machine
_libc = CDLL(None, use_errno=True)

NETFILTER_PROGRAM: Final = 32  # BPF_PROG_TYPE_NETFILTER
NETFILTER_ATTACH: Final = 45  # BPF_NETFILTER
_RING_BUFFER: Final = 27  # BPF_MAP_TYPE_RINGBUF
_MOST_AT_A_HOOK: Final = 64  # BPF_MPROG_MAX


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
        return PlaneError(f"{operation}: {error.strerror}", hint="the ebpf plane needs CAP_BPF and CAP_NET_ADMIN (root has them)")
    return PlaneError(f"{operation}: {error.strerror or error}")


class _MapCreateAttr(Structure):
    _fields_ = [("map_type", c_uint32), ("key_size", c_uint32), ("value_size", c_uint32), ("max_entries", c_uint32)]


def try_ring_buffer() -> None:
    """Create a ring buffer and close it; ``OSError`` without permission for BPF, or on kernels before 5.8."""
    os.close(bpf(Command.MAP_CREATE, _MapCreateAttr(map_type=_RING_BUFFER, max_entries=mmap.PAGESIZE), "map of a ring buffer"))


# -- objects: maps, programs and links alike ---------------------------------------------------------------------------


class _PinAttr(Structure):
    _fields_ = [("pathname", c_uint64), ("bpf_fd", c_uint32), ("file_flags", c_uint32)]


def pin(descriptor: int, path: str) -> None:
    """Pin an object at ``path`` in a BPF file system, so that it outlives this process."""
    name = create_string_buffer(os.fsencode(path))
    bpf(Command.OBJ_PIN, _PinAttr(pathname=addressof(name), bpf_fd=descriptor), f"pin {path}")


def pin_in_place(descriptor: int, path: str) -> None:
    """Pin an object in place of a former one, and close it."""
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
    """Open a pinned object for the length of the context."""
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


# -- programs ----------------------------------------------------------------------------------------------------------


class _ProgramInfo(Structure):
    _fields_ = [("type", c_uint32), ("id", c_uint32)]


def program_number(program: int) -> int:
    """Return the number by which the kernel knows a program."""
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


def test_run(program: int, data: bytes, *, repeat: int = 1, room: int = 512, context: bytes = b"") -> TestRun:
    """Run a program on a packet in the kernel; a run that a signal interrupts is repeated.

    ``room`` is how much longer the packet may become. ``context`` is a leading part of the program's context
    (``struct __sk_buff`` or ``struct xdp_md``).
    """
    packet_in, packet_out = create_string_buffer(data, len(data)), create_string_buffer(len(data) + room)
    attr = _TestRunAttr(prog_fd=program, repeat=repeat, data_in=addressof(packet_in), data_size_in=len(data))
    if context:
        context_in = create_string_buffer(context, len(context))
        attr.ctx_in, attr.ctx_size_in = addressof(context_in), len(context)
    while True:
        attr.data_out, attr.data_size_out = addressof(packet_out), len(packet_out)
        with contextlib.suppress(InterruptedError):
            bpf(Command.PROG_TEST_RUN, attr, "test run")
            return TestRun(attr.retval, packet_out.raw[: attr.data_size_out], attr.duration)


# -- links: a link keeps a program at a hook for as long as it has a descriptor or a pin -------------------------------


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
    return bpf(Command.LINK_CREATE, attr, "link")


def netfilter_link(program: int, family: int, hook: int, priority: int, flags: int = 0) -> int:
    """Attach a program to a hook of netfilter in this network namespace; return the link's descriptor."""
    attr = _LinkCreateAttr(prog_fd=program, attach_type=NETFILTER_ATTACH)
    attr.netfilter = _NetfilterHook(pf=family, hooknum=hook, priority=priority, flags=flags)
    return bpf(Command.LINK_CREATE, attr, "netfilter link")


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
        ("revision", c_uint64),  # not used, but the kernel writes it even behind a shorter structure (bpf_mprog_query)
    ]


def attached_programs(interface: int, attach_type: int) -> list[int]:
    """Return the numbers of the programs at a hook of an interface, in the order in which they run."""
    numbers = (c_uint32 * _MOST_AT_A_HOOK)()
    attr = _QueryAttr(target_ifindex=interface, attach_type=attach_type, prog_ids=addressof(numbers), prog_cnt=len(numbers))
    bpf(Command.PROG_QUERY, attr, "query")
    return list(numbers[: attr.prog_cnt])
