"""Waits for a daemon to exit, from a command that is not its parent. It relies only on the kernel, so any release works."""

from __future__ import annotations

import os
import select
import socket
import struct
import time
from pathlib import Path
from typing import Final

from relevo.host import libc
from relevo.host.files.run_dir import SOCKET_NAME, is_locked

CONNECT_TIMEOUT_S: Final = 5.0
POLL_INTERVAL_S: Final = 0.05
CREDENTIALS: Final = struct.Struct("3i")
"""``struct ucred``: process, user, group."""


class RunningDaemon:
    """The daemon that listens in a run directory. ``pid`` is 0 if it is not visible, for example from another container."""

    def __init__(self, directory: Path, pid: int) -> None:
        self.directory, self.pid = directory, pid
        try:
            self._process: int | None = libc.pidfd_open(pid)  # keeps referring to this process if the PID is reused
        except OSError:
            self._process = None

    @classmethod
    def at(cls, directory: Path) -> RunningDaemon | None:
        """Return the daemon of a run directory, even if it is unresponsive; ``None`` if no process is listening."""
        with socket.socket(socket.AF_UNIX) as sock:
            sock.settimeout(CONNECT_TIMEOUT_S)
            try:
                sock.connect(str(directory / SOCKET_NAME))
            except (FileNotFoundError, ConnectionRefusedError):
                return None
            except OSError:  # such as a full backlog, which means that a process is listening
                return cls(directory, 0)
            return cls(directory, CREDENTIALS.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, CREDENTIALS.size))[0])

    def wait_for_exit(self, timeout_s: float) -> bool:
        """Wait for the daemon to exit; return whether it did before the timeout."""
        if self._process is not None:
            return bool(select.select([self._process], [], [], timeout_s)[0])
        # The socket is removed before the PID files; the directory lock is held until the process exits.
        deadline = time.monotonic() + timeout_s
        while is_locked(self.directory) or (self.directory / SOCKET_NAME).exists():
            if time.monotonic() >= deadline:
                return False
            time.sleep(POLL_INTERVAL_S)
        return True

    def is_our_ancestor(self) -> bool:
        """Whether this process descends from the daemon, as a notify script does."""
        ancestor = os.getppid()
        while ancestor not in (0, self.pid):
            try:  # proc(5): the name in parentheses may contain spaces; state and parent follow it
                ancestor = int(Path(f"/proc/{ancestor}/stat").read_bytes().rpartition(b")")[2].split()[1])
            except OSError:
                return False
        return ancestor != 0
