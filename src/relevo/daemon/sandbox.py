"""Drops the privileges of the daemon's processes: user, capabilities, system calls (seccomp), sockets, and files (Landlock).

Each part of the daemon declares what its process keeps as a ``Role``; nothing else in the program decides that:

    ROLE = Role("web", "relevo-web", 64846, "answers browsers", calls=RUN | DESCRIPTORS | SERVE, families=(socket.AF_UNIX,))

``confine`` is the last step of a process's start: what needs more has been opened by then, and what is imported later may not be
readable. ``docs/reference/privileges.md`` is the table of all roles.
"""

from __future__ import annotations

import contextlib
import importlib
import os
import pwd
import socket
from collections.abc import Collection, Iterable
from functools import cache
from pathlib import Path
from typing import Final

import msgspec

from relevo.host import libc
from relevo.host.processes import landlock, privileges, seccomp
from relevo.host.processes.landlock import READ, Access

# -- system calls, in groups -------------------------------------------------------------------------------------------
# They are those of all architectures (``_llseek``, ``futex_time64``): ``seccomp`` leaves out what this one does not have.
# Before you remove one that nothing seems to need: another release of Python or glibc may make it, and then gets EPERM.


def _words(text: str) -> frozenset[str]:
    return frozenset(text.split())


RUN: Final = _words("""
    brk mmap mmap2 mprotect mremap munmap madvise membarrier arch_prctl rseq futex futex_time64 futex_waitv set_robust_list
    get_robust_list sched_yield sched_getaffinity gettid set_tid_address restart_syscall exit exit_group getrandom
    rt_sigaction rt_sigprocmask rt_sigreturn sigreturn sigaltstack rt_sigpending rt_sigtimedwait rt_sigtimedwait_time64
    clock_gettime clock_gettime64 clock_getres clock_getres_time64 clock_nanosleep clock_nanosleep_time64 nanosleep gettimeofday
    time times getrusage uname sysinfo getpid getppid getpgrp getuid geteuid getgid getegid getresuid getresgid getgroups
    getrlimit ugetrlimit prlimit64
""")
"""Memory, time, and a process's own signals and IDs."""
DESCRIPTORS: Final = _words("""
    read write readv writev pread64 pwrite64 preadv pwritev close close_range lseek _llseek dup dup2 dup3 fcntl fcntl64 fstat
    fstat64 poll ppoll ppoll_time64 select _newselect pselect6 pselect6_time64 epoll_create epoll_create1 epoll_ctl epoll_wait
    epoll_pwait epoll_pwait2 eventfd eventfd2 pipe pipe2 timerfd_create timerfd_settime timerfd_gettime
    recv recvfrom recvmsg recvmmsg recvmmsg_time64 send sendto sendmsg sendmmsg shutdown getsockname getpeername getsockopt
    setsockopt
""")
"""Input and output on files, pipes and sockets that are open."""
CONNECT: Final = _words("bind connect")
SERVE: Final = _words("listen accept accept4 splice tee")
LOOK: Final = _words("""
    open openat openat2 access faccessat faccessat2 stat stat64 lstat lstat64 newfstatat fstatat64 statx readlink readlinkat
    getdents getdents64 statfs statfs64 fstatfs fstatfs64 getcwd fadvise64
""")
"""Files, as far as the rules of the role allow them."""
CHANGE: Final = _words("unlink unlinkat rename renameat renameat2 mkdir mkdirat rmdir fsync fdatasync ftruncate fchmod umask")
"""Files that may be written: making and removing them."""
IOCTLS: Final = {
    "TCGETS": 0x5401,
    "TIOCGWINSZ": 0x5413,
    "FIONREAD": 0x541B,
    "FIONBIO": 0x5421,
    "FIONCLEX": 0x5450,
    "FIOCLEX": 0x5451,
    "SIOCGIFNAME": 0x8910,
    "SIOCGIFFLAGS": 0x8913,
    "SIOCGIFADDR": 0x8915,
    "SIOCGIFMTU": 0x8921,
    "SIOCGIFHWADDR": 0x8927,
    "SIOCGIFINDEX": 0x8933,
}
"""Requests of ioctl(2) that every process has: questions, and whether a descriptor waits."""


# -- roles -------------------------------------------------------------------------------------------------------------


