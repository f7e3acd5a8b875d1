"""The file ``format.json`` of a state folder: the version of its format, and the name of the daemon that it belongs to.

Releases before 0.2 wrote none, and read folders that have one.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

from relevo.host.files.atomic_write import write_at_once
from relevo.host.files.regular_file import open_regular

FORMAT: Final = 1
"""Raise it when an earlier release would lose or misread what this one stores. A folder with a higher one is left alone."""
_NAME: Final = "format.json"
_LONGEST: Final = 4096


class Mark(msgspec.Struct, frozen=True):
    """``daemon`` is empty for the one that has no name."""

    format: int
    daemon: str = ""


def mark_of(folder: Path) -> Mark | None:
    """Return the mark of a state folder, if it has one that can be read."""
    try:
        with open_regular(str(folder / _NAME)) as file:
            return msgspec.json.decode(file.read(_LONGEST), type=Mark)
    except (OSError, msgspec.DecodeError):
        return None


def is_of(folder: Path, daemon: str) -> bool:
    """Whether a folder was that of ``daemon``, or of a release that wrote no marks and had one daemon to a machine."""
    mark = mark_of(folder)
    if mark is not None:
        return mark.daemon == daemon
    return any((folder / left).exists() for left in ("mail", "orders.json", "discovered.json"))


def mark(folder: Path, daemon: str) -> None:
    """Say that a folder is that of ``daemon``, and written by this release; ``OSError`` if that is not possible."""
    own = Mark(FORMAT, daemon)
    if mark_of(folder) != own:
        write_at_once(folder / _NAME, msgspec.json.encode(own), 0o600)
