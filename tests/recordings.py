"""Test helpers for recordings. A recording from a bug report can be used directly as a test::

changes = decisions(read(Path("report").read_bytes()), InstanceChanged)
assert [change.state for change in changes] == ["BACKUP", "MASTER"]
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from relevo.node.recorder.decode_calls import Segment
from relevo.node.recorder.recording_file import encode_recording, read
from relevo.node.recorder.replay import replay
from relevo.node.recorder.ring_buffer import Memory


def segments(**memories: Memory) -> list[Segment]:
    """Return the contents of these processes' recorders, after a round trip through the file format."""
    return read(encode_recording(memories, "", "host", 0.0))


def decisions(recording: Iterable[Segment], *kinds: type) -> list[Any]:
    """Replay a recording of any release; assert that its decisions match the recorded ones, and return those of these kinds."""
    outcome = replay(recording)
    assert outcome.difference is None, outcome.difference
    return [moment.what for moment in outcome.events if isinstance(moment.what, kinds)]
