"""Writes and reads the file of ``relevo record``: one JSON value per line, so that users can review it before sharing it.

    {"note":"recording","format":2,"release":"0.5.0","node":"lb1","since":"2026-10-04T21:07:12Z","until":"2026-10-05T07:00:00Z"}
    {"note":"segment","process":"vrrp","number":1}
    {"note":"input","number":1,"kind":"VrrpStart","fields":{"configuration":{…},"world":{…}}}
    {"note":"called","at":120.5,"inputs":[1]}
    …
    {"note":"end","notes":5121,"sha256":"…"}

The file is untrusted input. Only the types in ``INPUTS`` are built, with checked fields, and the digest in the last
line shows whether the file is complete and unmodified.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final, get_args

import msgspec

from relevo.errors import RecordingError
from relevo.migrations.names_of_0_4 import TAGS, WORKERS
from relevo.migrations.rename import with_current_names
from relevo.model.routes import Route, Rule
from relevo.node.balancer.inputs import Input as BalancerInput
from relevo.node.cluster.hello_exchange import HealthSummary, StepDownReasons
from relevo.node.recorder import record_balancer, record_vrrp, ring_buffer
from relevo.node.recorder.record_balancer import BalancerStart
from relevo.node.recorder.record_vrrp import VrrpStart
from relevo.node.recorder.records import Called, Decided, Gap, Input, InputInterner, Record, Value, unpack
from relevo.node.recorder.redaction import Redactor
from relevo.node.vrrp.inputs import Configure, PacketReceived, RouteFailed
from relevo.node.vrrp.inputs import Input as VrrpInput

FORMAT: Final = 2
"""Format 1 has the names of 0.4.0. A new field of an input needs a default, so that older recordings remain readable."""
MAX_SIZE: Final = 64 << 20
"""Maximum file size in bytes. A recorder's memory has room for a fifth of that."""

Decision = record_vrrp.Decision | record_balancer.Decision
INPUTS: Final = {
    kind.__struct_config__.tag: kind
    for kind in (
        *get_args(VrrpInput),
        *get_args(BalancerInput),
        record_vrrp.VrrpStart,
        BalancerStart,
        record_balancer.TableRead,
        record_balancer.ServersRemoved,
        HealthSummary,  # these two were inputs of releases whose balancer sent the hellos
        StepDownReasons,
    )
}
"""The input types by their tag, which is ``Input.kind``. Tags and field names are the recording format."""


class InvalidRecord(ValueError):
    """A record has a field of the wrong type, or refers to a value that no record defines."""


class Call(msgspec.Struct, kw_only=True):
    """A call of a node at time ``at``: with inputs, or without any to run its timers.

    ``clock``, ``decisions`` and ``taken`` come from ``Decided``. A call with a ``gap`` represents all calls of that period.
    """

    at: float
    inputs: tuple[Any, ...] = ()
    clock: float = 0.0
    decisions: tuple[Decision, ...] = ()
    taken: tuple[float, ...] = ()
    gap: Gap | None = None
    during_gap: list[Call] = []
    """The calls within the ``gap`` that made decisions. Only their ``clock`` and ``decisions`` are known."""


class Segment(msgspec.Struct, frozen=True):
    """Consecutive calls of one process. The first one has a snapshot of the node as its input."""

    process: str
    number: int
    calls: Sequence[Call]


def calls(records: Iterable[Record], file_format: int = FORMAT) -> list[Call]:
    """Return the calls of a segment. Raise ``InvalidRecord`` if its records are inconsistent."""
    values: dict[int, Any] = {}
    decoded: list[Call] = []
    try:
        for record in records:
            match record:
                case Value(number=number, value=value):
                    values[number] = value
                case Input(number=number):
                    values[number] = _decode_input(record, values, file_format)
                case Called(at=at, inputs=numbers):
                    decoded.append(Call(at=at, inputs=tuple(values[number] for number in numbers)))
                case Decided() if decoded:
                    _add_outcome(decoded[-1], record, file_format)
                case Gap(since=since) if decoded and decoded[-1].gap is not None and decoded[-1].at == since:
                    decoded[-1].gap = record  # the closing record, which has the number of inputs
                case Gap(since=since):
                    decoded.append(Call(at=since, gap=record))
    except (KeyError, msgspec.ValidationError) as error:
        raise InvalidRecord(f"{type(error).__name__}: {error}") from error
    return decoded


def _add_outcome(call: Call, outcome: Decided, file_format: int) -> None:
    decisions = _convert(outcome.decisions, tuple[Decision, ...], file_format)
    call.clock = call.clock or outcome.clock
    if call.gap is None:
        call.decisions += decisions
        call.taken += tuple(outcome.taken)
    elif decisions:
        call.during_gap.append(Call(at=call.at, clock=outcome.clock, decisions=decisions))


def _decode_input(record: Input, values: Mapping[int, Any], file_format: int) -> Any:
    kind = INPUTS[TAGS.get(record.kind, record.kind)]
    fields = record.fields | {name: values[number] for name, number in record.shared.items()}
    if kind is RouteFailed:  # msgspec cannot decode a union of two structs without tags
        entry = fields["entry"]
        fields["entry"] = msgspec.convert(entry, Route if "next_hops" in entry else Rule)
        return RouteFailed(**fields)
    return _convert(fields, kind, file_format)