class Role(msgspec.Struct, frozen=True):
    """A process, and what it keeps. ``why`` is a sentence for the page of privileges."""

    name: str
    user: str
    number: int
    """User and group where there is no such account."""
    why: str
    capabilities: frozenset[int] = frozenset()
    calls: frozenset[str] = RUN | DESCRIPTORS
    families: tuple[socket.AddressFamily, ...] = ()
    """The families of the sockets that it may open. asyncio needs AF_UNIX: signals and threads wake its loop by a socket pair."""
    files: tuple[tuple[Path, Access], ...] = ()
    threads: bool = False
    ends_with_parent: bool = False
    """For a process that does not watch its channel, and so does not notice that nobody waits for it."""
    modules: tuple[str, ...] = ()
    """Modules that are imported lazily. ``confine`` loads them first, as a confined process may not read their files."""


CODECS: Final = ("encodings.ascii", "encodings.latin_1")
"""Python imports a codec at its first use, which a confined process could not."""
THREADS: Final = ("concurrent.futures.thread",)
TLS: Final = (*THREADS, "encodings.idna")
"""Modules that a TLS client imports lazily: for threads, and for host names."""
INET: Final = (socket.AF_INET, socket.AF_INET6)

NAMES: Final = tuple(
    (Path(path), READ)
    for path in (
        "/etc",
        "/lib",
        "/lib64",
        "/usr/lib",
        "/usr/lib64",
        "/usr/share/ca-certificates",
        "/usr/share/zoneinfo",
        "/usr/local/share/ca-certificates",
        "/run/systemd/resolve",
        "/run/resolvconf",
        "/run/NetworkManager",
    )
)
"""Files that a process needs to resolve host names and to verify certificates."""


def names_elsewhere() -> list[tuple[Path, Access]]:
    """Return what this host has beside ``NAMES``: the authorities that OpenSSL's variables name, and where resolv.conf leads."""
    paths = [os.environ.get("SSL_CERT_FILE", ""), *os.environ.get("SSL_CERT_DIR", "").split(":")]
    resolv_conf = Path(os.path.realpath("/etc/resolv.conf"))
    # Its folder, because network managers replace the file; but not one as wide as /run.
    paths.append(str(resolv_conf.parent if len(resolv_conf.parent.parts) > 2 else resolv_conf))
    return [(Path(path), READ) for path in paths if path]


_FILES: Final = frozenset(
    (privileges.CAP_CHOWN, privileges.CAP_DAC_OVERRIDE, privileges.CAP_DAC_READ_SEARCH, privileges.CAP_FOWNER)
)
_USERS: Final = frozenset((privileges.CAP_SETUID, privileges.CAP_SETGID, privileges.CAP_SETPCAP, privileges.CAP_KILL))
_LIMITS: Final = frozenset((privileges.CAP_SYS_NICE, privileges.CAP_SYS_RESOURCE, privileges.CAP_IPC_LOCK))


def kept_by_supervisor(roles: Iterable[Role]) -> frozenset[int]:
    """Return the capabilities of the supervisor after its start.

    It opens the files of any user, sets the users and limits of its children, and must have all that a restarted child needs.
    """
    return _FILES.union(_USERS, _LIMITS, *(role.capabilities for role in roles))


# -- users -------------------------------------------------------------------------------------------------------------

_TO_CHANGE: Final = {
    "CAP_CHOWN": privileges.CAP_CHOWN,
    "CAP_DAC_OVERRIDE": privileges.CAP_DAC_OVERRIDE,
    "CAP_KILL": privileges.CAP_KILL,
    "CAP_SETGID": privileges.CAP_SETGID,
    "CAP_SETUID": privileges.CAP_SETUID,
    "CAP_SETPCAP": privileges.CAP_SETPCAP,
}
"""What it takes to start a process as another user, with files of its own, and to end it."""


def identity(role: Role) -> tuple[int, int]:
    """Return user and group of a role: its account's, else a number that no account has.

    They are those of this process if it cannot change users, or if its user namespace lacks the role's number.
    """
    if os.geteuid() != 0 or _lacking() or not _is_mapped(role):
        return os.geteuid(), os.getegid()
    return _account(role.user) or (role.number, role.number)


@cache
def _lacking() -> tuple[str, ...]:
    """Return the capabilities of ``_TO_CHANGE`` that this process lacked at its start."""
    held = libc.effective_capabilities()
    return tuple(name for name, number in _TO_CHANGE.items() if not held >> number & 1)


@cache
def _account(user: str) -> tuple[int, int] | None:
    try:
        account = pwd.getpwnam(user)
    except KeyError:
        return None
    return account.pw_uid, account.pw_gid


