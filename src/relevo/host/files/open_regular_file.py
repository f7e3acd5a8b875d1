"""Opens untrusted paths without blocking, in case a FIFO or a device is in place of the file."""

from __future__ import annotations

import os
import stat
from typing import BinaryIO

from relevo.host.files.path_security import open_file


class NotRegularFile(OSError):
    """The path refers to a FIFO or a device instead of a regular file."""


def nonblocking_opener(path: str, flags: int) -> int:
    """An ``opener`` for ``open``. Without ``O_NONBLOCK``, opening a FIFO blocks until it has a writer (fifo(7))."""
    return open_file(path, flags | os.O_NONBLOCK)


def open_regular(path: str) -> BinaryIO:
    """Open a regular file for reading. Raises ``NotRegularFile`` for other file types, and ``OSError`` if opening fails."""
    file = open(path, "rb", opener=nonblocking_opener)  # noqa: SIM115 - the caller closes it
    # Check the open file, not the path, which may have been replaced in the meantime.
    if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
        file.close()
        raise NotRegularFile("not a regular file")
    return file
