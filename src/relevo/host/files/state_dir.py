"""Chooses the folder for what must survive a restart, such as queued mails, and explains why a folder cannot be used.

The folder is the one that an option or ``RELEVO_STATE_DIR`` names. Otherwise it is the usual one: /var/lib/relevo for root,
and ``$XDG_STATE_HOME/relevo`` or ~/.local/state/relevo for other users. If the usual folder is unusable, the daemon starts
all the same, and keeps its state in the run folder.
"""

from __future__ import annotations

import contextlib
import errno
import os
import stat
from pathlib import Path
from typing import Final

from relevo.errors import HostError
from relevo.host.files.run_dir import private_directory

STATE: Final = Path("/var/lib/relevo")


def state_directory(state_dir: str | None, runtime: Path) -> Path:
    """Create and return the state folder; ``runtime`` is the run folder. ``HostError`` if a named folder is unusable."""
    named = state_dir or os.environ.get("RELEVO_STATE_DIR")
    if named:
        return _prepare(Path(named))
    try:
        return _prepare(_usual_state())
    except HostError:
        return private_directory(runtime / "state")


def passed_over(state_dir: str | None) -> tuple[str, ...]:
    """Return a note for the log if ``state_directory`` passes over the usual folder, although it may have content."""
    if state_dir or os.environ.get("RELEVO_STATE_DIR"):
        return ()
    usual = _usual_state()
    if not os.path.isdir(usual) or (os.access(usual, os.R_OK) and not os.listdir(usual)):
        return ()
    try:
        _prepare(usual)
    except HostError as error:
        return (f"{error}: what it has is not used",)
    return ()


def _usual_state() -> Path:
    if os.geteuid() == 0:
        return STATE
    return Path(os.environ.get("XDG_STATE_HOME") or os.path.join(os.path.expanduser("~"), ".local", "state")) / "relevo"


def _prepare(folder: Path) -> Path:
    # Root adopts no other folder: a stranger may have filled it with orders.
    if folder == STATE and os.geteuid() == 0:
        with contextlib.suppress(OSError):  # the folder then keeps its owner, and ``private_directory`` refuses it
            _adopt(folder)
    return private_directory(folder)


def _adopt(folder: Path) -> None:
    """Make root the owner of what another user's daemon has left. systemd's ``StateDirectory=`` does the same."""
    if not folder.exists() or folder.lstat().st_uid == 0:
        return
    for _, folders, files, descriptor in os.fwalk(folder, follow_symlinks=False):
        for name in (*folders, *files):
            status = os.stat(name, dir_fd=descriptor, follow_symlinks=False)
            # A file with several names is left alone: the other user may have linked somebody else's file here.
            if stat.S_ISDIR(status.st_mode) or (stat.S_ISREG(status.st_mode) and status.st_nlink == 1):
                os.chown(name, 0, 0, dir_fd=descriptor, follow_symlinks=False)
        os.fchown(descriptor, 0, 0)


def why_unreadable(folder: Path) -> str:
    """Return an error text for the first file or subfolder that this process may not read; empty if it may read all."""
    for parent, folders, files in os.walk(folder):
        for name in sorted((*folders, *files)):
            try:
                os.close(os.open(os.path.join(parent, name), os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC))
            except OSError as error:
                if error.errno == errno.EACCES and name != "lost+found":  # a mount point has it, for root alone
                    return f"{error.filename}: {error.strerror}"
    return ""


def why_unwritable(folder: Path) -> str:
    """Return why nothing can be written into a folder, without writing; empty if no reason is to be seen."""
    try:
        disk = os.statvfs(folder)
    except OSError as error:
        return f"{folder}: {error.strerror}"
    if disk.f_flag & os.ST_RDONLY:
        return f"{folder}: {os.strerror(errno.EROFS)}"
    # Root's reserve does not count, as another user writes the queue of alerts. Some file systems report totals of 0.
    if (disk.f_blocks and not disk.f_bavail) or (disk.f_files and not disk.f_favail):
        return f"{folder}: {os.strerror(errno.ENOSPC)}"
    return "" if os.access(folder, os.W_OK) else f"{folder}: {os.strerror(errno.EACCES)}"
