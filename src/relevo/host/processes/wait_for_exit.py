"""The end of a daemon, for a command that is not its parent. The kernel tells it, so that the daemon may be of any release."""

from __future__ import annotations

import os
import select
import socket
import struct
import time
from pathlib import Path
from typing import Final

from relevo.host.files.run_dir import SOCKET_NAME, is_taken

CONNECT_S: Final = 5.0
LOOK_AGAIN_S: Final = 0.05
CREDENTIALS: Final = struct.Struct("3i")
"""``struct ucred``: process, user, group."""


class RunningDaemon:
    """The daemon that listens in a folder. ``pid`` is 0 where this process cannot see it, as from another container."""

    def __init__(self, folder: Path, pid: int) -> None:
        self.folder, self.pid = folder, pid
        try:
            self._process: int | None = os.pidfd_open(pid)  # stays with this process, whoever gets its number afterwards
        except OSError:
            self._process = None

    @classmethod
    def at(cls, folder: Path) -> RunningDaemon | None:
        """Return the daemon of a folder, whether it answers or not; ``None`` if nobody listens there."""
        with socket.socket(socket.AF_UNIX) as sock:
            sock.settimeout(CONNECT_S)
            try:
                sock.connect(str(folder / SOCKET_NAME))
            except (FileNotFoundError, ConnectionRefusedError):
                return None
            except OSError:  # such as a full queue: somebody listens
                return cls(folder, 0)
            return cls(folder, CREDENTIALS.unpack(sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, CREDENTIALS.size))[0])

    def ends_within(self, limit_s: float) -> bool:
        """Wait for the end; return whether it has come."""
        if self._process is not None:
            return bool(select.select([self._process], [], [], limit_s)[0])
        # The socket goes before the PID files; the lock of the folder lasts to the end.
        deadline = time.monotonic() + limit_s
        while is_taken(self.folder) or (self.folder / SOCKET_NAME).exists():
            if time.monotonic() >= deadline:
                return False
            time.sleep(LOOK_AGAIN_S)
        return True

    def has_started_us(self) -> bool:
        """Whether this process is of a script that the daemon runs."""
        ancestor = os.getppid()
        while ancestor not in (0, self.pid):
            try:  # proc(5): the name in parentheses may have blanks; state and parent follow it
                ancestor = int(Path(f"/proc/{ancestor}/stat").read_bytes().rpartition(b")")[2].split()[1])
            except OSError:
                return False
        return ancestor != 0
