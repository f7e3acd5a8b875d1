"""Splits a configuration line into words, and finds the column of a word for a diagnostic.

    words('notify "/bin/a b" {  # why')  →  ["notify", Quoted("/bin/a b"), OPEN]

The rules are those of keepalived's parser. Whitespace separates words, and a brace is a separate word. Double quotes group words,
and also end the preceding word; single quotes have no special meaning. ``#`` and ``!`` begin a comment, unless they are escaped
with a backslash.

A configuration of 10 000 servers has 80 000 lines, so speed matters. Most lines have no quotes, no comment, and at most a brace
at the end: ``str.split`` handles these. Columns are computed only for lines with a diagnostic.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

import msgspec

from relevo.config.text.position import Position, Step

MAX_LINE_LENGTH: Final = 16_384
"""keepalived also rejects longer lines. The limit keeps a hostile file from filling memory with diagnostics."""


class Brace(str):
    """An unquoted brace. A quoted ``"{"`` is an ordinary word that compares equal to it, so test with ``is OPEN``."""

    __slots__ = ()


class Quoted(str):
    """A word that was in double quotes, without them. Commands and regular expressions treat it differently from a bare word."""

    __slots__ = ()


OPEN: Final = Brace("{")
CLOSE: Final = Brace("}")

_SIMPLE = re.compile(r"[\t\r %&'()*+,\-./0-9:;<=>?A-Z\[\]^_`a-z|]*(\{?)[\t\r ]*\Z")
"""A line without quotes, comments, macros or unusual characters: four in five of the distinct lines of a large file."""
_PLAIN = re.compile(r'[^"#!\\{}]*\Z')
"""A line that ``str.split`` splits as keepalived does."""
# The tokens of any other line. "80{" is a word and a brace. An unterminated quote ends with the line. An escaped quote closes a
# string only if no other quote does.
_PART: Final = r"""(?xs)
      (?P<blank>\s+)
    | (?P<comment>[#!].*)
    | (?P<brace>[{}])
    | "(?P<quoted>(?:\\.|[^"\\])*(?=")|[^"]*)(?P<closed>"?)
    | (?P<word>(?:\\[#!]|[^\s"#!{}])+)
    """  # compiled on first use, like the other patterns that are strings
_ESCAPED: Final = r"\\([#!])"


class Line(msgspec.Struct, eq=False, gc=False):
    """A line after includes and macros. ``chain`` lists the includes and definitions that produced it, the nearest first."""

    file: str
    number: int
    text: str
    chain: tuple[Step, ...] = ()

    def position(self, word: int | None = None) -> Position:
        """Return the position of ``word`` (from 0); the line's end if there is no such word, or the whole line for ``None``."""
        if word is None:
            return Position(self.file, self.number, chain=self.chain)
        spans = columns(self.text)
        if word < len(spans):
            return Position(self.file, self.number, *spans[word], self.chain)
        if spans:
            column, length = spans[-1]
            return Position(self.file, self.number, column + length, 1, self.chain)
        return Position(self.file, self.number, chain=self.chain)


class Words(msgspec.Struct, frozen=True, eq=False, gc=False):
    """The words of a line, classified for the parser. Equal lines share one object, so it must not be changed."""

    single: bool = False
    """Whether the line is exactly one statement: ``keyword``, ``args``, and perhaps a final brace that ``opens`` a block."""
    keyword: str = ""
    args: list[str] = []
    opens: bool = False
    closes: bool = False
    """Whether the line is just a closing brace."""
    others: list[str] = []
    """All words of a line that is not ``single``."""

    @property
    def all(self) -> list[str]:
        """The words and braces in their order."""
        if not self.single:
            return self.others
        return [self.keyword, *self.args, OPEN] if self.opens else [self.keyword, *self.args]

    @classmethod
    def split_simple(cls, line: str) -> Words | None:
        """The fast path: split a line of plain words with an optional final brace; ``None`` for any other line."""
        match = _SIMPLE.match(line)
        if match is None:
            return None
        words = line[: match.start(1)].split()
        return cls(True, words.pop(0), words, bool(match[1])) if words else None

    @classmethod
    def of(cls, line: str) -> Words:
        """Split any line."""
        tokens = words(line)
        opens = len(tokens) > 1 and tokens[-1] is OPEN
        statement = tokens[:-1] if opens else tokens
        if not statement or Brace in map(type, statement):
            return cls(closes=len(tokens) == 1 and tokens[0] is CLOSE, others=tokens)
        return cls(True, statement[0], statement[1:], opens)


def words(line: str) -> list[str]:
    """Split ``line`` into words; braces come as ``OPEN`` and ``CLOSE``."""
    if _PLAIN.match(line):
        return line.split()
    bare = line.strip()
    if bare == "}":
        return [CLOSE]
    if bare.endswith("{") and _PLAIN.match(bare, 0, len(bare) - 1):
        return [*bare[:-1].split(), OPEN]
    return [word for word, _, _ in located_words(line)]


def located_words(line: str) -> list[tuple[str, int, int]]:
    """Return each word of ``line`` with its column, from 1, and its length as written."""
    located: list[tuple[str, int, int]] = []
    for match in re.finditer(_PART, line):
        kind = match.lastgroup
        if kind in ("blank", "comment"):
            continue
        column, length = match.start() + 1, match.end() - match.start()
        if kind == "brace":
            located.append((OPEN if match.group() == "{" else CLOSE, column, length))
        elif kind == "word":
            word = match.group()
            located.append((re.sub(_ESCAPED, r"\1", word) if "\\" in word else word, column, length))
        else:
            located.append((Quoted(match.group("quoted")), column, length))
    return located


def without_comment(line: str) -> str:
    """Return ``line`` without its comment, outer whitespace, and whitespace before a final backslash. Escapes are kept."""
    text = line.strip()
    if "#" in text or "!" in text:
        for match in re.finditer(_PART, text):
            if match.lastgroup == "comment":
                text = text[: match.start()].rstrip()
                break
    return text[:-1].rstrip() + "\\" if text.endswith("\\") else text


def unterminated_quote(line: str) -> int:
    """Return the column of a double quote that is never closed, 0 if there is none."""
    for match in re.finditer(_PART, line):
        if match.group("quoted") is not None and not match.group("closed"):
            return match.start() + 1
    return 0


@lru_cache(maxsize=64)  # one line may have several diagnostics
def columns(line: str) -> list[tuple[int, int]]:
    """Return the column and length of each word of ``line``."""
    return [(column, length) for _, column, length in located_words(line)]


def unusual_whitespace(line: str) -> list[tuple[int, str]]:
    """Return the column and character of each non-ASCII space, such as a no-break space, outside quotes and comments.

    keepalived only recognises ASCII whitespace, and treats any other as part of a word.
    """
    if line.isascii():
        return []
    odd = []
    for match in re.finditer(_PART, line):
        if match.lastgroup == "blank":
            odd += [(column, char) for column, char in enumerate(match.group(), match.start() + 1) if char not in " \t\n\f\r\v"]
    return odd


def control_characters(line: str) -> list[int]:
    """Return the columns of the control characters in words. A tab in quotes is allowed."""
    if line.strip(" \t\r").isprintable():
        return []
    return [
        column
        for match in re.finditer(_PART, line.rstrip())
        if match.lastgroup not in ("blank", "comment")
        for column, char in enumerate(match.group(), match.start() + 1)
        if (char < " " and char != "\t") or "\x7f" <= char <= "\x9f"
    ]
