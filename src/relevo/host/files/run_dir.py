"""The run folder, in which a daemon has its sockets: the daemon creates and locks it, and commands find it.

It is the folder that ``--run-dir`` or ``RELEVO_RUN_DIR`` names. Otherwise it is /run/relevo for root, and for other users
``$XDG_RUNTIME_DIR/relevo`` or a folder below /tmp. A second daemon adds its name, as in /run/relevo-NAME.

Whoever can write to a daemon's folder can give the daemon orders, so a folder that others may write to is refused.
``private_directory`` and the lock also serve the state folder (``state_folder``).
"""

from __future__ import annotations

import fcntl
import os
import pwd
import stat
import time
from pathlib import Path
from typing import Final

from relevo.errors import ControlError, HostError

RUN: Final = Path("/run/relevo")
SOCKET_NAME: Final = "control.sock"
WITH_SUDO: Final = "run the command with sudo"
_WRITABLE_BY_OTHERS: Final = stat.S_IWGRP | stat.S_IWOTH
_LOCK_ATTEMPTS: Final = 1000
_LOCK_PAUSE_S: Final = 0.001

_taken: Final[list[int]] = []
"""Descriptors of the folders that this process has locked. They stay open until it ends."""


# -- creating the folder --------------------------------------------------------------------------------------------------


def runtime_directory(run_dir: str | None) -> Path:
    """Return the run folder, private to this user; create it if it does not exist."""
    return private_directory(_runtime_path(_named(run_dir)))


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
    if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.geteuid() or status.st_mode & _WRITABLE_BY_OTHERS:
        hint = f"if you trust what it has: chown -R {os.geteuid()} and chmod 700; else remove it, or name another one"
        raise HostError(f"{path} is not a directory that only this user can write to", hint=hint)
    return path.absolute()


def _named(run_dir: str | None) -> str | None:
    """Return the run folder that the command line names, else the environment; ``None`` if neither does."""
    return run_dir if run_dir is not None else os.environ.get("RELEVO_RUN_DIR") or None


def _runtime_path(run_dir: str | None) -> Path:
    if run_dir is not None:
        return Path(run_dir)
    if os.geteuid() == 0:
        return RUN
    return Path(os.environ.get("XDG_RUNTIME_DIR") or f"/tmp/relevo-{os.getuid()}") / "relevo"  # noqa: S108


# -- the lock: exclusive for a daemon, and shared for the moment in which a command tests it ------------------------------


def take(path: Path) -> bool:
    """Lock a folder until this process ends; return False if another daemon has locked it."""
    # O_CLOEXEC: the lock lasts while any copy of the descriptor is open (flock(2)), and a script may outlive the daemon.
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    for _ in range(_LOCK_ATTEMPTS):
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            if is_taken(path):
                break
            time.sleep(_LOCK_PAUSE_S)  # only a command's shared lock was in the way
            continue
        except OSError:  # on a file system without locks, the daemon runs without one
            pass
        _taken.append(descriptor)
        return True
    os.close(descriptor)
    return False


def is_taken(path: Path) -> bool:
    """Whether a daemon has locked a folder."""
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError:  # systemd removes the folder when the daemon has ended
        return False
    try:
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    finally:
        os.close(descriptor)
    return False


# -- finding the folder of a running daemon -------------------------------------------------------------------------------


def directory_of_daemon(run_dir: str | None) -> Path:
    """Return the run folder of the daemon that a command should talk to. Only root may talk to another user's daemon."""
    run_dir = _named(run_dir)
    path = _runtime_path(run_dir)
    if run_dir is None and not _has_socket(path):
        path = _find_named_daemon(path) or _find_system_daemon() or path
    try:
        status = path.lstat()
    except PermissionError as error:
        raise HostError(f"{path} cannot be looked at: {error.strerror}", hint=WITH_SUDO) from error
    except OSError as error:
        raise ControlError(f"no daemon is running: {path} does not exist", hint="start it with relevo run") from error
    if not stat.S_ISDIR(status.st_mode) or status.st_mode & _WRITABLE_BY_OTHERS:
        raise HostError(f"{path} is not a directory that only its user can write to", hint="name another one with --run-dir")
    if os.geteuid() not in (0, status.st_uid):
        raise HostError(f"{path} belongs to {_user_name(status.st_uid)}: you may not ask a daemon there", hint=WITH_SUDO)
    return path


def _find_named_daemon(usual: Path) -> Path | None:
    """Return the folder ``usual``-NAME in which a daemon has its socket; ``HostError`` if there are several."""
    folders = [folder for folder in sorted(usual.parent.glob(f"{usual.name}-*")) if _has_socket(folder)]
    if len(folders) > 1:
        names = ", ".join(map(str, folders))
        raise HostError(f"{len(folders)} daemons are running", hint=f"name the folder of one with --run-dir: {names}")
    return folders[0] if folders else None


def _find_system_daemon() -> Path | None:
    """Return the first folder in /run that has a daemon's socket, or may have one because this user cannot look inside."""
    for folder in (RUN, *sorted(RUN.parent.glob(f"{RUN.name}-*"))):
        if _has_socket(folder) or (folder.is_dir() and not os.access(folder, os.X_OK)):
            return folder
    return None


def _has_socket(folder: Path) -> bool:
    return os.path.exists(folder / SOCKET_NAME)


def _user_name(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return f"user {uid}"
