"""Signals all processes of a command, including those that have left its process group, as timeout(1), sudo and setsid do.

A daemon that the command has started is not included: it has its own session and is no longer a descendant. Check scripts often
restart their service, and that service must survive a timeout of the script, as it does with keepalived.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

MAX_ROUNDS: Final = 5
"""Maximum number of searches for one signal. A process may create a new group between a search and the signal."""


class ProcessTree:
    """The processes in the session of ``leader``, and in the sessions that its descendants have created."""

    def __init__(self, leader: int) -> None:
        self._leader = leader
        self._sessions = {leader}  # kept between signals, because a child loses its parent when the first signal ends that

    def send(self, number: int) -> bool:
        """Send a signal to each process group; return ``False`` if that was not permitted for one of them."""
        signalled: set[int] = set()
        permitted = True
        for _ in range(MAX_ROUNDS):
            groups = self._find_groups() - signalled
            if not groups:
                break
            signalled |= groups
            for group in groups:
                try:
                    os.killpg(group, number)  # the ID is not reused while the group has members
                except ProcessLookupError:
                    continue
                except PermissionError:  # the processes belong to another user
                    permitted = False
        return permitted

    def _find_groups(self) -> set[int]:
        members: dict[int, list[int]] = {}  # by session
        for pid in _all_processes():
            with contextlib.suppress(OSError):  # any process may exit at any moment
                members.setdefault(os.getsid(pid), []).append(pid)
        groups, unvisited = {self._leader}, list(self._sessions)
        while unvisited:
            for pid in members.get(unvisited.pop(), ()):
                with contextlib.suppress(OSError):
                    groups.add(os.getpgid(pid))
                for session in set(_sessions_of_children(pid)) - self._sessions:
                    self._sessions.add(session)
                    unvisited.append(session)
        return groups


def _all_processes() -> list[int]:
    """Return the PIDs in /proc; none if it is not mounted, or belongs to another PID namespace."""
    with contextlib.suppress(OSError):
        if os.readlink("/proc/self") == str(os.getpid()):
            return [int(entry) for entry in os.listdir("/proc") if entry.isdecimal()]
    return []


def _sessions_of_children(pid: int) -> Iterator[int]:
    with contextlib.suppress(OSError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            for child in Path(f"/proc/{pid}/task/{thread}/children").read_bytes().split():
                with contextlib.suppress(ProcessLookupError):
                    yield os.getsid(int(child))
