"""The marker file ``format.json`` in a state directory: the format version, and the name of the daemon that owns it.

Releases before 0.2 do not write the file, and can read directories that contain it.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

from relevo.host.files.atomic_write import write_at_once
from relevo.host.files.regular_file import open_regular

FORMAT: Final = 1
"""Increment this when an older release would lose or misread the stored data. A directory with a higher value is left alone."""
_NAME: Final = "format.json"
_LONGEST: Final = 4096


class Mark(msgspec.Struct, frozen=True):
    """Content of the marker file. ``daemon`` is empty for an unnamed daemon."""

    format: int
    daemon: str = ""


def mark_of(folder: Path) -> Mark | None:
    """Return the marker of a state directory; ``None`` if it is missing or unreadable."""
    try:
        with open_regular(str(folder / _NAME)) as file:
            return msgspec.json.decode(file.read(_LONGEST), type=Mark)
    except (OSError, msgspec.DecodeError):
        return None


def is_of(folder: Path, daemon: str) -> bool:
    """Whether a directory belongs to ``daemon``, or to a release without markers, which ran one daemon per host."""
    mark = mark_of(folder)
    if mark is not None:
        return mark.daemon == daemon
    return any((folder / left).exists() for left in ("mail", "orders.json", "discovered.json"))


def mark(folder: Path, daemon: str) -> None:
    """Record that this release wrote the directory for ``daemon``. Raises ``OSError`` on failure."""
    own = Mark(FORMAT, daemon)
    if mark_of(folder) != own:
        write_at_once(folder / _NAME, msgspec.json.encode(own), 0o600)
