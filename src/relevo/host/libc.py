"""ctypes wrappers for C library calls that Python 3.11 does not provide, or not in every build. A failed call raises ``OSError``.

Portable builds of Python, such as those of conda and uv, are compiled against old headers. Their ``os`` module lacks functions
that the running kernel and C library have.
"""

from __future__ import annotations

import contextlib
import ctypes
import gc
import os
import resource
import signal
import sys
from pathlib import Path
from typing import Final

CLONE_NEWNS: Final = 0x00020000
CLONE_NEWUSER: Final = 0x10000000
CLONE_NEWNET: Final = 0x40000000
_MS_REC: Final = 0x4000
_MS_PRIVATE: Final = 1 << 18
_MCL_CURRENT: Final = 1
_MCL_FUTURE: Final = 2
_PR_SET_PDEATHSIG: Final = 1
_PR_SET_NO_NEW_PRIVS: Final = 38
_PR_SET_KEEPCAPS: Final = 8
_PR_SET_NAME: Final = 15
_PR_CAPBSET_READ: Final = 23
_PR_CAPBSET_DROP: Final = 24
MAX_CAPABILITY: Final = 63
_CAPABILITY_VERSION_3: Final = 0x20080522
_MFD_CLOEXEC: Final = 1
SPLICE_F_MOVE: Final = 1
SPLICE_F_NONBLOCK: Final = 2
SIOCOUTQ: Final = 0x5411
SIOCATMARK: Final = 0x8905
_SYS_PIDFD_OPEN: Final = 434
"""The system call has this number on x86, Arm, RISC-V, POWER and s390. glibc has a wrapper only from version 2.36."""
_M_ARENA_MAX: Final = -8
"""Maximum number of malloc arenas (mallopt(3))."""
_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_LARGE_BLOCK: Final = 1 << 19
"""A block of this size is returned to the system when it is freed. asyncio allocates half as much for each read."""
_GAP_FILLERS: Final = 4096
"""Chunks of 32 bytes: more than the 80 kB of gaps that the imports leave, and at most 128 kB if there are none."""

_libc = ctypes.CDLL(None, use_errno=True)


def _check(result: int, call: str) -> int:
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, f"{call}: {os.strerror(number)}")
    return result


def syscall(name: str, number: int, *arguments: object) -> int:
    """Make a system call for which the C library has no wrapper."""
    return _check(_libc.syscall(ctypes.c_long(number), *arguments), name)


# -- namespaces and mounts ---------------------------------------------------------------------------------------------


def unshare(flags: int) -> None:
    _check(_libc.unshare(flags), "unshare")


def setns(descriptor: int, namespace_type: int) -> None:
    _check(_libc.setns(descriptor, namespace_type), "setns")


def make_mounts_private() -> None:
    """Make later mounts visible in this mount namespace only."""
    _check(_libc.mount(b"none", b"/", None, _MS_REC | _MS_PRIVATE, None), "mount --make-rprivate /")


def mount(source: str, target: str, file_system: str) -> None:
    _check(_libc.mount(source.encode(), os.fsencode(target), file_system.encode(), 0, None), f"mount {target}")


# -- files -------------------------------------------------------------------------------------------------------------


def file_system_type(path: str) -> int:
    """Return the magic number of the file system that ``path`` is on (statfs(2))."""
    buffer = ctypes.create_string_buffer(256)  # ``struct statfs`` is shorter, and begins with the number
    _check(_libc.statfs(os.fsencode(path), buffer), "statfs")
    return int.from_bytes(buffer.raw[:4], "little")


def open_inotify() -> int:
    return _check(_libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC), "inotify_init1")


def add_inotify_watch(descriptor: int, path: str, mask: int) -> int:
    """Watch a directory or file; return the number of the watch (inotify_add_watch(2))."""
    return _check(_libc.inotify_add_watch(descriptor, os.fsencode(path), ctypes.c_uint32(mask)), "inotify_add_watch")


def memfd_create(name: str) -> int:
    """Return the descriptor of a new file in memory (memfd_create(2))."""
    return _check(_libc.memfd_create(name.encode(), _MFD_CLOEXEC), "memfd_create")


def eventfd() -> int:
    """Return a non-blocking event counter, which is readable after ``eventfd_signal`` (eventfd(2))."""
    return _check(_libc.eventfd(0, os.O_NONBLOCK | os.O_CLOEXEC), "eventfd")


def eventfd_signal(descriptor: int) -> None:
    os.write(descriptor, (1).to_bytes(8, sys.byteorder))


def splice(source: int, sink: int, count: int, *, flags: int) -> int:
    """Move up to ``count`` bytes from or to a pipe, and return their number (splice(2))."""
    return _check(_libc.splice(source, None, sink, None, ctypes.c_size_t(count), flags), "splice")


def accept4(listener: int, address: object, length: object, flags: int) -> int:
    """Return the descriptor of a new connection. ``address`` and ``length`` are pointers (accept4(2))."""
    return _check(_libc.accept4(listener, address, length, flags), "accept4")


def pidfd_open(pid: int) -> int:
    """Return a descriptor that is readable when a process has exited (pidfd_open(2), from Linux 5.3)."""
    return syscall("pidfd_open", _SYS_PIDFD_OPEN, ctypes.c_long(pid), ctypes.c_long(0))


# -- this process ------------------------------------------------------------------------------------------------------


def die_with_parent(number: int = signal.SIGKILL) -> None:
    """Make the kernel send signal ``number`` when the parent exits."""
    _check(_libc.prctl(_PR_SET_PDEATHSIG, number, 0, 0, 0), "prctl(PDEATHSIG)")


def set_process_name(name: str) -> None:
    """Set the process name shown by ``ps`` and ``top`` (at most 15 characters)."""
    _libc.prctl(_PR_SET_NAME, ctypes.c_char_p(name.encode()[:15]), 0, 0, 0)


