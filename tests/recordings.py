"""Recordings in tests. One that a user has sent becomes a test by its file::

changes = decisions(read(Path("report").read_bytes()), InstanceChanged)
assert [change.state for change in changes] == ["BACKUP", "MASTER"]
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from relevo.node.recorder.decode_calls import Segment
from relevo.node.recorder.file import read, written
from relevo.node.recorder.replay import replay
from relevo.node.recorder.ring_buffer import Memory


def segments(**memories: Memory) -> list[Segment]:
    """What the recorders of some processes have kept, by way of a file."""
    return read(written(memories, "", "host", 0.0))


def decisions(recording: Iterable[Segment], *kinds: type) -> list[Any]:
    """Replay a recording, whatever release has written it; return its decisions of these kinds, which must be those of then."""
    outcome = replay(recording)
    assert outcome.difference is None, outcome.difference
    return [moment.what for moment in outcome.moments if isinstance(moment.what, kinds)]