def _convert(value: Any, value_type: Any, file_format: int) -> Any:
    if file_format < FORMAT:
        value = with_current_names(value, value_type)
    return msgspec.convert(value, value_type, str_keys=True)


class Recording(Record, frozen=True, tag="recording"):
    """The first line: the file format, the node and the recorded period."""

    format: int
    release: str
    node: str
    since: str
    until: str


class SegmentStart(Record, frozen=True, tag="segment"):
    process: str
    number: int


class End(Record, frozen=True, tag="end"):
    """The last line: the number of preceding lines, and their digest."""

    notes: int
    sha256: str


_decode: Final = msgspec.json.Decoder(Recording | SegmentStart | Value | Input | Called | Decided | Gap | End).decode


# -- writing ------------------------------------------------------------------------------------------------------------


def encode_recording(memories: Mapping[str, ring_buffer.Memory], release: str, node: str, now: float) -> bytes:
    """Return the contents of these processes' recorders as a file, without secrets. ``now`` is in Unix seconds."""
    redactor, since, lines = Redactor(), now, list[bytes]()
    for process, memory in memories.items():
        for record in _records(process, memory, redactor):
            if isinstance(record, Decided) and record.clock:
                since = min(since, record.clock)
            lines.append(_line(redactor.redact(msgspec.to_builtins(record, builtin_types=(bytes,)))))
    text = _line(Recording(FORMAT, release, node, _date(since), _date(now))) + b"".join(lines)
    return text + _line(End(len(lines) + 1, hashlib.sha256(text).hexdigest()))


def _records(process: str, memory: ring_buffer.Memory, redactor: Redactor) -> Iterator[Record]:
    for segment in ring_buffer.segments(memory):
        yield SegmentStart(process, segment.number)
        inputs: list[Record] = []  # an input is written once, before the first call that names it by its number
        interner = InputInterner(inputs.append)
        for call in calls(unpack(segment.records)):
            numbers = tuple(interner.intern(_without_secrets(observed, redactor)) for observed in call.inputs)
            yield from inputs
            inputs.clear()
            yield Called(call.at, numbers) if call.gap is None else call.gap
            for part in (call, *call.during_gap):
                if part.clock or part.decisions or part.taken:
                    yield Decided(part.clock, list(part.decisions), list(part.taken))


def _without_secrets(observed: Any, redactor: Redactor) -> Any:
    """Return an input with placeholders in its packet. A configuration is redacted later, by ``Redactor.redact``."""
    if isinstance(observed, VrrpStart | Configure):
        redactor.add_secrets(observed.configuration)
    return redactor.redact_packet(observed) if isinstance(observed, PacketReceived) else observed


def _line(value: Any) -> bytes:
    return msgspec.json.encode(value) + b"\n"


def _date(clock: float) -> str:
    return datetime.fromtimestamp(clock, UTC).isoformat(timespec="seconds")


# -- reading ------------------------------------------------------------------------------------------------------------


def header(content: bytes) -> Recording:
    """Return the first line of a recording. Raise ``RecordingError`` if it is invalid or has an unsupported format."""
    if not content:
        raise RecordingError("the file is empty", hint="create a recording with relevo record")
    head = _decode_record(content.partition(b"\n")[0])
    if not isinstance(head, Recording):
        raise RecordingError("the file is not a Relevo recording", hint="create a recording with relevo record")
    if not 1 <= head.format <= FORMAT:
        raise RecordingError("unsupported recording format", hint=f"replay it with Relevo {head.release}")
    return head


def read(content: bytes) -> list[Segment]:
    """Return the calls of a recording. Raise ``RecordingError`` if the file is invalid or damaged."""
    head = header(content)  # first, because another format may have a different last line
    *lines, last = content.splitlines(keepends=True)
    end = _decode_record(last)
    if not isinstance(end, End):
        raise RecordingError("the file is truncated", hint="copy the file again")
    if (end.notes, end.sha256) != (len(lines), hashlib.sha256(b"".join(lines)).hexdigest()):
        raise RecordingError("checksum mismatch: the file was modified", hint="use the complete, unedited original file")
    return list(_segments(lines[1:], head.format))


def _decode_record(line: bytes) -> Record | None:
    try:
        record: Record = _decode(line)
    except (msgspec.MsgspecError, RecursionError, UnicodeDecodeError):
        return None
    return record


def _segments(lines: Iterable[bytes], file_format: int) -> Iterator[Segment]:
    start: SegmentStart | None = None
    records: list[Record] = []
    for number, line in enumerate(lines, 2):  # line 1 of the file is its header
        record = _decode_record(line)
        if isinstance(record, SegmentStart):
            if start is not None:
                yield _segment(start, records, file_format)
            start, records = record, []
        elif record is None or start is None:
            raise RecordingError(f"line {number} is not a valid record", hint="use the unedited original file")
        else:
            records.append(record)
    if start is not None:
        yield _segment(start, records, file_format)


def _segment(start: SegmentStart, records: Iterable[Record], file_format: int) -> Segment:
    try:
        return Segment(WORKERS.get(start.process, start.process), start.number, calls(records, file_format))
    except InvalidRecord as error:
        raise RecordingError(f"cannot decode segment {start.number} of process '{start.process}': {error}") from error
