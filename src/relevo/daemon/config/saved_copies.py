"""Writes each configuration that comes into use to ``config_save_dir``, with includes and macros expanded."""

from __future__ import annotations

import contextlib
import itertools
import os
from collections.abc import Sequence
from pathlib import Path

from relevo.host.files.atomic_write import write_atomically
from relevo.host.files.path_security import guarded
from relevo.non_utf8 import encode_lossless


class SavedCopies:
    """Names the copies as keepalived does. They contain passwords, so only the daemon's user may read them."""

    def __init__(self) -> None:
        self._numbers = itertools.count()

    def save(self, directory: str, lines: Sequence[str]) -> str:
        """Write a copy, unless ``directory`` is empty. Return the error, or an empty string."""
        if not directory:
            return ""
        path = Path(directory, f"keepalived.conf.{os.getpid()}.{next(self._numbers)}")
        try:
            with contextlib.suppress(FileExistsError), guarded(path.parent) as name:
                os.mkdir(name, 0o700)
            write_atomically(path, encode_lossless("\n".join(lines)), 0o600)
        except OSError as error:
            return f"cannot write {path}: {error.strerror}"
        return ""
