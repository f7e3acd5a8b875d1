"""Writes and reads the file of ``relevo record``: one JSON value per line, so that users can review it before sharing it.

    {"note":"recording","format":1,"release":"0.2.0","node":"lb1","since":"2026-10-04T21:07:12Z","until":"2026-10-05T07:00:00Z"}
    {"note":"segment","process":"director","number":1}
    {"note":"input","number":1,"kind":"DirectorStart","fields":{"configuration":{…},"world":{…}}}
    {"note":"called","at":120.5,"inputs":[1]}
    …
    {"note":"end","notes":5121,"sha256":"…"}

The file is untrusted input. Nothing in it is executed, every input is checked against its type, and the digest in the last
line shows whether the file is complete and unmodified.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Mapping
from datetime import UTC, datetime
from typing import Any, Final

import msgspec

from relevo.errors import RecordingError
from relevo.node.recorder import ring_buffer
from relevo.node.recorder.decode_calls import Segment, Unreadable, calls
from relevo.node.recorder.records import Called, Decided, Gap, Input, Note, Noter, Value, unpacked
from relevo.node.recorder.redaction import StandIns
from relevo.node.recorder.vrrp import DirectorStart
from relevo.node.vrrp.inputs import Configure, PacketReceived

FORMAT: Final = 1
"""The version of the file format. A new field of an input needs a default, so that older recordings remain readable."""
MAX_SIZE: Final = 64 << 20
"""Maximum file size in bytes. A recorder's memory has room for a fifth of that."""


class Recording(Note, frozen=True, tag="recording"):
    """The first line: the file format, the node and the recorded period."""

    format: int
    release: str
    node: str
    since: str
    until: str


class Begun(Note, frozen=True, tag="segment"):
    """Marks the start of a segment."""

    process: str
    number: int


class End(Note, frozen=True, tag="end"):
    """The last line: the number of preceding lines, and their digest."""

    notes: int
    sha256: str


_decode: Final = msgspec.json.Decoder(Recording | Begun | Value | Input | Called | Decided | Gap | End).decode


# -- writing ------------------------------------------------------------------------------------------------------------


def written(memories: Mapping[str, ring_buffer.Memory], release: str, node: str, now: float) -> bytes:
    """Return the contents of these processes' recorders as a file, without secrets. ``now`` is in Unix seconds."""
    stand_ins, since, lines = StandIns(), now, list[bytes]()
    for process, memory in memories.items():
        for note in _notes(process, memory, stand_ins):
            if isinstance(note, Decided) and note.clock:
                since = min(since, note.clock)
            lines.append(_line(stand_ins.masked(msgspec.to_builtins(note, builtin_types=(bytes,)))))
    text = _line(Recording(FORMAT, release, node, _date(since), _date(now))) + b"".join(lines)
    return text + _line(End(len(lines) + 1, hashlib.sha256(text).hexdigest()))


def _notes(process: str, memory: ring_buffer.Memory, stand_ins: StandIns) -> Iterator[Note]:
    for segment in ring_buffer.segments(memory):
        yield Begun(process, segment.number)
        inputs: list[Note] = []  # an input is written once, before the first call that names it by its number
        noter = Noter(inputs.append)
        for call in calls(unpacked(segment.notes)):
            numbers = tuple(noter.number(_without_secrets(observed, stand_ins)) for observed in call.inputs)
            yield from inputs
            inputs.clear()
            yield Called(call.at, numbers) if call.gap is None else call.gap
            for made in (call, *call.meanwhile):
                if made.clock or made.decisions or made.taken:
                    yield Decided(made.clock, list(made.decisions), list(made.taken))


def _without_secrets(observed: Any, stand_ins: StandIns) -> Any:
    """Return an input with placeholders in its packet. A configuration is redacted later, by ``StandIns.masked``."""
    if isinstance(observed, DirectorStart | Configure):
        stand_ins.learn(observed.configuration)
    return stand_ins.packet(observed) if isinstance(observed, PacketReceived) else observed


def _line(value: Any) -> bytes:
    return msgspec.json.encode(value) + b"\n"


def _date(clock: float) -> str:
    return datetime.fromtimestamp(clock, UTC).isoformat(timespec="seconds")


# -- reading ------------------------------------------------------------------------------------------------------------


def header(content: bytes) -> Recording:
    """Return the first line of a recording. Raise ``RecordingError`` if it is invalid or has an unsupported format."""
    if not content:
        raise RecordingError("the file is empty", hint="create a recording with relevo record")
    head = _note(content.partition(b"\n")[0])
    if not isinstance(head, Recording):
        raise RecordingError("the file is not a Relevo recording", hint="create a recording with relevo record")
    if head.format != FORMAT:
        raise RecordingError("unsupported recording format", hint=f"replay it with Relevo {head.release}")
    return head


def read(content: bytes) -> list[Segment]:
    """Return the calls of a recording. Raise ``RecordingError`` if the file is invalid or damaged."""
    header(content)  # first, because another format may have a different last line
    *lines, last = content.splitlines(keepends=True)
    end = _note(last)
    if not isinstance(end, End):
        raise RecordingError("the file is truncated", hint="copy the file again")
    if (end.notes, end.sha256) != (len(lines), hashlib.sha256(b"".join(lines)).hexdigest()):
        raise RecordingError("checksum mismatch: the file was modified", hint="use the complete, unedited original file")
    return list(_segments(lines[1:]))


def _note(line: bytes) -> Note | None:
    try:
        note: Note = _decode(line)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
        return None
    return note


def _segments(lines: Iterable[bytes]) -> Iterator[Segment]:
    begun: Begun | None = None
    notes: list[Note] = []
    for number, line in enumerate(lines, 2):  # line 1 of the file is its header
        note = _note(line)
        if isinstance(note, Begun):
            if begun is not None:
                yield _segment(begun, notes)
            begun, notes = note, []
        elif note is None or begun is None:
            raise RecordingError(f"line {number} is not a valid record", hint="use the unedited original file")
        else:
            notes.append(note)
    if begun is not None:
        yield _segment(begun, notes)


def _segment(begun: Begun, notes: Iterable[Note]) -> Segment:
    try:
        return Segment(begun.process, begun.number, calls(notes))
    except Unreadable as error:
        raise RecordingError(f"cannot decode segment {begun.number} of process '{begun.process}': {error}") from error
