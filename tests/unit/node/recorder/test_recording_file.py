"""Invalid and modified recording files: each gives an error message and a hint."""

from __future__ import annotations

import hashlib
from collections.abc import Callable

import msgspec
import pytest

from relevo.errors import RecordingError
from relevo.model import Configuration
from relevo.node.recorder.record_vrrp import VrrpRecorder
from relevo.node.recorder.recording_file import encode_recording, read
from relevo.node.recorder.replay import replay
from relevo.node.recorder.ring_buffer import SIZE
from relevo.node.vrrp.inputs import NetworkState


def recording() -> bytes:
    memory = bytearray(SIZE)
    node = VrrpRecorder(Configuration(), NetworkState(), memory, utc=lambda: 1_760_000_000.0)
    node.start(0.0)
    node.expire(5.0)
    return encode_recording({"vrrp": memory}, "1.0", "lb1", 1_760_000_005.0)


def with_end_record(*lines: bytes) -> bytes:
    """Return these lines with a valid end record, as in a deliberately crafted file."""
    content = b"".join(line + b"\n" for line in lines)
    end = {"note": "end", "notes": len(lines), "sha256": hashlib.sha256(content).hexdigest()}
    return content + msgspec.json.encode(end) + b"\n"


HEAD, SEGMENT, *_ = recording().splitlines()
CASES: dict[str, tuple[Callable[[bytes], bytes], str, str]] = {
    "empty": (lambda _: b"", "the file is empty", "relevo record"),
    "binary": (lambda _: bytes(range(256)) * 9, "the file is not a Relevo recording", "relevo record"),
    "other JSON": (
        lambda _: b'{"note":"end","notes":0,"sha256":""}\n[]\n',
        "the file is not a Relevo recording",
        "relevo record",
    ),
    "deeply nested": (lambda _: b"[" * 100_000, "the file is not a Relevo recording", "relevo record"),
    "truncated": (lambda content: content[: len(content) // 2], "the file is truncated", "copy the file again"),
    "truncated between lines": (
        lambda content: b"".join(content.splitlines(True)[:-1]),
        "the file is truncated",
        "copy the file again",
    ),
    "edited": (lambda content: content.replace(b'"at":5.0', b'"at":6.0'), "the file was modified", "unedited original file"),
    "missing line": (lambda c: c.replace(SEGMENT + b"\n", b""), "the file was modified", "unedited original file"),
    "other format": (lambda c: c.replace(b'"format":2', b'"format":3'), "unsupported recording format", "1.0"),
    "unknown input type": (
        lambda _: with_end_record(HEAD, SEGMENT, b'{"note":"input","number":1,"kind":"Popen"}'),
        "cannot decode segment 1 of process 'vrrp'",
        "",
    ),
    "wrong field type": (
        lambda _: with_end_record(HEAD, SEGMENT, b'{"note":"input","number":1,"kind":"PlaneReady","fields":{"ready":"ls"}}'),
        "cannot decode segment 1 of process 'vrrp'",
        "",
    ),
    "dangling reference": (
        lambda _: with_end_record(HEAD, SEGMENT, b'{"note":"called","at":1.0,"inputs":[7]}'),
        "cannot decode segment",
        "",
    ),
    "record before any segment": (
        lambda _: with_end_record(HEAD, b'{"note":"called","at":1.0}'),
        "line 2 is not a valid record",
        "",
    ),
    "unknown record type": (
        lambda _: with_end_record(HEAD, SEGMENT, b'{"note":"run","command":"ls"}'),
        "line 3 is not a valid record",
        "",
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_invalid_recording_gives_an_error_and_a_hint(case: str) -> None:
    damage, reason, hint = CASES[case]
    with pytest.raises(RecordingError) as raised:
        read(damage(recording()))
    assert reason in str(raised.value)
    assert hint in raised.value.hint


def test_recording_round_trips() -> None:
    assert replay(read(recording())).difference is None
    assert b'"since":"2025-10-09T08:53:20+00:00"' in HEAD
