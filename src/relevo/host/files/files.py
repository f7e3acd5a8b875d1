"""Small files: writes one so that no reader sees half of it, and reads keys, passwords and tokens.

No error of this module quotes the content of a file.
"""

from __future__ import annotations

import os
import stat
from pathlib import Path
from typing import Final

from relevo.errors import ConfigurationError, HostError
from relevo.host.files.regular_file import NotRegular, open_regular
from relevo.host.files.written_text import NoText, as_utf_8, plain_text

MIN_KEY: Final = 16
"""Shortest key in bytes: a shorter one can be found by trying."""
MAX_KEY: Final = 4096
MAX_PASSWORD: Final = 4096
PID_FILE_MODE: Final = 0o644
_LINE_ENDS: Final = b"\r\n"


def replace_configuration(path: str, content: bytes) -> None:
    """Write a configuration file at once, and leave its owner and mode. ``ConfigurationError`` if it cannot be written."""
    target = Path(os.path.realpath(path))  # a link stays one: the file that it leads to is replaced
    try:
        status = target.stat()
        owner = (status.st_uid, status.st_gid) if os.geteuid() == 0 else None
        write_at_once(target, content, stat.S_IMODE(status.st_mode), owner)
    except OSError as error:
        raise ConfigurationError(f"cannot write {path}: {error.strerror}") from error


def write_at_once(path: Path, content: bytes, mode: int, owner: tuple[int, int] | None = None) -> None:
    """Write a file so that a reader finds the former content or the new one, never a part. It follows no link."""
    partial = path.with_name(f".{path.name}.{os.getpid()}")  # beside it: rename(2) works within one file system
    partial.unlink(missing_ok=True)  # of a process with this number that was killed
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


def read_key(path: str) -> bytes:
    """Return the key in a file, without trailing line ends; ``HostError`` if it is no key, or if others may read the file."""
    key = as_utf_8(_read(path, "the key", MAX_KEY)).rstrip(_LINE_ENDS)
    if not MIN_KEY <= len(key) <= MAX_KEY:
        raise HostError(f"{path}: a key has {MIN_KEY} to {MAX_KEY} bytes", hint=f"openssl rand -base64 32 > {path}")
    return key


def read_password(path: str, what: str = "the password") -> str:
    """Return the password in a file, which is its only line; ``HostError`` as for ``read_key``."""
    try:
        first, _, rest = plain_text(_read(path, what, MAX_PASSWORD)).partition("\n")
    except NoText as error:
        raise HostError(f"{path}: {what} cannot be read: {error}") from None
    if not first.strip() or rest.strip():
        raise HostError(f"{path}: {what} has to be the first line, and the only one")
    return first.rstrip("\r")


def read_token(path: str) -> str:
    """Return the token in a file; ``HostError`` if it is none. Others may read it: Kubernetes writes such files for its pods."""
    token = as_utf_8(_read(path, "the token", MAX_PASSWORD, private=False)).strip()
    if not token.isascii() or not token.decode("ascii").isprintable() or b" " in token or not 0 < len(token) <= MAX_PASSWORD:
        raise HostError(f"{path}: a token is one word")
    return token.decode("ascii")


def _read(path: str, what: str, limit: int, *, private: bool = True) -> bytes:
    """Return at most one byte more than ``limit`` of a file, which nobody but its owner may read if it is ``private``."""
    try:
        with open_regular(path) as file:
            if private and os.fstat(file.fileno()).st_mode & (stat.S_IRWXG | stat.S_IRWXO):
                raise HostError(f"{path}: others may read {what}", hint=f"chmod 600 {path}")
            return file.read(limit + 1)
    except NotRegular:
        raise HostError(f"{path} is not a file") from None
    except OSError as error:
        raise HostError(f"cannot read {path}: {error.strerror}") from error
