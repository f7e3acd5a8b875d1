"""The run directory, which holds the daemon's sockets. The daemon creates and locks it, and commands locate it.

It is set by ``--run-dir`` or ``RELEVO_RUN_DIR``. The default is /run/relevo for root, and ``$XDG_RUNTIME_DIR/relevo`` or a
directory below /tmp for other users. A named daemon appends its name, as in /run/relevo-NAME.

Write access to the directory gives control over the daemon, so a directory that other users can write to is rejected.
``private_directory`` and the lock are also used for the state directory (``state_dir``).
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import pwd
import stat
import time
from pathlib import Path
from typing import Final

from relevo.errors import ControlError, HostError
from relevo.host.files.path_security import create_directories
from relevo.host.files.systemd_unit import uses_unprivileged_unit

DEFAULT_RUN_DIR: Final = Path("/run/relevo")
SOCKET_NAME: Final = "control.sock"
SUDO_HINT: Final = "run the command with sudo"
_WRITABLE_BY_OTHERS: Final = stat.S_IWGRP | stat.S_IWOTH
_LOCK_ATTEMPTS: Final = 1000
_LOCK_PAUSE_S: Final = 0.001

_locked: Final[list[int]] = []
"""Descriptors of the directories that this process has locked. They stay open until it exits."""


# -- creating the directory -----------------------------------------------------------------------------------------------


def runtime_directory(run_dir: str | None) -> Path:
    """Return the run directory, private to this user; create it if it does not exist."""
    path = _runtime_path(_configured_run_dir(run_dir))
    if path == DEFAULT_RUN_DIR and os.geteuid() == 0:
        with contextlib.suppress(OSError):  # it does not exist, or ``private_directory`` rejects it
            _take_over(path)
    return private_directory(path)


def _take_over(path: Path) -> None:
    """Give root the directory of a stopped service that ran as another user. Only its undo records are kept."""
    status = path.lstat()
    if not stat.S_ISDIR(status.st_mode) or status.st_uid == 0 or is_locked(path):
        return
    import shutil  # imported lazily, because every command loads this module

    from relevo.host.files.undo_record import PREFIX

    os.chown(path, 0, 0)  # first, so that the previous owner cannot add anything
    for entry in path.iterdir():
        status = entry.lstat()
        is_plain_file = stat.S_ISREG(status.st_mode) and status.st_nlink == 1
        if is_plain_file and entry.name.startswith(PREFIX):
            os.chown(entry, 0, 0)
        elif stat.S_ISDIR(status.st_mode):
            shutil.rmtree(entry)
        else:
            entry.unlink()


def private_directory(path: Path) -> Path:
    """Create ``path`` with mode 0700, or check that it belongs to this user and that others cannot write to it.

    Return an absolute path: the processes that use it have other working directories.
    """
    try:
        create_directories(path, 0o700)
        status = path.lstat()  # in /tmp, another user may have created it, or a symlink in its place
    except OSError as error:
        hint = "make it writable, or choose another directory with --run-dir, RELEVO_RUN_DIR or RELEVO_STATE_DIR"
        raise HostError(f"cannot create {path}: {error.strerror}", hint=hint) from error
    if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.geteuid() or status.st_mode & _WRITABLE_BY_OTHERS:
        hint = (
            f"if you trust its contents, run chown -R {os.geteuid()} and chmod 700 on it; otherwise remove it or use another one"
        )
        raise HostError(f"{path} is not a directory that only this user can write to", hint=hint)
    return path.absolute()


def _configured_run_dir(run_dir: str | None) -> str | None:
    """Return the run directory from the command line or else the environment; ``None`` if neither sets it."""
    return run_dir if run_dir is not None else os.environ.get("RELEVO_RUN_DIR") or None


def _runtime_path(run_dir: str | None) -> Path:
    if run_dir is not None:
        return Path(run_dir)
    if os.geteuid() == 0:
        return DEFAULT_RUN_DIR
    return Path(os.environ.get("XDG_RUNTIME_DIR") or f"/tmp/relevo-{os.getuid()}") / "relevo"  # noqa: S108


# -- locking: a daemon holds an exclusive lock; a command briefly takes a shared one to test ------------------------------


def lock_directory(path: Path) -> bool:
    """Lock a directory until this process exits; return False if another daemon holds the lock."""
    # O_CLOEXEC: the lock lasts while any copy of the descriptor is open (flock(2)), and a script may outlive the daemon.
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    for _ in range(_LOCK_ATTEMPTS):
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            if is_locked(path):
                break
            time.sleep(_LOCK_PAUSE_S)  # only a command's shared lock was in the way
            continue
        except OSError:  # on a file system without locks, the daemon runs without one
            pass
        _locked.append(descriptor)
        return True
    os.close(descriptor)
    return False


def is_locked(path: Path) -> bool:
    """Whether a daemon holds the exclusive lock on a directory."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError:  # a service manager may remove the directory when the daemon exits
        return False
    try:
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    finally:
        os.close(descriptor)
    return False


# -- finding the directory of a running daemon ----------------------------------------------------------------------------


def directory_of_daemon(run_dir: str | None) -> Path:
    """Return the run directory of the daemon to connect to. Only root may connect to another user's daemon."""
    run_dir = _configured_run_dir(run_dir)
    path = _runtime_path(run_dir)
    if run_dir is None and not _has_socket(path):
        path = _find_named_daemon(path) or _find_system_daemon() or path
    try:
        status = path.lstat()
    except PermissionError as error:
        raise HostError(f"cannot access {path}: {error.strerror}", hint=SUDO_HINT) from error
    except OSError as error:
        hint = start_hint(DEFAULT_RUN_DIR if run_dir is None else path)
        raise ControlError(f"no daemon is running: {path} does not exist", hint=hint) from error
    if not stat.S_ISDIR(status.st_mode) or status.st_mode & _WRITABLE_BY_OTHERS:
        raise HostError(
            f"{path} is not a directory that only its owner can write to", hint="choose another directory with --run-dir"
        )
    if os.geteuid() not in (0, status.st_uid):
        raise HostError(f"{path} belongs to {user_name(status.st_uid)}: no permission to connect to that daemon", hint=SUDO_HINT)
    return path


def _find_named_daemon(default: Path) -> Path | None:
    """Return the directory ``default``-NAME that contains a control socket. Raises ``HostError`` if there are several."""
    directories = [directory for directory in sorted(default.parent.glob(f"{default.name}-*")) if _has_socket(directory)]
    if len(directories) > 1:
        names = ", ".join(map(str, directories))
        raise HostError(f"{len(directories)} daemons are running", hint=f"select one with --run-dir: {names}")
    return directories[0] if directories else None


def start_hint(run_dir: Path) -> str:
    """Say how to start a daemon with this run directory."""
    if run_dir == DEFAULT_RUN_DIR and uses_unprivileged_unit():
        return "start it with systemctl start relevo"
    return "start it with relevo run"


def _find_system_daemon() -> Path | None:
    """Return the first run directory in /run that contains a control socket, or that this user cannot inspect."""
    for directory in (DEFAULT_RUN_DIR, *sorted(DEFAULT_RUN_DIR.parent.glob(f"{DEFAULT_RUN_DIR.name}-*"))):
        if _has_socket(directory) or (directory.is_dir() and not os.access(directory, os.X_OK)):
            return directory
    return None


def _has_socket(directory: Path) -> bool:
    return os.path.exists(directory / SOCKET_NAME)


def user_name(uid: int, without_account: str = "") -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return without_account or f"user {uid}"
