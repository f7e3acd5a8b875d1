"""Users, capabilities, limits and scheduling priorities of processes. ``daemon.sandbox`` assigns them to each process."""

from __future__ import annotations

import os
import resource
from collections.abc import Callable
from typing import Final

from relevo.host import libc
from relevo.model.process import DEFAULT_REALTIME_PRIORITY, MIN_REALTIME_LIMIT_US, ProcessSettings

CAP_CHOWN: Final = 0
CAP_DAC_OVERRIDE: Final = 1
CAP_DAC_READ_SEARCH: Final = 2
CAP_FOWNER: Final = 3
CAP_KILL: Final = 5
CAP_SETGID: Final = 6
CAP_SETUID: Final = 7
CAP_SETPCAP: Final = 8
CAP_NET_BIND_SERVICE: Final = 10
CAP_NET_ADMIN: Final = 12
CAP_NET_RAW: Final = 13
CAP_IPC_LOCK: Final = 14
CAP_SYS_PTRACE: Final = 19
CAP_SYS_ADMIN: Final = 21
CAP_SYS_NICE: Final = 23
CAP_SYS_RESOURCE: Final = 24
CAP_PERFMON: Final = 38
CAP_BPF: Final = 39

MAX_DESCRIPTORS: Final = 1 << 20
"""The kernel's default limit (fs.nr_open, proc(5))."""


def change_user(uid: int, gid: int, kept: frozenset[int]) -> None:
    """Switch user permanently, dropping supplementary groups and, also for executed programs, all capabilities but ``kept``.

    Needs root. Raises ``OSError`` on failure, for example for IDs that are not mapped in the user namespace.
    """
    # Changing the user is the last privileged step: it clears the effective capabilities and, without PR_SET_KEEPCAPS, the
    # permitted ones too (capabilities(7), "Effect of user ID changes on capabilities").
    libc.limit_capabilities(kept)
    libc.keep_capabilities_over_setuid()
    os.setgroups([])
    os.setresgid(gid, gid, gid)
    os.setresuid(uid, uid, uid)  # also the saved UID, with which the process could regain root
    libc.keep_capabilities(kept)  # makes the permitted ones effective again


def can_configure_network() -> bool:
    return bool(libc.effective_capabilities() >> CAP_NET_ADMIN & 1)


def can_load_bpf() -> bool:
    """Whether this process may load and attach BPF programs. CAP_SYS_ADMIN includes CAP_BPF and CAP_PERFMON."""
    held = libc.effective_capabilities()
    enough = all(held >> number & 1 for number in (CAP_BPF, CAP_PERFMON)) or held >> CAP_SYS_ADMIN & 1
    return bool(enough and held >> CAP_NET_ADMIN & 1)


def enable_realtime(priority: int = DEFAULT_REALTIME_PRIORITY, pid: int = 0) -> str:
    """Switch to real-time scheduling; return an error message, or an empty string on success.

    Late adverts cause a split brain, so the VRRP process must take precedence over processes that only forward data. Children do
    not inherit the policy (SCHED_RESET_ON_FORK).
    """
    try:
        os.sched_setscheduler(pid, os.SCHED_RR | os.SCHED_RESET_ON_FORK, os.sched_param(priority))
    except (OSError, ValueError) as error:
        return str(error)
    return ""


def apply_settings(settings: ProcessSettings) -> list[str]:
    """Apply the process settings of a worker, except real-time priority; return a message for each one that fails."""
    failures = []
    steps: list[tuple[str, Callable[[], None]]] = []
    if settings.nice is not None:
        nice = settings.nice
        steps.append((f"set nice value {nice}", lambda: os.setpriority(os.PRIO_PROCESS, 0, nice)))
    if settings.cpus:
        steps.append((f"set CPU affinity {' '.join(map(str, settings.cpus))}", lambda: os.sched_setaffinity(0, settings.cpus)))
    if settings.realtime_limit_us is not None:
        limit_us = max(settings.realtime_limit_us, MIN_REALTIME_LIMIT_US)
        limit = (limit_us, limit_us)
        steps.append(("set the real-time CPU time limit", lambda: resource.setrlimit(resource.RLIMIT_RTTIME, limit)))
    if settings.no_swap:
        steps.append(("lock memory", libc.lock_memory))
    for action, step in steps:
        try:
            step()
        except (OSError, ValueError) as error:
            failures.append(f"cannot {action}: {getattr(error, 'strerror', None) or error}")
    return failures


def raise_descriptor_limit() -> int:
    """Raise the limit of open files as far as the system allows; return it."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for limit in (MAX_DESCRIPTORS, hard):  # beyond the hard limit only with CAP_SYS_RESOURCE
        if limit <= soft:
            return soft
        try:
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, max(limit, hard)))
        except (OSError, ValueError):
            continue
        return limit
    return soft
