"""The common types of arguments. Each function returns an ``Argument``: a parser, with its description for the reference page.

    Keyword("weight", integer(0, 65535, "a weight"), "the server's share of the connections")

``expected`` describes the value in error messages, with its article. A type that only one keyword needs is defined next to that
keyword.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Final, Generic, TypeVar

import msgspec

from relevo.config.language.argument_cursor import FALSE, TRUE, Cursor, Rejected, is_multicast
from relevo.config.text.diagnostics import Severity
from relevo.config.text.parse_tree import Statement
from relevo.config.text.position import Position
from relevo.config.text.tokenizer import Brace
from relevo.model import Script

T = TypeVar("T")

MAX_INTERFACE_NAME: Final = 15
"""Maximum length of an interface name or an address label: IFNAMSIZ without the terminating zero."""
MAX_UINT: Final = 2**32 - 1
"""Largest value of most counts in keepalived."""
MAX_TIME_S: Final = 4294.967295
"""Longest connect_timeout and gratuitous ARP delay of keepalived: 32 bits of microseconds."""


def format_value(value: object) -> str:
    """Format a value as it is written in a configuration; empty if it is not a single word."""
    if isinstance(value, bool):
        return "on" if value else "off"
    if isinstance(value, int | float):
        return f"{value:g}" if value < 1e6 else str(value)
    return str(value) if isinstance(value, str) else ""


class Argument(msgspec.Struct, Generic[T], frozen=True):
    read: Callable[[Cursor], T]
    """The parser. On invalid input it records a diagnostic and raises ``Rejected``."""
    syntax: str = ""
    """As the reference page shows it, such as ``ADDRESS``; empty for a keyword without an argument."""
    unit: str = ""
    limits: str = ""
    """The range of a number, or the allowed words."""
    takes_block: bool = False
    block: Any = None
    """The ``Block`` of keywords that follows, if any. It is untyped, because ``registry`` imports this module."""
    format: Callable[[Any], str] = format_value
    """The inverse of ``read``, for showing the default."""
    absent: T | None = None
    """The value of a switch that is not written, unless there is another default."""
    is_script: bool = False
    """Whether the value is a command that the daemon runs. ``relevo lab`` removes such keywords."""


def text(expected: str) -> Argument[str]:
    """One word that is not empty."""

    def read(cursor: Cursor) -> str:
        word = cursor.word(expected)
        if not word:
            raise cursor.reject(f"{expected} cannot be empty")
        return word

    return Argument(read, _placeholder(expected))


def interface() -> Argument[str]:
    """An interface name of at most 15 characters; keepalived ignores a longer one."""

    def read(cursor: Cursor) -> str:
        word = cursor.interface()
        if not 0 < len(word) <= MAX_INTERFACE_NAME:
            raise cursor.reject(f"invalid interface name '{word}'", f"use a name of 1 to {MAX_INTERFACE_NAME} characters")
        return word

    return Argument(read, "INTERFACE")


def integer(
    low: int,
    high: int,
    expected: str,
    unit: str = "",
    *,
    lenient: bool = True,
    clamp_min: int | None = None,
    clamp_max: int | None = None,
) -> Argument[int]:
    """A decimal integer from ``low`` to ``high``. Within that range it is clamped to ``clamp_min`` and ``clamp_max``, with a warning."""
    bottom = low if clamp_min is None else clamp_min
    top = high if clamp_max is None else clamp_max

    def read(cursor: Cursor) -> int:
        value = cursor.integer(low, high, expected, lenient=lenient, non_numeric_as_zero=True)
        used = min(top, max(bottom, value))
        if used != value:
            side = "at least" if used > value else "at most"
            cursor.warn(f"{expected} must be {side} {used}: using {used}", f"write {cursor.statement.keyword} {used}")
        return used

    return Argument(read, "N", unit, _range(bottom, top))


def whole_seconds(low: int, high: int, expected: str, *, clamp_min: int | None = None) -> Argument[float]:
    """A time in whole seconds. As in keepalived, a fraction is truncated with a warning."""
    numbers = integer(low, high, expected, "s", clamp_min=clamp_min)
    return Argument(lambda cursor: float(numbers.read(cursor)), numbers.syntax, numbers.unit, numbers.limits)


def seconds(low: float, high: float, expected: str) -> Argument[float]:
    return Argument(lambda cursor: cursor.seconds(low, high, expected), "N", "s", _range(low, high))


def seconds_or(default: float, low: float, high: float) -> Argument[float]:
    """An optional time in seconds; without it the value is ``default``."""

    def read(cursor: Cursor) -> float:
        return cursor.seconds(low, high, "a time") if cursor.has_more() else default

    return Argument(read, "[N]", "s", _range(low, high))


def seconds_or_off(low: float, high: float, expected: str) -> Argument[float]:
    """A time in seconds, or the word ``off``, whose value is 0."""

    def read(cursor: Cursor) -> float:
        return 0.0 if cursor.accept("off") else cursor.seconds(low, high, expected)

    return Argument(read, "N|off", "s", _range(low, high))


def choice(allowed: Iterable[str], expected: str, *, any_case: bool = False) -> Argument[str]:
    """One word from a fixed list; case-sensitive unless ``any_case`` is set."""
    listed = tuple(allowed)
    return Argument(lambda cursor: cursor.choice(listed, expected, any_case=any_case), "WORD", "", " ".join(listed))


def words_for(values: Mapping[str, T], expected: str, syntax: str = "WORD") -> Argument[T]:
    """One of the keys of ``values``, in any case; the result is its value."""
    words = {value: word for word, value in values.items()}
    return Argument(
        lambda cursor: values[cursor.choice(values, expected, any_case=True)],
        syntax,
        "",
        " ".join(values),
        format=words.__getitem__,
    )


def boolean(*, value: bool = True) -> Argument[bool]:
    """``on``, ``off`` or a synonym; no argument means on. ``value`` is the model's value for on."""
    return Argument(
        lambda cursor: cursor.boolean() is value,
        "[on|off]",
        format=lambda default: format_value(default is value),
        absent=not value,
    )


