"""The marker file ``format.json`` in a state directory: the format version, and the name of the daemon that owns it.

Releases before 0.2 do not write the file, and can read directories that contain it.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

import msgspec

from relevo.host.files.atomic_write import write_atomically
from relevo.host.files.open_regular_file import open_regular
from relevo.host.files.state_file import StateName

FORMAT: Final = 1
"""Increment this when an older release would lose or misread the stored data. A directory with a higher value is left alone."""
_MAX_BYTES: Final = 4096


class StateMarker(msgspec.Struct, frozen=True):
    """Content of the marker file. ``daemon`` is empty for an unnamed daemon."""

    format: int
    daemon: str = ""


def decode_marker(content: bytes) -> StateMarker:
    return msgspec.json.decode(content, type=StateMarker)


def read_marker(directory: Path) -> StateMarker | None:
    """Return the marker of a state directory; ``None`` if it is missing or unreadable."""
    try:
        with open_regular(str(directory / StateName.MARKER)) as file:
            return decode_marker(file.read(_MAX_BYTES))
    except (OSError, ValueError, RecursionError):
        return None


def belongs_to(directory: Path, daemon: str) -> bool:
    """Whether a directory belongs to ``daemon``, or to a release without markers, which ran one daemon per host."""
    marker = read_marker(directory)
    if marker is not None:
        return marker.daemon == daemon
    return any((directory / left).exists() for left in (StateName.ALERT_QUEUE, StateName.OVERRIDES, StateName.DISCOVERED))


def write_marker(directory: Path, daemon: str) -> None:
    """Record that this release wrote the directory for ``daemon``. Raises ``OSError`` on failure.

    A damaged marker is left for the supervisor, which keeps and reports it.
    """
    own, found, path = StateMarker(FORMAT, daemon), read_marker(directory), directory / StateName.MARKER
    if found != own and (found is not None or not path.exists()):
        write_atomically(path, msgspec.json.encode(own), 0o600)
