"""Writes a file under a temporary name and renames it, so that a reader finds the old content or the new, never a part."""

from __future__ import annotations

import os
import stat
from pathlib import Path
from typing import Final

from relevo.errors import ConfigurationError, HostError

PID_FILE_MODE: Final = 0o644


def write_at_once(path: Path, content: bytes, mode: int, owner: tuple[int, int] | None = None) -> None:
    """Replace ``path``, even if it is a link; ``owner`` is a user and a group. ``OSError`` if that fails."""
    partial = path.with_name(f".{path.name}.{os.getpid()}")  # beside it: rename(2) works within one file system
    partial.unlink(missing_ok=True)  # a killed process with the same PID may have left it
    # Nobody else may read it before it has its owner and mode.
    descriptor = os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC, 0o600)
    try:
        with os.fdopen(descriptor, "wb") as file:
            file.write(content)
            os.fchmod(descriptor, mode)
            if owner is not None:
                os.fchown(descriptor, *owner)
            file.flush()
            os.fsync(descriptor)  # else the new name may outlive a power failure, and the content not
        partial.replace(path)
    except BaseException:
        partial.unlink(missing_ok=True)
        raise


def replace_configuration(path: str, content: bytes) -> None:
    """Write a configuration file at once, and leave its owner and mode. ``ConfigurationError`` if it cannot be written."""
    target = Path(os.path.realpath(path))  # a link stays one: the file that it leads to is replaced
    try:
        status = target.stat()
        owner = (status.st_uid, status.st_gid) if os.geteuid() == 0 else None
        write_at_once(target, content, stat.S_IMODE(status.st_mode), owner)
    except OSError as error:
        raise ConfigurationError(f"cannot write {path}: {error.strerror}") from error


def write_pid_file(path: Path, pid: int) -> None:
    """Write a PID file, so that no reader finds it empty; ``HostError`` if that fails."""
    content = f"{pid}\n".encode()
    try:
        if path.exists() and not path.is_file():  # a device, or a pipe
            path.write_bytes(content)
        else:
            write_at_once(path, content, PID_FILE_MODE)
    except OSError as error:
        raise HostError(f"cannot write {path}: {error.strerror}") from error


def remove_pid_file(path: Path) -> None:
    """Remove a PID file, if it is a file."""
    if path.is_file():
        path.unlink(missing_ok=True)
