"""Finds, creates and locks the two folders of a daemon. An option or a variable of the environment may name others.

                                   of root            of other users
    run folder, for sockets        /run/relevo        $XDG_RUNTIME_DIR/relevo, else below /tmp
    state folder, for restarts     /var/lib/relevo    $XDG_STATE_HOME/relevo, else below ~/.local/state

Whoever can write to them can give the daemon orders, so a folder that others may write to is refused. A daemon locks its folders
with ``take``; commands find its sockets with ``directory_of_daemon``.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import pwd
import stat
import time
from pathlib import Path
from typing import Final

from relevo.errors import ControlError, HostError

RUN: Final = Path("/run/relevo")
STATE: Final = Path("/var/lib/relevo")
SOCKET_NAME: Final = "control.sock"
WITH_SUDO: Final = "run the command with sudo"
_TRIES: Final = 1000
"""Attempts to lock a folder, a millisecond apart: a command holds the lock for a moment in ``is_taken``."""

_taken: Final[list[int]] = []
"""Folders that this process holds, to its end."""


def take(path: Path) -> bool:
    """Make a folder that of this process; return False if another daemon has it."""
    # The lock lasts until the last copy of the descriptor is closed (flock(2)). A command with one might outlive the daemon.
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    for _ in range(_TRIES):
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            if is_taken(path):
                break
            time.sleep(0.001)  # it was only a command in ``is_taken``
            continue
        except OSError:  # a file system without locks
            pass
        _taken.append(descriptor)
        return True
    os.close(descriptor)
    return False


def is_taken(path: Path) -> bool:
    """Whether a daemon has a folder."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError:  # systemd removes it after the daemon
        return False
    try:
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    finally:
        os.close(descriptor)
    return False


def _named(run_dir: str | None) -> str | None:
    """Return the folder of sockets that the command line names, else the environment; ``None`` if neither does."""
    return run_dir if run_dir is not None else os.environ.get("RELEVO_RUN_DIR") or None


def _runtime_path(run_dir: str | None) -> Path:
    if run_dir is not None:
        return Path(run_dir)
    if os.geteuid() == 0:
        return RUN
    return Path(os.environ.get("XDG_RUNTIME_DIR") or f"/tmp/relevo-{os.getuid()}") / "relevo"  # noqa: S108


def runtime_directory(run_dir: str | None) -> Path:
    """Return the directory for a daemon's sockets, private to this user; create it if it does not exist."""
    return private_directory(_runtime_path(_named(run_dir)))


def directory_of_daemon(run_dir: str | None) -> Path:
    """Return the directory with the sockets of a daemon, for its clients. To root, the daemon may be another user's."""
    run_dir = _named(run_dir)
    path = _runtime_path(run_dir)
    if run_dir is None and not _has_socket(path):
        path = _only_other(path) or _of_the_system() or path
    try:
        status = path.lstat()
    except PermissionError as error:
        raise HostError(f"{path} cannot be looked at: {error.strerror}", hint=WITH_SUDO) from error
    except OSError as error:
        raise ControlError(f"no daemon is running: {path} does not exist", hint="start it with relevo run") from error
    if not stat.S_ISDIR(status.st_mode) or status.st_mode & 0o022:
        raise HostError(f"{path} is not a directory that only its user can write to", hint="name another one with --run-dir")
    if os.geteuid() not in (0, status.st_uid):
        raise HostError(f"{path} belongs to {_user(status.st_uid)}: you may not ask a daemon there", hint=WITH_SUDO)
    return path


def _has_socket(folder: Path) -> bool:
    return os.path.exists(folder / SOCKET_NAME)


def _user(number: int) -> str:
    try:
        return pwd.getpwuid(number).pw_name
    except KeyError:
        return f"user {number}"


def _of_the_system() -> Path | None:
    """Return the folder of the machine's daemon, for a user who runs none. A folder that cannot be entered may have one."""
    folders = (RUN, *sorted(RUN.parent.glob(f"{RUN.name}-*")))
    return next((path for path in folders if _has_socket(path) or (path.is_dir() and not os.access(path, os.X_OK))), None)


