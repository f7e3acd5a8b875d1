"""The records of the flight recorder and their encoding in the ring buffer. A file has the same records as JSON.

    input 3  PacketReceived, payload …, shared: routers 1, envelope 2
    called   at 86400.1 s with input 3
    called   at 86401.1 s with input 3           a master sends the same advert every second
    called   at 86404.7 s                        without inputs: a call of the timers
    decided  InstanceChanged VI_1 MASTER …

An input is written once, and calls refer to it by its number (``InputInterner``). A call is recorded before it is made, so that
the input that crashes a process is in the recording.
"""

from __future__ import annotations

import zlib
from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec

from relevo.model import Configuration

MAX_KNOWN: Final = 4096
"""Maximum number of interned values: enough for a thousand routers. Signed adverts never repeat, so a limit is needed."""
LONG: Final = 0xFF
"""A record starts with its length. From this length on, it starts with this byte and a longer length, and is compressed."""
LENGTH_BYTES: Final = 4
"""The size of a long record's length field."""


class Record(msgspec.Struct, frozen=True, tag_field="note", omit_defaults=True):
    """Base class of all records. In JSON, the field ``note`` contains the tag of the class."""


class Value(Record, frozen=True, tag="value"):
    """A value that several inputs share."""

    number: int
    value: Any


class Input(Record, frozen=True, tag="input"):
    """An input of the node, identified by the tag of its type. Its ``shared`` fields are the values with these numbers."""

    number: int
    kind: str
    fields: dict[str, Any] = {}
    shared: dict[str, int] = {}


class Called(Record, frozen=True, tag="called"):
    """A call of the node at the monotonic time ``at``: with the inputs of these numbers, or without any for its timers."""

    at: float
    inputs: tuple[int, ...] = ()


class Decided(Record, frozen=True, tag="decided"):
    """The outcome of the last call, at ``clock`` (Unix seconds).

    ``taken`` lists the random numbers and clock readings that the node consumed during the call, in order.
    """

    clock: float = 0.0
    decisions: list[Any] = []
    taken: list[float] = []


class Gap(Record, frozen=True, tag="gap"):
    """A period whose inputs were only counted. It is recorded at its start, with ``until`` 0, and again at its end."""

    reason: str
    since: float
    until: float = 0.0
    inputs: int = 0


KINDS: Final = (Value, Input, Called, Decided, Gap)
"""In the ring buffer a record is a MessagePack array: its index in this tuple, then its fields."""

_encode: Final = msgspec.msgpack.Encoder().encode
_CALLED: Final = KINDS.index(Called)
_SHORT_LENGTHS: Final = tuple(bytes((length,)) for length in range(LONG))


def pack(record: Record) -> bytes:
    return _frame(_encode((KINDS.index(type(record)), *msgspec.structs.astuple(record))))


def pack_call(at: float, inputs: list[int]) -> bytes:
    """Encode a ``Called`` without building the object: this runs for every advert."""
    return _frame(_encode((_CALLED, at, inputs) if inputs else (_CALLED, at)))


def _frame(data: bytes) -> bytes:
    if len(data) < LONG:
        return _SHORT_LENGTHS[len(data)] + data
    # A small window: with the default, zlib takes a quarter of a megabyte, which the process then keeps.
    compressor = zlib.compressobj(1, wbits=13, memLevel=5)
    data = compressor.compress(data) + compressor.flush()
    return bytes((LONG,)) + len(data).to_bytes(LENGTH_BYTES, "little") + data


def unpack(data: bytes) -> Iterator[Record]:
    """Decode the records of a segment. The last one may be incomplete, because the writer may still be writing it."""
    at = 0
    while at < len(data):
        length, at = data[at], at + 1
        is_long = length == LONG
        if is_long:
            length, at = int.from_bytes(data[at : at + LENGTH_BYTES], "little"), at + LENGTH_BYTES
        record, at = data[at : at + length], at + length
        try:
            kind, *fields = msgspec.msgpack.decode(zlib.decompress(record) if is_long else record)
        except (zlib.error, msgspec.DecodeError):
            return
        yield KINDS[kind](*fields)


class InputInterner:
    """Assigns numbers to inputs. A new input is passed to ``write``, preceded by those of its shared values that are also new."""

    def __init__(self, write: Callable[[Record], None]) -> None:
        self.write = write
        self._known: dict[Any, int] = {}
        self._last = 0

    def intern(self, observed: Any) -> int:
        """Return the number of an input; a repeated input keeps its number."""
        try:
            number = self._known.get(observed)
        except TypeError:  # the network state contains a dictionary, so it is not hashable
            return self._number_by_content(observed)
        return self._remember(observed, self.write_input(observed)) if number is None else number

    def write_input(self, observed: Any) -> int:
        """Write an input without interning it, and return its number. This is for configurations, which do not repeat."""
        fields: dict[str, Any] = {}
        shared: dict[str, int] = {}
        for attribute, name in zip(observed.__struct_fields__, observed.__struct_encode_fields__, strict=True):
            field_value = getattr(observed, attribute)
            is_compound = isinstance(field_value, msgspec.Struct | frozenset | tuple)
            if field_value and is_compound and (number := self._share(field_value)):
                shared[name] = number
            else:
                fields[name] = field_value
        self._last += 1
        self.write(Input(self._last, observed.__struct_config__.tag, fields, shared))
        return self._last

    def _number_by_content(self, observed: Any) -> int:
        content = hash(msgspec.msgpack.encode(observed))
        number = self._known.get(content)
        return self._remember(content, self.write_input(observed)) if number is None else number

    def _share(self, field_value: Any) -> int:
        """Return the number of a shared value; 0 if it is stored inline in its input."""
        if isinstance(field_value, Configuration):  # if it were interned, it would stay in memory after a reload
            return 0
        key = Value, field_value  # an equal input needs an ``Input`` record, which has its type
        try:
            number = self._known.get(key)
        except TypeError:
            return 0
        if number is None:
            self._last += 1
            self.write(Value(self._last, field_value))
            number = self._remember(key, self._last)
        return number

    def _remember(self, value: Any, number: int) -> int:
        if len(self._known) >= MAX_KNOWN:
            self._known.clear()  # a value that recurs gets a new number
        self._known[value] = number
        return number