@cache
def _is_mapped(role: Role) -> bool:
    """Whether this user namespace has the number of a role (user_namespaces(7), "uid_map")."""
    try:
        ranges = [tuple(map(int, line.split())) for line in Path("/proc/self/uid_map").read_text(encoding="ascii").splitlines()]
    except (OSError, ValueError):
        return False
    return any(first <= role.number < first + count for first, _, count in ranges)


def give(role: Role, *paths: Path) -> None:
    """Make a role the owner of these paths, if they exist and this process is root. Symbolic links are not followed."""
    owner = identity(role)
    if os.geteuid() == 0 and "CAP_CHOWN" not in _lacking():  # also to root: a former daemon may have given them away
        for path in paths:
            with contextlib.suppress(FileNotFoundError):
                os.chown(path, *owner, follow_symlinks=False)


def shortcomings(roles: Collection[Role]) -> list[str]:
    """Return what this system lacks for these roles, as text; empty when all of it can be had."""
    lines = []
    if os.geteuid() != 0:
        lines.append("workers keep this user, which is not root")
    elif _lacking():
        lines.append(f"workers keep this user: the daemon lacks {', '.join(_lacking())}")
    elif not all(map(_is_mapped, roles)):
        lines.append("workers keep this user: /proc/self/uid_map has no others")
    elif missing := sorted({role.user for role in roles if _account(role.user) is None}):
        numbers = [role.number for role in roles]
        lines.append(f"no account {', '.join(missing)}: workers use the numbers {min(numbers)} to {max(numbers)}")
    if not landlock.version():
        lines.append("the kernel has no Landlock: files are guarded by their owners alone")
    if not seccomp.available():
        lines.append("libseccomp.so.2 is not installed: system calls are not filtered")
    return lines


# -- dropping privileges -----------------------------------------------------------------------------------------------


def settle(kept: frozenset[int]) -> None:
    """Drop the capabilities that the supervisor needs only to start (mounts, namespaces, modules); ``OSError`` if refused.

    Its scripts lose nothing: the kernel gives every program that root executes all capabilities. A supervisor that is not root
    keeps those of its service manager, and its scripts inherit them.
    """
    if os.geteuid() == 0:
        libc.keep_capabilities(kept)  # no ``no_new_privileges``: a script could not use sudo


def confine(role: Role, files: Iterable[tuple[Path, Access]] = (), *, group: int | None = None) -> list[str]:
    """Drop all privileges for good but those of ``role``, and ``files``; return what the system refused to drop, as text.

    ``group`` replaces the role's own group. Without root the user stays, and the rest is dropped all the same.
    """
    load(role)
    refused = []
    # Both need what this process is about to lose: Landlock opens the paths now, and libseccomp is a file.
    try:
        ruleset = landlock.prepare((*role.files, *files))
        calls = seccomp.prepare(role.calls, role.families, IOCTLS.values(), threads=role.threads)
    except OSError as error:
        ruleset = calls = None
        refused.append(f"{role.name}: it keeps its files and system calls: {error.strerror}")
    user, own_group = identity(role)
    if (user, own_group) != (os.geteuid(), os.getegid()):
        try:
            privileges.change_user(user, own_group if group is None else group, role.capabilities)
        except OSError as error:
            refused.append(f"{role.name}: it keeps root: {error.strerror}")
    try:
        if role.ends_with_parent:
            libc.die_with_parent()  # after the change of the user, which would clear it
        libc.no_new_privileges()  # without it, Landlock and seccomp refuse everybody but CAP_SYS_ADMIN
        libc.keep_capabilities(role.capabilities)
        if ruleset is not None:
            landlock.restrict(ruleset)
        if calls is not None:
            calls.load()  # last: no role keeps the system calls of the steps before
    except OSError as error:
        refused.append(f"{role.name}: it is not confined: {error.strerror}")
    return refused


def drop_capabilities(role: Role) -> list[str]:
    """Keep the capabilities of ``role`` alone, for a process that cannot give up the rest; return what was refused, as text."""
    try:
        libc.no_new_privileges()
        libc.keep_capabilities(role.capabilities)
    except OSError as error:
        return [f"{role.name}: it keeps its capabilities: {error.strerror}"]
    return []


def load(role: Role) -> None:
    """Import what a confined process may need. Before the fork, it is in memory once."""
    for module in (*CODECS, *role.modules):
        importlib.import_module(module)
