"""Puts the notes of a recording together again: the calls of a node, with the inputs as values of their types."""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, get_args

import msgspec

from relevo.model.routes import Route, Rule
from relevo.node.balancer.inputs import Input as BalancerInput
from relevo.node.director.observation import Input as DirectorInput
from relevo.node.director.observation import RouteFailed
from relevo.node.recorder import balancer, director
from relevo.node.recorder.notes import KINDS, Called, Decided, Gap, Input, Note, Value
from relevo.node.recorder.recorder import SHORT

Decision = director.Decision | balancer.Decision
INPUTS: Final = {
    kind.__name__: kind
    for kind in (
        *get_args(DirectorInput),
        *get_args(BalancerInput),
        director.DirectorStart,
        balancer.BalancerStart,
        balancer.TableRead,
    )
}
"""The types of inputs by the names that notes have."""


class Unreadable(ValueError):
    """Notes that are none, or do not fit together."""


class Call(msgspec.Struct, kw_only=True):
    """A call of a node at the time ``at``: with inputs, or without any for its timers.

    ``decisions`` are what became of it, at ``clock``, and ``taken`` what the node was given meanwhile. With a ``gap`` it stands
    for a time in which calls were not noted.
    """

    at: float
    inputs: tuple[Any, ...] = ()
    clock: float = 0.0
    decisions: tuple[Decision, ...] = ()
    taken: tuple[float, ...] = ()
    gap: Gap | None = None
    meanwhile: list[Call] = []
    """The calls within the ``gap`` that have decided something. Only their ``clock`` and ``decisions`` are known."""


class Segment(msgspec.Struct, frozen=True):
    """The calls of a process in a row. The first one has the state of its node as its input.

    It goes on where the segment with the number before it has ended, unless that is missing.
    """

    process: str
    number: int
    calls: Sequence[Call]


def unpacked(data: bytes) -> Iterator[Note]:
    """Yield the notes in the memory of a worker, up to one that is not complete."""
    at = 0
    while at < len(data):
        length, at = data[at], at + 1
        is_long = length == SHORT  # its length follows in four bytes, and it is compressed
        if is_long:
            length, at = int.from_bytes(data[at : at + 4], "little"), at + 4
        note, at = data[at : at + length], at + length
        try:
            kind, *fields = msgspec.msgpack.decode(zlib.decompress(note) if is_long else note)
        except (zlib.error, msgspec.DecodeError):
            return
        yield KINDS[kind](*fields)


def calls(notes: Iterable[Note]) -> Iterator[Call]:
    """Yield the calls of a segment; ``Unreadable`` if its notes do not fit together."""
    values: dict[int, Any] = {}
    last: Call | None = None  # is yielded when the next one begins: until then notes may add to it
    try:
        for note in notes:
            match note:
                case Value(number=number, value=value):
                    values[number] = value
                case Input(number=number):
                    values[number] = _observed(note, values)
                case Decided(clock=clock, decisions=decisions) if last is not None and last.gap is not None:
                    last.clock = last.clock or clock
                    if decided := msgspec.convert(decisions, tuple[Decision, ...]):
                        last.meanwhile.append(Call(at=last.at, clock=clock, decisions=decided))
                case Decided(clock=clock, decisions=decisions, taken=taken) if last is not None:
                    last.clock = clock or last.clock
                    last.decisions += msgspec.convert(decisions, tuple[Decision, ...])
                    last.taken += tuple(taken)
                case Called(at=at, inputs=numbers):
                    yield from filter(None, (last,))
                    last = Call(at=at, inputs=tuple(values[number] for number in numbers))
                case Gap(since=since) if last is not None and last.gap is not None and last.at == since:
                    last.gap = note  # it is over, and says how many calls there were
                case Gap(since=since):
                    yield from filter(None, (last,))
                    last = Call(at=since, gap=note)
    except (KeyError, msgspec.ValidationError) as error:
        raise Unreadable(f"{type(error).__name__}: {error}") from error
    yield from filter(None, (last,))


def _observed(note: Input, values: Mapping[int, Any]) -> Any:
    """Return an input as a value of its type."""
    fields = note.fields | {name: values[number] for name, number in note.shared.items()}
    if note.kind == RouteFailed.__name__:  # with a route or a rule, and no note says which
        entry = fields["entry"]
        fields["entry"] = msgspec.convert(entry, Route if "next_hops" in entry else Rule)
        return RouteFailed(**fields)
    return msgspec.convert(fields, INPUTS[note.kind], str_keys=True)
