"""The first stage of the compiler: turns a file into lines of words, with includes and macros expanded, and bad text reported.

Nearly every line of a large file is *plain*: it needs neither expansion nor a diagnostic. Consecutive plain lines are passed on
together as a ``LineRun``, and equal lines are split only once. Only the other lines take the slow path::

    virtual_server 192.0.2.80 80 {    ┐
        protocol TCP                  │ a run
        real_server 10.0.0.1 80 {     ┘
            include checks.conf         the slow path: the lines of another file come here
        }                             ┐
    }                                 ┘ the next run

The slow path checks a line's characters, then passes it to ``macros`` and ``includes``. ``parse_tree`` parses the result.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from typing import Any, Final

import msgspec

from relevo.config.text.diagnostics import Diagnostics, Severity
from relevo.config.text.expansion_map import ExpandedLine, GeneratedLines
from relevo.config.text.includes import INCLUDE_CHECK, INCLUDES, IncludeResolver, Reader
from relevo.config.text.macro_definitions import EMPTY_ENVIRONMENT, Definitions, HostEnvironment
from relevo.config.text.macros import SPECIAL, Expander
from relevo.config.text.mask_secrets import secret_start
from relevo.config.text.position import Position, Step, StepKind
from relevo.config.text.tokenizer import (
    MAX_LINE_LENGTH,
    Line,
    Words,
    control_characters,
    located_words,
    unterminated_quote,
    unusual_whitespace,
)
from relevo.non_utf8 import BOM, has_invalid_bytes

MAX_LINES: Final = 4_000_000
"""Lines in all files, counted before they are parsed: enough for 400 000 real servers, in less than 2 GB of memory."""

SplitLine = tuple[Line, Words]
"""A line with its words, of which there is at least one."""


class LineRun(msgspec.Struct, frozen=True, eq=False, gc=False):
    """Consecutive plain lines of a file, from line number ``first``. ``Line`` objects are made only on demand."""

    file: str
    first: int
    texts: Sequence[str]
    words: list[Words]
    chain: tuple[Step, ...]

    def line(self, number: int) -> Line:
        return Line(self.file, number, self.texts[number - self.first], self.chain)

    def lines(self) -> Iterator[SplitLine]:
        """Yield the lines that have words."""
        for number, words in enumerate(self.words, self.first):
            if words.all:
                yield self.line(number), words


class GeneratedRun(LineRun, frozen=True, eq=False, gc=False):
    """Plain lines from definitions and loops, numbered from 0. Diagnostics point to the source line that generated them."""

    copied: GeneratedLines

    def line(self, number: int) -> Line:
        written = self.copied.written
        return ExpandedLine(self.file, written.number, self.texts[number], self.copied.chains[number], written.text)


class Preprocessor:
    """Reads a file and its includes. It reports malformed lines to ``diagnostics``, and leaves the texts there for excerpts."""

    def __init__(self, reader: Reader, diagnostics: Diagnostics, environment: HostEnvironment) -> None:
        self._diagnostics = diagnostics
        self._main_directory = environment.directory
        self._includer = IncludeResolver(reader, diagnostics, required=environment.includes_required)
        self._definitions = Definitions(environment, diagnostics.secrets)
        self._expander = Expander(environment.config_id, self._definitions, diagnostics)
        self._line_count = 0
        self._plain_words: dict[str, Words | None] = {}  # by the text of a written line; ``None`` if it is not plain
        self._split_expanded = cache(_split)

    def parts(
        self, text: str, file: str, chain: tuple[Step, ...] = (), outer: tuple[str, ...] = ()
    ) -> Iterator[LineRun | SplitLine]:
        """Yield the lines of ``text`` and its includes, plain ones as runs. ``outer`` are its includers, the outermost first."""
        self._line_count += text.count("\n") + 1
        if self._line_count > MAX_LINES:
            self._reject_file(text, file, chain)
            return
        lines = text.split("\n")  # not ``splitlines``, which also splits at form feeds and at characters of Unicode
        self._diagnostics.sources[file] = lines
        if BOM in text:
            lines = without_boms(lines, file, chain, self._diagnostics)
        self._definitions.look_for_seed(text)
        self._expander.clear_templates()  # a file that is included again has a different chain

        words: list[Any] = [*self._split_plain_lines(lines), None]  # each ``None`` ends a run
        start = 0
        while start < len(lines):
            end = words.index(None, start)
            if end > start:
                yield LineRun(file, start + 1, lines[start:end], words[start:end], chain)
            start = end
            # The line that ended the run, and then all lines of a multi-line definition, even plain ones.
            while start < len(lines) and (start == end or self._definitions.collecting):
                yield from self._slow_path(Line(file, start + 1, lines[start], chain), outer)
                start += 1
        self._definitions.finish()  # an unterminated definition ends with its file

    def _split_plain_lines(self, lines: list[str]) -> Iterator[Words | None]:
        """Return the words of each line, or ``None`` for a line that needs the slow path."""
        for text in set(lines).difference(self._plain_words):
            words = None
            if len(text) <= MAX_LINE_LENGTH and INCLUDE_CHECK not in text:
                words = Words.split_simple(text) or (Words.of(text) if _is_plain(text) else None)
            if words is not None and (words.keyword in INCLUDES or (words.others and words.others[0] in INCLUDES)):
                words = None
            self._plain_words[text] = words
        return map(self._plain_words.get, lines)

    def _slow_path(self, line: Line, outer: tuple[str, ...]) -> Iterator[LineRun | SplitLine]:
        if len(line.text) > MAX_LINE_LENGTH or "\0" in line.text:
            self._reject_line(line)
        elif self._definitions.collecting or SPECIAL.search(line.text):
            line = check_characters(line, self._diagnostics)
            # Included files come with absolute paths; the first file is named as on the command line.
            directory = line.file.rpartition("/")[0] if line.file.startswith("/") else self._main_directory
            for expanded in self._expander.expand(line, directory):
                if isinstance(expanded, GeneratedLines):
                    split = list(map(self._split_expanded, expanded.texts))
                    yield GeneratedRun(line.file, 0, expanded.texts, split, line.chain, expanded)
                else:
                    yield from self._line_or_included(expanded, self._split_expanded(expanded.text), outer)
        else:
            words = Words.of(line.text)
            if words.all:  # a comment may have any characters
                cleaned = check_characters(line, self._diagnostics)
                yield from self._line_or_included(cleaned, words if cleaned is line else Words.of(cleaned.text), outer)

    def _line_or_included(self, line: Line, words: Words, outer: tuple[str, ...]) -> Iterator[LineRun | SplitLine]:
        """Yield the line if it has words; in place of an ``include``, the parts of its files."""
        if INCLUDE_CHECK in line.text:
            self._includer.apply_include_check(words.all)
        if words.single and words.keyword not in INCLUDES:  # the common case, without making a list of all words
            yield line, words
        elif words.all and words.all[0] in INCLUDES:
            for included in self._includer.files(line, words.all, outer):
                chain = (Step(StepKind.INCLUDED_FROM, line.file, line.number), *line.position().chain)
                yield from self.parts(included.text, included.path, chain, (*outer, line.file))
        elif words.all:
            yield line, words

    def _reject_file(self, text: str, file: str, chain: tuple[Step, ...]) -> None:
        self._diagnostics.sources[file] = [text.partition("\n")[0]]
        if not self._diagnostics.too_large:
            self._diagnostics.too_large = True
            message = (
                f"the configuration and its includes have more than {MAX_LINES} lines: this file and all later includes are "
                "not read"
            )
            hint = "check that this is a configuration file"
            self._diagnostics.add(Severity.FATAL, Position(file, 1, chain=chain), message, hint)

    def _reject_line(self, line: Line) -> None:
        if "\0" in line.text:
            message, hint = "line contains a NUL character: ignored", "check that this is a text file"
        else:
            message = f"line is too long ({len(line.text)} characters): ignored"
            hint = f"the limit is {MAX_LINE_LENGTH} characters"
        self._diagnostics.add(Severity.ERROR, line.position(), message, hint)


def lines_of(parts: Iterable[LineRun | SplitLine]) -> Iterator[SplitLine]:
    """Yield the lines with words, those of runs one by one."""
    for part in parts:
        yield from part.lines() if isinstance(part, LineRun) else (part,)


def _split(text: str) -> Words:
    return Words.split_simple(text) or Words.of(text)


def _is_plain(text: str) -> bool:
    """Whether a line needs neither expansion nor a diagnostic."""
    printable = text.isascii() and text.strip(" \t\r").isprintable()
    return printable and not SPECIAL.search(text) and ('"' not in text or not unterminated_quote(text))


def flatten(text: str, file: str, reader: Reader, environment: HostEnvironment = EMPTY_ENVIRONMENT) -> str:
    """Return ``text`` as the parser sees it: with includes and macros expanded, and without the lines of other nodes."""
    return text_of(Preprocessor(reader, Diagnostics(), environment).parts(text, file))


def text_of(parts: Iterable[LineRun | SplitLine]) -> str:
    return "".join(f"{line.text}\n" for line, _ in lines_of(parts))


# Checks for misleading characters that editors and web pages leave in files: byte-order marks, no-break spaces, curly quotes,
# bytes of another encoding, control characters and unterminated quotes. Characters are replaced one for one, so that diagnostics
# still point at the right columns.


_CURLY_QUOTES: Final = frozenset("\u201c\u201d\u201e\u2018\u2019\u201a")
_BARE_CREDENTIAL: Final = r'(?:^|[ \t{])(?:auth_pass|password)[ \t]+([^ \t\r"#!{}\\$]+)(?=[ \t\r#!}]|$)'
"""A password without quotes, escapes or macros. It ends only at ASCII whitespace, as in keepalived."""
_REPLACEMENT: Final = "\N{REPLACEMENT CHARACTER}"


def without_boms(lines: list[str], file: str, chain: tuple[Step, ...], diagnostics: Diagnostics) -> list[str]:
    """Return a copy of ``lines`` with a space for each byte-order mark. Concatenated files have such marks in the middle."""
    cleaned = list(lines)
    for number, line in enumerate(lines, 1):
        if line.startswith(BOM):
            cleaned[number - 1] = f" {line[1:]}"
            message = "byte-order mark (BOM) found: keepalived misreads the word after it"
            diagnostics.add(Severity.NOTE, Position(file, number, chain=chain), message, "save the file as UTF-8 without a BOM")
    return cleaned


def check_characters(line: Line, diagnostics: Diagnostics) -> Line:
    """Report the suspicious characters of a line. Return the line itself, or a corrected one."""
    if not line.text.isascii():
        line = _with_whole_password(line, diagnostics)
        _check_whitespace(line, diagnostics)
        _check_encoding(line, diagnostics)
        _check_curly_quotes(line, diagnostics)
    # Control characters could control a terminal or end a protocol line. A secret keeps them, because it is never shown.
    columns = control_characters(line.text)
    if columns and secret_start(line.text) == len(line.text):
        line = _with_replacements(line, columns, diagnostics)
    if '"' in line.text and (column := unterminated_quote(line.text)):
        diagnostics.add(Severity.WARNING, _at(line, column), "quote is never closed", 'add the closing "')
    return line


def _with_whole_password(line: Line, diagnostics: Diagnostics) -> Line:
    """Quote a password that contains an unusual space. If it ended there, peers with keepalived would reject the adverts."""
    match = re.search(_BARE_CREDENTIAL, line.text)
    if match is None or not any(match.start(1) < column <= match.end(1) for column, _ in unusual_whitespace(line.text)):
        return line
    message = "the password contains a non-ASCII space, which is part of it, as in keepalived"
    diagnostics.add(Severity.WARNING, _at(line, match.start(1) + 1), message, "put the password in double quotes")
    return Line(line.file, line.number, f'{line.text[: match.start(1)]}"{match[1]}"{line.text[match.end(1) :]}', line.chain)


def _check_whitespace(line: Line, diagnostics: Diagnostics) -> None:
    spaces = unusual_whitespace(line.text)
    if spaces:
        import unicodedata  # imported late: few files have such whitespace

        column, character = spaces[0]
        name = unicodedata.name(character, "unusual whitespace").lower()
        message = f"U+{ord(character):04X} ({name}) is treated as a space; keepalived treats it as part of a word"
        diagnostics.add(Severity.WARNING, _at(line, column), message, "replace it with an ordinary space")


def _check_encoding(line: Line, diagnostics: Diagnostics) -> None:
    if not has_invalid_bytes(line.text):
        return
    words = [word for word, _, _ in located_words(line.text)]
    index = next((index for index, word in enumerate(words) if has_invalid_bytes(word)), None)
    if index is not None:  # otherwise the bytes are in a comment
        message = f"'{words[0]}' contains a byte that is not valid UTF-8: it is used unchanged, as in keepalived"
        hint = "use the same encoding on all nodes: the same character has different bytes in different encodings"
        diagnostics.add(Severity.NOTE, line.position(index), message, hint)


def _check_curly_quotes(line: Line, diagnostics: Diagnostics) -> None:
    for word, column, _ in located_words(line.text):
        if word[:1] in _CURLY_QUOTES:
            message = f'the curly quote {word[0]} is part of the word, as in keepalived: only " groups words'
            diagnostics.add(Severity.NOTE, _at(line, column), message, 'replace it with "')
            return


def _with_replacements(line: Line, columns: list[int], diagnostics: Diagnostics) -> Line:
    characters = list(line.text)
    message = f"control character \\x{ord(characters[columns[0] - 1]):02x} in a word: replaced with {_REPLACEMENT}"
    diagnostics.add(Severity.WARNING, _at(line, columns[0]), message, "remove it")
    for column in columns:
        characters[column - 1] = _REPLACEMENT
    return Line(line.file, line.number, "".join(characters), line.chain)


def _at(line: Line, column: int) -> Position:
    return Position(line.file, line.number, column, chain=line.chain)