def flag(*, value: bool = True) -> Argument[bool]:
    """A switch without an argument. As in keepalived, even ``off`` after it turns it on. ``value`` is as in ``boolean``."""

    def read(cursor: Cursor) -> bool:
        if cursor.peek() in (*TRUE, *FALSE, "0", "1"):
            keyword, word = cursor.statement.keyword, cursor.word()
            message = f"'{keyword}' takes no argument: '{word}' is ignored, as in keepalived"
            severity, hint = Severity.NOTE, f"write {keyword} without an argument"
            if word in (*FALSE, "0"):
                severity, hint = Severity.WARNING, f"to turn '{keyword}' off, remove the line"
            cursor.report(severity, message, hint)
        return value

    return Argument(read, format=lambda default: format_value(default is value), absent=not value)


def flag_or_off(*, value: bool = True, validated: bool = False) -> Argument[bool]:
    """A switch that keepalived turns on even with ``off``. Relevo turns it off, with a warning. ``value`` is as in ``boolean``.

    Any other word also means on, unless keepalived has ``validated`` it.
    """

    def read(cursor: Cursor) -> bool:
        if not validated and cursor.peek() not in ("", *TRUE, *FALSE):
            return flag(value=value).read(cursor)
        is_on = cursor.boolean()
        if not is_on:
            cursor.warn(f"'{cursor.statement.keyword} off' means off in Relevo, but on in keepalived", "remove the line")
        return is_on is value

    return msgspec.structs.replace(boolean(value=value), read=read)


def address(expected: str) -> Argument[str]:
    return Argument(lambda cursor: cursor.address(expected), "ADDRESS")


def address_with_zone(expected: str) -> Argument[str]:
    """An IP address literal, optionally with a zone (interface name)."""
    return Argument(lambda cursor: cursor.address_with_zone(expected), "ADDRESS")


def host_name(expected: str) -> Argument[str]:
    """A host name that is sent to a server verbatim. One with unusual characters gets a warning, but is used."""

    def read(cursor: Cursor) -> str:
        word = text(expected).read(cursor)
        if re.fullmatch(r"[\w.:%*\[\]-]+", word) is None:
            cursor.warn(f"'{word}' is not {expected}; it is sent unchanged", "write a host name such as www.example.com")
        return word

    return Argument(read, _placeholder(expected))


def multicast(version: int | None = None) -> Argument[str]:
    """A multicast address, optionally restricted to one IP version."""

    def read(cursor: Cursor) -> str:
        group = cursor.address("a multicast address")
        if not is_multicast(group) or (version is not None and (version == 6) is not (":" in group)):
            hint = "write an address such as 224.0.0.18" if version == 4 else "write an address such as ff02::12"
            expected = f"an IPv{version}" if is_multicast(group) else "a multicast"
            raise cursor.reject(f"'{group}' is not {expected} address", hint)
        return group

    return Argument(read, "ADDRESS")


