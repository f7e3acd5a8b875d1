"""Files that are no recording, or not the one that was written: a sentence each, and what to do."""

from __future__ import annotations

import hashlib
from collections.abc import Callable

import msgspec
import pytest

from relevo.errors import RecordingError
from relevo.model import Configuration
from relevo.node.recorder.file import read, written
from relevo.node.recorder.replay import replay
from relevo.node.recorder.ring_buffer import SIZE
from relevo.node.recorder.vrrp import DirectorRecorder, DirectorStart
from relevo.node.vrrp.inputs import World


def recording() -> bytes:
    memory = bytearray(SIZE)
    node = DirectorRecorder(DirectorStart(configuration=Configuration(), world=World()), memory, utc=lambda: 1_760_000_000.0)
    node.start(0.0)
    node.expire(5.0)
    return written({"director": memory}, "1.0", "lb1", 1_760_000_005.0)


def closed(*lines: bytes) -> bytes:
    """Lines with the end that fits them, as somebody writes it who knows how."""
    content = b"".join(line + b"\n" for line in lines)
    end = {"note": "end", "notes": len(lines), "sha256": hashlib.sha256(content).hexdigest()}
    return content + msgspec.json.encode(end) + b"\n"


HEAD, SEGMENT, *_ = recording().splitlines()
CASES: dict[str, tuple[Callable[[bytes], bytes], str, str]] = {
    "empty": (lambda _: b"", "it is empty", "relevo record"),
    "binary": (lambda _: bytes(range(256)) * 9, "it is no recording", "relevo record"),
    "another JSON": (lambda _: b'{"note":"end","notes":0,"sha256":""}\n[]\n', "it is no recording", "relevo record"),
    "nested without end": (lambda _: b"[" * 100_000, "it is no recording", "relevo record"),
    "cut off": (lambda content: content[: len(content) // 2], "its end is missing", "copy it once more"),
    "cut off between lines": (lambda content: b"".join(content.splitlines(True)[:-1]), "its end is missing", "copy it once more"),
    "edited": (lambda content: content.replace(b'"at":5.0', b'"at":6.0'), "it is not as it was written", "the file itself"),
    "a line less": (lambda c: c.replace(SEGMENT + b"\n", b""), "it is not as it was written", "the file itself"),
    "another format": (lambda c: c.replace(b'"format":1', b'"format":2'), "another format", "1.0"),
    "an input of no type": (
        lambda _: closed(HEAD, SEGMENT, b'{"note":"input","number":1,"kind":"Popen"}'),
        "segment 1 of the director is unreadable",
        "",
    ),
    "an input of another type": (
        lambda _: closed(HEAD, SEGMENT, b'{"note":"input","number":1,"kind":"PlaneReady","fields":{"ready":"ls"}}'),
        "segment 1 of the director is unreadable",
        "",
    ),
    "a number of nothing": (lambda _: closed(HEAD, SEGMENT, b'{"note":"called","at":1.0,"inputs":[7]}'), "is unreadable", ""),
    "a note before any segment": (lambda _: closed(HEAD, b'{"note":"called","at":1.0}'), "line 2 is no note", ""),
    "something else": (lambda _: closed(HEAD, SEGMENT, b'{"note":"run","command":"ls"}'), "line 3 is no note", ""),
}


@pytest.mark.parametrize("case", CASES)
def test_what_cannot_be_replayed_is_said_with_what_to_do(case: str) -> None:
    damage, reason, hint = CASES[case]
    with pytest.raises(RecordingError) as refused:
        read(damage(recording()))
    assert reason in str(refused.value)
    assert hint in refused.value.hint


def test_a_recording_is_read_as_it_was_written() -> None:
    assert replay(read(recording())).difference is None
    assert b'"since":"2025-10-09T08:53:20+00:00"' in HEAD