def _only_other(usual: Path) -> Path | None:
    """Return the folder of the one daemon that has another one than the usual; ``HostError`` if there are several."""
    others = [path for path in sorted(usual.parent.glob(f"{usual.name}-*")) if _has_socket(path)]
    if len(others) > 1:
        names = ", ".join(map(str, others))
        raise HostError(f"{len(others)} daemons are running", hint=f"name the folder of one with --run-dir: {names}")
    return others[0] if others else None


def state_directory(state_dir: str | None, runtime: Path) -> Path:
    """Return the directory of data that survives a restart (queued mails); if the usual one is unusable, one in ``runtime``."""
    state_dir = state_dir or os.environ.get("RELEVO_STATE_DIR")
    try:
        return _own_state(Path(state_dir) if state_dir else _usual_state())
    except HostError:
        if state_dir:
            raise
        return private_directory(runtime / "state")


def passed_over(state_dir: str | None) -> tuple[str, ...]:
    """Return why ``state_directory`` has not taken the usual folder, if that may have something in it."""
    if state_dir or os.environ.get("RELEVO_STATE_DIR"):
        return ()
    usual = _usual_state()
    if not os.path.isdir(usual) or (os.access(usual, os.R_OK) and not os.listdir(usual)):
        return ()
    try:
        _own_state(usual)
    except HostError as error:
        return (f"{error}: what it has is not used",)
    return ()


def _usual_state() -> Path:
    if os.geteuid() == 0:
        return STATE
    return Path(os.environ.get("XDG_STATE_HOME") or os.path.join(os.path.expanduser("~"), ".local", "state")) / "relevo"


def _own_state(path: Path) -> Path:
    if path == STATE and os.geteuid() == 0:  # only this one: another may be a stranger's, filled with orders
        with contextlib.suppress(OSError):  # it stays the other user's, which is refused below
            _adopt(path)
    return private_directory(path)


def _adopt(folder: Path) -> None:
    """Make root the owner of what another user's daemon has left. systemd does the same for that one (StateDirectory=)."""
    if not folder.exists() or folder.lstat().st_uid == 0:
        return
    for _, folders, files, descriptor in os.fwalk(folder, follow_symlinks=False):
        for name in (*folders, *files):
            status = os.stat(name, dir_fd=descriptor, follow_symlinks=False)
            # A file with a second name may be one that the other user cannot write to, and has linked here.
            if stat.S_ISDIR(status.st_mode) or (stat.S_ISREG(status.st_mode) and status.st_nlink == 1):
                os.chown(name, 0, 0, dir_fd=descriptor, follow_symlinks=False)
        os.fchown(descriptor, 0, 0)


def private_directory(path: Path) -> Path:
    """Create ``path`` with mode 0700, or check that it belongs to this user and that others cannot write to it.

    Return it as an absolute path: the processes that use it work in other folders.
    """
    try:
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
        status = path.lstat()  # in /tmp, somebody else may have made it, or a link in its place
    except OSError as error:
        hint = "let it be written to, or name another one with --run-dir, RELEVO_RUN_DIR or RELEVO_STATE_DIR"
        raise HostError(f"cannot create {path}: {error.strerror}", hint=hint) from error
    if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.geteuid() or status.st_mode & 0o022:
        hint = f"if you trust what it has: chown -R {os.geteuid()} and chmod 700; else remove it, or name another one"
        raise HostError(f"{path} is not a directory that only this user can write to", hint=hint)
    return path.absolute()


def why_unreadable(folder: Path) -> str:
    """Return the first thing in a folder that this process may not read, such as what root has restored there; else nothing."""
    for parent, folders, files in os.walk(folder):
        for name in sorted((*folders, *files)):
            try:
                os.close(os.open(os.path.join(parent, name), os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC))
            except OSError as error:
                if error.errno == errno.EACCES and name != "lost+found":  # root's, where the folder is a file system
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
    # What is left for root alone does not count: the queue of alerts has another user. Some file systems count nothing.
    if (disk.f_blocks and not disk.f_bavail) or (disk.f_files and not disk.f_favail):
        return f"{folder}: {os.strerror(errno.ENOSPC)}"
    return "" if os.access(folder, os.W_OK) else f"{folder}: {os.strerror(errno.EACCES)}"
