"""Opens files that somebody else has named, or may have replaced. A pipe or a device in their place must hang nothing."""

from __future__ import annotations

import os
import stat
from typing import BinaryIO


class NotRegular(OSError):
    """A pipe or a device is where a file should be."""


def without_waiting(path: str, flags: int) -> int:
    """An ``opener`` for ``open``. Without ``O_NONBLOCK``, opening a pipe waits for a writer (fifo(7))."""
    return os.open(path, flags | os.O_NONBLOCK)


def open_regular(path: str) -> BinaryIO:
    """Open a regular file for reading; ``NotRegular`` if it is none, another ``OSError`` if it cannot be opened."""
    file = open(path, "rb", opener=without_waiting)  # noqa: SIM115 - the caller closes it
    # The open file is asked, not the path, which may lead elsewhere by now.
    if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
        file.close()
        raise NotRegular("it is no file")
    return file
