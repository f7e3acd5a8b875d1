"""Parsers for the data that health checks send and expect. No message of this module quotes a value, which may be a secret."""

from __future__ import annotations

from typing import Final

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import Argument
from relevo.config.text.script_command import unescape
from relevo.model.secret import Secret
from relevo.non_utf8 import encode_lossless


def _rest(cursor: Cursor) -> str:
    cursor.expect_more("a value")
    value = " ".join(cursor.rest())
    if not value:
        raise cursor.reject(f"the value of '{cursor.statement.keyword}' cannot be empty")
    return value


def read_literal(cursor: Cursor) -> str:
    """Read the rest of the line, in which a backslash escapes only a quote."""
    return _rest(cursor).replace('\\"', '"')


def read_escaped(cursor: Cursor) -> bytes:
    """Read the rest of the line, with the escapes of C."""
    return encode_lossless(unescape(_rest(cursor)))


def read_hex(cursor: Cursor) -> bytes:
    try:
        return bytes.fromhex(_rest(cursor))
    except ValueError:
        raise cursor.reject("the value is not hexadecimal", "use two hexadecimal digits per byte") from None


def _read_file(cursor: Cursor) -> Secret:
    path = cursor.word("a file")
    if not path.startswith("/"):  # the secret itself, written here by mistake, would be displayed as a path
        raise cursor.reject(f"'{cursor.statement.keyword}' needs an absolute path", "write a path that begins with /")
    return Secret(file=path)


SECRET_TEXT: Final = Argument(lambda cursor: Secret(encode_lossless(read_literal(cursor))), "TEXT")
SECRET_FILE: Final = Argument(_read_file, "FILE")