def set_argv0(name: str) -> None:
    """Replace argv[0], which pidof(8) matches, with a name that is not longer."""
    try:
        fields = Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()  # the process name may contain spaces and ")"
    except OSError:  # /proc is not mounted
        return
    start, end = (int(field) for field in fields[45:47])  # arg_start and arg_end, proc(5)
    if not start:
        return
    # /proc shows the current content of this memory. Python copied the arguments at startup and is not affected.
    present = ctypes.string_at(start, end - start)
    changed = name.encode() + b"\0" + present.partition(b"\0")[2]
    if len(changed) <= len(present):  # the environment follows directly
        ctypes.memmove(start, changed.ljust(len(present), b"\0"), len(present))


# -- privileges --------------------------------------------------------------------------------------------------------


class _CapHeader(ctypes.Structure):
    _fields_ = [("version", ctypes.c_uint32), ("pid", ctypes.c_int)]


class _CapData(ctypes.Structure):
    _fields_ = [("effective", ctypes.c_uint32), ("permitted", ctypes.c_uint32), ("inheritable", ctypes.c_uint32)]


def _capabilities() -> tuple[_CapHeader, ctypes.Array[_CapData]]:
    """Return this process's capabilities: numbers 0 to 31, and 32 to 63 (capget(2))."""
    header, data = _CapHeader(_CAPABILITY_VERSION_3, 0), (_CapData * 2)()
    _check(_libc.capget(ctypes.byref(header), ctypes.byref(data)), "capget")
    return header, data


def effective_capabilities() -> int:
    """Return this process's capabilities as a mask, bit n for number n of capabilities(7)."""
    _, data = _capabilities()
    return int(data[0].effective) | int(data[1].effective) << 32


def keep_capabilities(kept: frozenset[int]) -> None:
    """Drop every capability except ``kept`` (numbers from capabilities(7)); none are gained."""
    header, data = _capabilities()
    for word in range(2):
        mask = sum(1 << (number - 32 * word) for number in kept if number // 32 == word)
        data[word].permitted &= mask
        data[word].effective = data[word].permitted  # cleared by setuid(2)
        data[word].inheritable = 0
    _check(_libc.capset(ctypes.byref(header), ctypes.byref(data)), "capset")


def limit_capabilities(kept: frozenset[int]) -> None:
    """Reduce the capability bounding set, which also limits executed programs (capabilities(7)). Needs CAP_SETPCAP."""
    for number in range(MAX_CAPABILITY + 1):
        if number not in kept and _libc.prctl(_PR_CAPBSET_READ, number, 0, 0, 0) == 1:
            _check(_libc.prctl(_PR_CAPBSET_DROP, number, 0, 0, 0), "prctl(CAPBSET_DROP)")


def keep_capabilities_over_setuid() -> None:
    _check(_libc.prctl(_PR_SET_KEEPCAPS, 1, 0, 0, 0), "prctl(KEEPCAPS)")


def no_new_privileges() -> None:
    """Forbid gaining privileges by execve(2) (PR_SET_NO_NEW_PRIVS)."""
    _check(_libc.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0), "prctl(NO_NEW_PRIVS)")


# -- memory ------------------------------------------------------------------------------------------------------------


def lock_memory() -> None:
    """Keep the memory of this process out of the swap area (mlockall(2)); future memory too, if its limit can be lifted.

    The process drops CAP_IPC_LOCK later. With future memory locked, RLIMIT_MEMLOCK would then limit every allocation.
    """
    flags = _MCL_CURRENT | _MCL_FUTURE
    try:
        resource.setrlimit(resource.RLIMIT_MEMLOCK, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
    except (OSError, ValueError):
        flags = _MCL_CURRENT
    _check(_libc.mlockall(flags), "mlockall")


def freeze_and_trim_memory() -> None:
    """Freeze existing objects for the garbage collector, enable it, and return free memory to the system.

    Call this at the end of startup. Later collections then skip these objects, which would otherwise copy the pages that the
    processes share.
    """
    if gc.isenabled():  # otherwise the process has only imported modules, which leaves little garbage
        gc.collect()
    gc.freeze()
    gc.enable()
    with contextlib.suppress(AttributeError):  # only glibc has them
        # Otherwise each thread gets its own arena, which is never fully released. Our threads only wait for the kernel.
        _libc.mallopt(_M_ARENA_MAX, 1)
        # Otherwise glibc raises these thresholds to the size of the largest message so far, and keeps that much unused.
        _libc.mallopt(_M_MMAP_THRESHOLD, _LARGE_BLOCK)
        _libc.mallopt(_M_TRIM_THRESHOLD, 2 * _LARGE_BLOCK)
    trim_memory()


def trim_memory() -> None:
    """Return the free pages of the heap to the system."""
    with contextlib.suppress(AttributeError):  # only glibc has it
        _libc.malloc_trim(0)


def fill_heap_gaps() -> None:
    """Permanently allocate the small free chunks of the heap. Call this before forking long-lived children.

    malloc(3) uses these chunks first, and they are spread over about two hundred pages. Parent and children would each copy all
    those pages for a few bytes. Without gaps, they allocate contiguously at the end of the heap.
    """
    for _ in range(_GAP_FILLERS):
        _libc.malloc(1)  # the smallest chunk fits every gap, and comes from the smallest one


def clear_method_cache() -> None:
    """Clear Python's attribute lookup cache. Call this before forking long-lived children.

    The cache holds the names of 4096 lookups, most of them made once by an import. Evicting a name changes its reference count,
    which copies the page that contains it.
    """
    (getattr(sys, "_clear_internal_caches", None) or sys._clear_type_cache)()  # the first is its name from Python 3.13 on
