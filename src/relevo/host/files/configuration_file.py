"""Reading a configuration file. Every command does it, so that this module imports little."""

from __future__ import annotations

import os
from typing import Final

from relevo.errors import ConfigurationError
from relevo.host.files.regular_file import NotRegular, open_regular
from relevo.host.files.text_encoding import NoText, Written, read_written
from relevo.non_utf8 import MARK

DEFAULT_CONFIGURATION: Final = "/etc/keepalived/keepalived.conf"
MAX_CONFIGURATION: Final = 256 << 20
"""Largest configuration file in bytes: ten times one of 100 000 real servers."""


def belongs_to_kernel(path: str) -> bool:
    """Whether a path leads to where the kernel makes up the files: to read one may wait, never end, or do something."""
    path = os.path.realpath(path)
    return path.startswith(("/proc/", "/sys/", "/dev/")) and not path.startswith("/dev/shm/")  # noqa: S108 - an ordinary tmpfs


def read_configuration(path: str) -> str:
    """Return the text of a configuration file; ``ConfigurationError`` if it cannot be read, or is no regular file.

    A byte-order mark stays at its beginning, so that the compiler can say what keepalived makes of it.
    """
    written = read_written_configuration(path)
    return f"{MARK}{written.text}" if written.marked else written.text


def read_written_configuration(path: str) -> Written:
    """Return the text of a configuration file, and how it is written; ``ConfigurationError`` as for ``read_configuration``.

    Opening never waits: a pipe without a writer would hang a reload.
    """
    if belongs_to_kernel(path):
        raise ConfigurationError(f"{path} is the kernel's, and no configuration")
    try:
        with open_regular(path) as file:
            data = file.read(MAX_CONFIGURATION + 1)
    except NotRegular:
        raise ConfigurationError(f"{path} is not a file") from None
    except (OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or str(error)
        raise ConfigurationError(f"cannot read {path}: {reason}", hint="name the file with -f") from error
    if len(data) > MAX_CONFIGURATION:
        raise ConfigurationError(f"{path} is larger than {MAX_CONFIGURATION} bytes")
    try:
        return read_written(data)
    except NoText as error:
        raise ConfigurationError(f"cannot read {path}: {error}") from error
