"""The marker file ``format.json`` in a state directory: the format version, and the name of the daemon that owns it.

Releases before 0.2 do not write the file, and can read directories that contain it.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

from relevo.host.files.atomic_write import write_atomically
from relevo.host.files.open_regular_file import open_regular

FORMAT: Final = 1
"""Increment this when an older release would lose or misread the stored data. A directory with a higher value is left alone."""
_NAME: Final = "format.json"
_MAX_BYTES: Final = 4096


class StateMarker(msgspec.Struct, frozen=True):
    """Content of the marker file. ``daemon`` is empty for an unnamed daemon."""

    format: int
    daemon: str = ""


def read_marker(directory: Path) -> StateMarker | None:
    """Return the marker of a state directory; ``None`` if it is missing or unreadable."""
    try:
        with open_regular(str(directory / _NAME)) as file:
            return msgspec.json.decode(file.read(_MAX_BYTES), type=StateMarker)
    except (OSError, msgspec.DecodeError):
        return None


def belongs_to(directory: Path, daemon: str) -> bool:
    """Whether a directory belongs to ``daemon``, or to a release without markers, which ran one daemon per host."""
    marker = read_marker(directory)
    if marker is not None:
        return marker.daemon == daemon
    return any((directory / left).exists() for left in ("mail", "orders.json", "discovered.json"))


def write_marker(directory: Path, daemon: str) -> None:
    """Record that this release wrote the directory for ``daemon``. Raises ``OSError`` on failure."""
    own = StateMarker(FORMAT, daemon)
    if read_marker(directory) != own:
        write_atomically(directory / _NAME, msgspec.json.encode(own), 0o600)
