"""What commands print: text stays text, whoever wrote it, and comes out in the terminal's encoding."""

from __future__ import annotations

import codecs
import io
import re
import sys
from typing import Any, Final

import msgspec

from relevo.non_utf8 import bytes_of, text_of, visible

_IN_ASCII: Final = {"→": "->", "…": "...", "\N{REPLACEMENT CHARACTER}": "?"}
"""What stands for our own signs where an encoding lacks them."""
_STYLE: Final = r"(\x1b\[[0-9;]*m)"


def echo(message: object = "", *, nl: bool = True, err: bool = False, styled: bool = False) -> None:
    """Print a message. Names, results and paths in it come from files and servers, and none may steer the terminal.

    Bytes are printed as they are: JSON has escapes of its own. A ``styled`` text has colours, which only a terminal gets.
    """
    stream = sys.stderr if err else sys.stdout
    if stream is None:  # closed by the caller
        return
    if isinstance(message, bytes):
        stream.flush()  # text waits in a buffer of its own, above that for bytes
        stream.buffer.write(message + b"\n" if nl else message)
    else:
        text = str(message)
        if styled and "\x1b" in text:
            parts = re.split(_STYLE, text)  # text and colours in turn
            parts[::2] = map(visible, parts[::2])
            text = "".join(parts if stream.isatty() else parts[::2])
        else:
            text = visible(text)
        stream.write(f"{text}\n" if nl else text)
    stream.flush()  # a pipe has a large buffer, and whoever follows events waits for the line


def json_of(value: Any) -> bytes:
    """Return a value as JSON. Names of files may be no UTF-8, and are written as text in files is."""
    try:
        return msgspec.json.encode(value)
    except UnicodeEncodeError:  # rare, and looking at every text beforehand would cost every answer
        return msgspec.json.encode(_encodable(msgspec.to_builtins(value)))


def _encodable(value: Any) -> Any:
    match value:
        case str():
            return text_of(bytes_of(value))
        case dict():
            return {_encodable(key): _encodable(item) for key, item in value.items()}
        case list() | tuple():
            return [_encodable(item) for item in value]
    return value


def use_any_encoding() -> None:
    """Have what the terminal's encoding lacks written in other characters: a locale without UTF-8 must not end a command."""
    codecs.register_error("relevo", _in_other_characters)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="relevo")


def _in_other_characters(error: UnicodeError) -> tuple[str, int]:
    if not isinstance(error, UnicodeEncodeError):
        raise error
    lacking = error.object[error.start : error.end]
    # Only ASCII: Python encodes what this returns as well, and there is no second rescue.
    return "".join(_IN_ASCII.get(c) or c.encode("ascii", "backslashreplace").decode() for c in lacking), error.end
