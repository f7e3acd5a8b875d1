"""Command output: escapes control characters from any source, uses the terminal's encoding, and colours state names."""

from __future__ import annotations

import codecs
import io
import os
import re
import sys
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from relevo.errors import RelevoError
from relevo.non_utf8 import decode_lossless, encode_lossless, escape_unprintable

_ASCII_FALLBACKS: Final = {"→": "->", "…": "...", "\N{REPLACEMENT CHARACTER}": "?"}
"""ASCII replacements for Relevo's own symbols, for encodings that cannot represent them."""
_STYLE: Final = r"(\x1b\[[0-9;]*m)"
_RED, _GREEN, _YELLOW, _CYAN = "31", "32", "33", "36"
"""ECMA-48 (SGR) foreground colours, which every terminal supports."""
_STATES: Final = {
    _GREEN: ("MASTER", "UP", "ACTIVE", "ANNOUNCED"),
    _CYAN: ("BACKUP", "STANDBY"),
    _YELLOW: ("WARNING", "WITHHELD", "SORRY", "SORRY SERVER", "DRAIN", "MAINT", "KEPT"),
    _RED: ("CRITICAL", "FAULT", "DOWN", "DIFFERENT", "UNREACHABLE"),
}
_COLOURS: Final = {state: colour for colour, states in _STATES.items() for state in states}


def echo(message: object = "", *, nl: bool = True, err: bool = False, styled: bool = False) -> None:
    """Print a message with control characters escaped, because names, results and paths come from files and servers.

    Bytes are printed unchanged, as JSON has its own escapes. The colours of a ``styled`` text are sent only to a terminal.
    """
    stream = sys.stderr if err else sys.stdout
    if stream is None:  # closed by the caller
        return
    if isinstance(message, bytes):
        stream.flush()  # text is buffered separately, above the byte buffer
        stream.buffer.write(message + b"\n" if nl else message)
    else:
        text = str(message)
        if styled and "\x1b" in text:
            parts = re.split(_STYLE, text)  # text and colour codes alternate
            parts[::2] = map(escape_unprintable, parts[::2])
            text = "".join(parts if stream.isatty() else parts[::2])
        else:
            text = escape_unprintable(text)
        stream.write(f"{text}\n" if nl else text)
    stream.flush()  # a pipe is block-buffered, and `events --follow` must show each line immediately


def echo_error(error: RelevoError) -> None:
    echo(f"relevo: {error}", err=True)
    if error.hint:
        echo(f"  hint: {error.hint}", err=True)


def aligned(rows: Sequence[Sequence[str]]) -> list[str]:
    """Return the lines of a table in which each column is as wide as its longest cell."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]


def json_of(value: Any) -> bytes:
    """Encode a value as JSON. File names that are not valid UTF-8 are decoded in the same way as file contents."""
    try:
        return msgspec.json.encode(value)
    except UnicodeEncodeError:  # rare; checking every string in advance would slow down every reply
        return msgspec.json.encode(_encodable(msgspec.to_builtins(value)))


def _encodable(value: Any) -> Any:
    match value:
        case str():
            return decode_lossless(encode_lossless(value))
        case dict():
            return {_encodable(key): _encodable(item) for key, item in value.items()}
        case list() | tuple():
            return [_encodable(item) for item in value]
    return value


def install_encoding_fallback() -> None:
    """Replace characters that the terminal cannot encode, so that a non-UTF-8 locale does not crash a command."""
    codecs.register_error("relevo", _ascii_fallback)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="relevo")


def _ascii_fallback(error: UnicodeError) -> tuple[str, int]:
    if not isinstance(error, UnicodeEncodeError):
        raise error
    unencodable = error.object[error.start : error.end]
    # Return only ASCII: Python encodes the replacement too, and does not call the handler again.
    return "".join(_ASCII_FALLBACKS.get(c) or c.encode("ascii", "backslashreplace").decode() for c in unencodable), error.end


def has_terminal() -> bool:
    """Whether the user can see a prompt and answer it."""
    return all(stream is not None and stream.isatty() for stream in (sys.stdin, sys.stderr))


def state_text(text: str) -> str:
    """Colour a state name if the output supports it. ``echo`` passes the escape codes through only with ``styled``."""
    if os.environ.get("NO_COLOR") or not sys.stdout.isatty():  # https://no-color.org
        return text
    return f"\x1b[{_COLOURS.get(text, '0')};1m{text}\x1b[0m"
