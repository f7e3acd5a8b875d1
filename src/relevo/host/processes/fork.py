"""Forks child processes without exec: they start within milliseconds and share the program's memory with their parent.

In return, a child inherits the parent's stack, event loop, signal handlers and descriptors. Most of this module discards them.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import sys
from collections.abc import Callable, Iterable
from functools import partial
from itertools import pairwise
from typing import Any, Final, NoReturn

from relevo.host import libc
from relevo.host.files import release_archive
from relevo.host.processes.early_signals import CONTROL_SIGNALS

IGNORED: Final = (signal.SIGTERM, signal.SIGINT, signal.SIGABRT, *CONTROL_SIGNALS)
"""Signals that workers ignore: terminals and service managers send them to the whole group, and the supervisor handles them.

systemd's watchdog sends SIGABRT, after which the VRRP process must still release its VIPs. abort(3) is not affected.
"""

_inherited: Final[list[Any]] = []
"""Inherited event loops. They stay referenced because their finalisers would act on the parent's epoll object."""


def fork(body: Callable[[], None], name: str, keep: list[int]) -> int:
    """Fork a process that runs ``body`` with the descriptors ``keep``; return its PID.

    The child never returns from this function and never finalises objects of the parent. Their finalisers would act on descriptor
    numbers that now belong to the child, and on the parent's epoll object. Signals are blocked during the fork: until the child
    has its own handlers, its signals would be delivered to the parent's event loop.
    """
    parent = os.getpid()
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    try:
        pid = os.fork()
        if not pid:
            _run_child(body, name, keep, parent, mask)
    finally:  # in the parent only
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    return pid


def fork_connected(body: Callable[[socket.socket], None], name: str, keep: Iterable[int] = ()) -> tuple[int, socket.socket]:
    """Fork a process that runs ``body`` with one end of a socket pair; return its PID and the other end."""
    parent_end, child_end = socket.socketpair()
    try:
        return fork(partial(body, child_end), name, [child_end.fileno(), *keep]), parent_end
    except OSError:
        parent_end.close()
        raise
    finally:
        child_end.close()


def kill(pid: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)


def kill_and_reap(pid: int, sock: socket.socket) -> None:
    """Close ``sock``, then kill and reap the child, whether or not it has finished."""
    sock.close()
    kill(pid)
    with contextlib.suppress(ChildProcessError):
        os.waitpid(pid, 0)


def describe_exit(status: int) -> str:
    """Describe the exit status of a child; a negative value is a signal (``os.waitstatus_to_exitcode``)."""
    return f"was killed by signal {-status}" if status < 0 else f"exited with status {status}"


def _run_child(body: Callable[[], None], name: str, keep: list[int], parent: int, mask: set[int]) -> NoReturn:
    status = 1
    try:
        _leave_event_loop()
        _reset_inherited_state(keep, parent)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)  # after the parent's handlers have been removed
        libc.set_process_name(name)
        body()
        status = 0
    except KeyboardInterrupt:
        pass
    except BaseException:
        sys.excepthook(*sys.exc_info())
    finally:
        with contextlib.suppress(OSError, ValueError):
            sys.stderr.flush()  # os._exit() does not
        os._exit(status)  # sys.exit() would unwind the inherited stack, and run the parent's atexit handlers


def _leave_event_loop() -> None:
    """Detach asyncio, if it is loaded, from the parent's event loop."""
    asyncio = sys.modules.get("asyncio")
    if asyncio is None or sys.version_info >= (3, 14):  # these versions detach it at a fork, and deprecate the calls below
        return
    _inherited.append(asyncio.get_event_loop_policy())
    asyncio.events._set_running_loop(None)
    asyncio.set_event_loop_policy(type(_inherited[-1])())


def _reset_inherited_state(keep: list[int], parent: int) -> None:
    signal.set_wakeup_fd(-1)  # the socket by which signals wake the parent's loop
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    for number in IGNORED:
        signal.signal(number, signal.SIG_IGN)
    # Close all other descriptors. An open copy would keep a connection alive after the parent has closed it.
    for before, after in pairwise(sorted({0, 1, 2, *keep, *release_archive.descriptors(), os.sysconf("SC_OPEN_MAX")})):
        os.closerange(before + 1, after)
    if os.getppid() != parent:
        os._exit(1)  # the parent died after the fork, too early for PR_SET_PDEATHSIG, which is set later