def script(*, identity: bool = True) -> Argument[Script]:
    """A command; without ``identity`` no user may follow it."""
    syntax = "COMMAND [USER [GROUP]]" if identity else "COMMAND"
    return Argument(lambda cursor: cursor.script(identity=identity), syntax, is_script=True)


def user() -> Argument[tuple[str, str]]:
    """The user and group of a command; an empty group means the user's own. The group keeps a leading colon (see ``Script``)."""

    def read(cursor: Cursor) -> tuple[str, str]:
        name = cursor.word("a user")
        group = cursor.word() if cursor.has_more() else ""
        return name, group

    return Argument(read, "USER [GROUP]")


def absolute_path(expected: str) -> Argument[str]:
    """An absolute path, because the daemon's working directory differs from the administrator's."""

    def read(cursor: Cursor) -> str:
        path = cursor.word(expected)
        if not path.startswith("/"):
            raise cursor.reject(f"'{path}' is not an absolute path", f"write the absolute path of {expected}")
        return path

    return Argument(read, "PATH")


def secret_file(expected: str) -> Argument[str]:
    """``file:PATH``: a secret in a separate file, because the configuration may be world-readable."""

    def read(cursor: Cursor) -> str:
        path = cursor.word("file:PATH")
        if not path.startswith("file:/"):
            cursor.rest()
            message = f"the {expected} must be in a separate file, not in the configuration"
            raise cursor.reject_secret(message, "write file:/full/path", word=1)
        return path.removeprefix("file:")

    return Argument(read, "file:PATH")


def addresses(expected: str) -> Argument[tuple[str, ...]]:

    def read(cursor: Cursor) -> tuple[str, ...]:
        listed = [cursor.as_address(cursor.word(expected), expected)]
        while cursor.has_more():
            listed.append(cursor.as_address(cursor.word(expected), expected))
        return tuple(listed)

    return Argument(read, "ADDRESS …")


def word_list(expected: str) -> Argument[tuple[str, ...]]:
    """All words in the block that follows the keyword."""

    def read(cursor: Cursor) -> tuple[str, ...]:
        listed: list[str] = []
        for line in entries(cursor):
            listed += map(str, line.rest())
        return tuple(listed)

    return Argument(read, f"{{ {expected} … }}", takes_block=True)


def listing(read: Callable[[Cursor], T], syntax: str) -> Argument[T]:
    """A block of free-form lines, which ``read`` parses with the help of ``entries``."""
    return Argument(read, syntax, takes_block=True)


def entries(cursor: Cursor) -> Iterator[Cursor]:
    """Yield a cursor for each line of the block after ``cursor``, starting at the line's first word."""
    if cursor.statement.block is None:
        raise cursor.reject(f"'{cursor.statement.keyword}' needs a block", "open it with '{'", word=0)
    for line in cursor.statement.block:
        if line.block is not None:
            cursor.diagnostics.add(Severity.ERROR, line.position(), "unexpected block in this list: ignored")
        if type(line.keyword) is Brace or not line.keyword:
            continue
        yield Cursor(Entry(cursor.statement.keyword, [line.keyword, *line.args], line.source, line.first - 1), cursor.diagnostics)


def valid_entries(cursor: Cursor, read: Callable[[Cursor], T]) -> tuple[Located[T], ...]:
    """Parse each line of the block with ``read``. Rejected lines are ignored, as in keepalived."""
    usable = []
    for line in entries(cursor):
        with suppress(Rejected):
            usable.append(Located(read(line), line.statement))
    return tuple(usable)


class Located(msgspec.Struct, Generic[T], frozen=True):
    """A value from a list, with its statement for later diagnostics."""

    value: T
    at: Statement


class Entry(Statement):
    """A line of a list, presented as a statement with the list's keyword, so that all its words are arguments."""

    def position(self, word: int = 0) -> Position:
        """Return the position of a word, counted from 1. The keyword is not on this line, so 0 also means the first word."""
        return super().position(max(1, word))


def _placeholder(expected: str) -> str:
    return expected.removeprefix("a ").removeprefix("an ").removeprefix("the ").upper().replace(" ", "_")


def _range(low: float, high: float) -> str:
    return f"{_number(low)}..{_number(high)}"


def _number(value: float) -> str:
    named = {2**31 - 1: "2³¹-1", MAX_UINT: "2³²-1"}
    if isinstance(value, int):
        return named.get(value, str(value))
    return f"{value:.6f}".rstrip("0").rstrip(".")
