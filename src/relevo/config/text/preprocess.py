"""The first stage of the compiler: turns a file into lines of words, with includes and macros expanded, and odd text reported.

Nearly every line of a large file is plain, and many are equal. Consecutive plain lines are passed on together as a ``Run``, and
equal lines are split only once. Only the other lines take the slow path::

    virtual_server 192.0.2.80 80 {    ┐
        protocol TCP                  │ a run
        real_server 10.0.0.1 80 {     ┘
            include checks.conf         the slow path: the lines of another file come here
        }                             ┐
    }                                 ┘ the next run

``macros`` expands lines with ``@``, ``$`` and ``~``; ``tree`` parses statements and blocks.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache
from typing import Any, Final

import msgspec

from relevo.config.text.definitions import NOWHERE, Definitions, Surroundings
from relevo.config.text.diagnostics import Findings, Severity
from relevo.config.text.macros import SPECIAL, Copied, ExpandedLine, Expander
from relevo.config.text.place import How, Place, Step
from relevo.config.text.secrets import secret_start
from relevo.config.text.source import (
    MAX_LINE_LENGTH,
    Line,
    Quoted,
    Words,
    control_characters,
    located_words,
    odd_blanks,
    open_quote,
    without_comment,
)
from relevo.octets import MARK, has_foreign

MAX_INCLUDE_DEPTH: Final = 32
"""Deeper nesting of includes is taken for a loop. keepalived has a similar limit."""
MAX_INCLUDED: Final = 10_000
"""Included files in all. Even without a loop, files that include the next one twice double at every level."""
MAX_LINES: Final = 4_000_000
"""Lines in all files, counted before they are parsed: enough for 400 000 real servers, in less than 2 GB of memory."""

INCLUDES: Final = {"include": "", "includer": "r", "includem": "rm", "includew": "rmw", "includeb": "rb", "includea": "rmwb"}
"""The failures that are fatal for each keyword: an unreadable file (r), or no match for a name (m), for a wildcard (w), or for an
alternative in braces (b). Other failures are warnings."""
_WILDCARDS: Final = frozenset("*?[")
TYPOGRAPHIC: Final = frozenset("\u201c\u201d\u201e\u2018\u2019\u201a")
"""The curly quotes that word processors and web pages substitute for straight ones."""


class Included(msgspec.Struct, frozen=True):
    """A file that an ``include`` names, with its ``text`` or an ``error``. ``missing``: nothing matches ``path``."""

    path: str
    text: str = ""
    error: str = ""
    missing: bool = False


Reader = Callable[[str, str], list[Included]]
"""``reader(pattern, including_file)``: the files that match, relative to the folder of the including file."""

Read = tuple[Line, Words]
"""A line with its words, of which there is at least one."""


class Run(msgspec.Struct, frozen=True, eq=False, gc=False):
    """Consecutive plain lines of a file, from line number ``first``. ``Line`` objects are made only on demand."""

    file: str
    first: int
    texts: Sequence[str]
    words: list[Words]
    chain: tuple[Step, ...]

    def line(self, number: int) -> Line:
        """Return the line with this number."""
        return Line(self.file, number, self.texts[number - self.first], self.chain)

    def lines(self) -> Iterator[Read]:
        """Yield the lines that have words."""
        for number, words in enumerate(self.words, self.first):
            if words.all:
                yield self.line(number), words


class CopiedRun(Run, frozen=True, eq=False, gc=False):
    """Plain lines of definitions and loops, numbered from 0. Findings about them point to the line that has used those."""

    copied: Copied

    def line(self, number: int) -> Line:
        """Return the line with this number."""
        written = self.copied.written
        return ExpandedLine(self.file, written.number, self.texts[number], self.copied.chains[number], written.text)


class Preprocessor:
    """Reads a file and its includes. It reports malformed lines to ``findings``, and leaves the texts there for excerpts."""

    def __init__(self, reader: Reader, findings: Findings, surroundings: Surroundings) -> None:
        self._reader = reader
        self._findings = findings
        self._folder = surroundings.folder
        self._definitions = Definitions(surroundings, findings.secrets)
        self._expander = Expander(surroundings.config_id, self._definitions, findings)
        self._included = 0
        self._lines = 0
        self._words: dict[str, Words | None] = {}  # a cache by the line's text; ``None``: it needs the slow path
        self._split = cache(_split)  # the same for lines that definitions have made

    def read(self, text: str, file: str) -> Iterator[Read]:
        """Yield the lines of ``text`` and its includes that have words."""
        return lines_of(self.parts(text, file))

    def parts(self, text: str, file: str, chain: tuple[Step, ...] = (), outer: tuple[str, ...] = ()) -> Iterator[Run | Read]:
        """Like ``read``, but yield plain lines as runs. ``outer`` are the files that include this one, the outermost first."""
        self._lines += text.count("\n") + 1
        if self._lines > MAX_LINES:
            self._refuse_file(text, file, chain)
            return
        lines = text.split("\n")  # not ``splitlines``, which also splits at form feeds and at characters of Unicode
        self._findings.sources[file] = lines
        if MARK in text:
            lines = self._without_marks(lines, file, chain)
        self._definitions.look_for_seed(text)
        self._expander.forget_lines()  # a file that is included again has another chain
        self._split_plain_lines(lines)
        words: list[Any] = [*map(self._words.get, lines), None]  # the final ``None`` ends the last run
        start = 0
        while start < len(lines):
            end = words.index(None, start)
            if end > start:
                yield Run(file, start + 1, lines[start:end], words[start:end], chain)
            start = end
            # The line that ended the run, and then all lines of a multi-line definition, even plain ones.
            while start < len(lines) and (start == end or self._definitions.collecting):
                yield from self._slow_path(Line(file, start + 1, lines[start], chain), outer)
                start += 1
        self._definitions.finish()  # a definition that lacks its last line ends with its file

    def _refuse_file(self, text: str, file: str, chain: tuple[Step, ...]) -> None:
        self._findings.sources[file] = [text.partition("\n")[0]]
        if not self._findings.too_large:
            self._findings.too_large = True
            message = f"more than {MAX_LINES} lines in all files: none of them is read"
            self._findings.add(Severity.FATAL, Place(file, 1, chain=chain), message, "is this a configuration?")

    def _split_plain_lines(self, lines: list[str]) -> None:
        """Add the new distinct lines to the cache."""
        for text in set(lines).difference(self._words):
            words = None
            if len(text) <= MAX_LINE_LENGTH:
                words = Words.usual(text) or (Words.of(text) if _is_plain(text) else None)
            if words is not None and (words.keyword in INCLUDES or (words.others and words.others[0] in INCLUDES)):
                words = None
            self._words[text] = words

    def _slow_path(self, line: Line, outer: tuple[str, ...]) -> Iterator[Run | Read]:
        if len(line.text) > MAX_LINE_LENGTH or "\0" in line.text:
            self._refuse_line(line)
        elif self._definitions.collecting or SPECIAL.search(line.text):
            line = self._check_characters(line)
            # Included files come with absolute paths; the first file is named as on the command line.
            folder = line.file.rpartition("/")[0] if line.file.startswith("/") else self._folder
            for expanded in self._expander.expand(line, folder):
                if isinstance(expanded, Copied):
                    yield CopiedRun(line.file, 0, expanded.texts, list(map(self._split, expanded.texts)), line.chain, expanded)
                else:
                    yield from self._line(expanded, self._split(expanded.text), outer)
        else:
            words = Words.of(line.text)
            if words.all and (cleaned := self._check_characters(line)) is not line:
                line, words = cleaned, Words.of(cleaned.text)
            yield from self._line(line, words, outer)

    def _line(self, line: Line, words: Words, outer: tuple[str, ...]) -> Iterator[Run | Read]:
        if words.single and words.keyword not in INCLUDES:  # the common case, without making a list of all words
            yield line, words
        elif words.all and words.all[0] in INCLUDES:
            yield from self._include(line, words.all, outer)
        elif words.all:
            yield line, words

    def _without_marks(self, lines: list[str], file: str, chain: tuple[Step, ...]) -> list[str]:
        """Replace a byte-order mark at the start of any line: concatenated files have them in the middle."""
        without = list(lines)  # a copy: excerpts show the lines as written
        for number, line in enumerate(lines, 1):
            if line.startswith(MARK):
                without[number - 1] = f" {line[1:]}"  # a blank, so that columns stay
                message = "the file has a byte-order mark here: keepalived misreads what is behind it"
                self._findings.add(Severity.NOTE, Place(file, number, 1, 1, chain), message, "save it as UTF-8 without a mark")
        return without

    def _check_characters(self, line: Line) -> Line:
        """Report suspicious characters and unclosed quotes; return the line with its control characters replaced.

        These could control a terminal, or end a line of a protocol. A line with a secret keeps them, as it is never shown.
        """
        if not line.text.isascii():
            self._check_blanks(line)
            self._check_encoding(line)
            self._check_typographic_quotes(line)
        columns = control_characters(line.text)
        if columns and secret_start(line.text) == len(line.text):
            place = Place(line.file, line.number, columns[0], 1, line.chain)
            message = f"control character \\x{ord(line.text[columns[0] - 1]):02x} in a word: \N{REPLACEMENT CHARACTER} is used"
            self._findings.add(Severity.WARNING, place, message, "remove it")
            characters = list(line.text)
            for column in columns:
                characters[column - 1] = "\N{REPLACEMENT CHARACTER}"
            line = Line(line.file, line.number, "".join(characters), line.chain)
        if '"' in line.text and (column := open_quote(line.text)):
            place = Place(line.file, line.number, column, 1, line.chain)
            self._findings.add(Severity.WARNING, place, "quote is never closed", 'add the closing "')
        return line

    def _check_typographic_quotes(self, line: Line) -> None:
        for word, column, _ in located_words(line.text):
            if word[:1] in TYPOGRAPHIC:
                place = Place(line.file, line.number, column, 1, line.chain)
                message = f'{word[0]} is a part of the word, in keepalived too: only " groups words'
                self._findings.add(Severity.NOTE, place, message, 'write "')
                return

    def _check_encoding(self, line: Line) -> None:
        if not has_foreign(line.text):
            return
        words = [word for word, _, _ in located_words(line.text)]
        index = next((index for index, word in enumerate(words) if has_foreign(word)), None)
        if index is not None:  # otherwise the bytes are in a comment
            message = f"'{words[0]}' has a byte that is no UTF-8: it is used as it is written, as by keepalived"
            hint = "keep the files of all nodes in one encoding: in another one the same letter is another byte"
            self._findings.add(Severity.NOTE, line.place(index), message, hint)

    def _check_blanks(self, line: Line) -> None:
        odd = odd_blanks(line.text)
        if odd:
            import unicodedata

            column, character = odd[0]
            name = unicodedata.name(character, "an odd blank").lower()
            message = f"U+{ord(character):04X} ({name}) is taken for a blank; keepalived takes it for part of a word"
            place = Place(line.file, line.number, column, 1, line.chain)
            self._findings.add(Severity.WARNING, place, message, "write an ordinary blank")

    def _include(self, line: Line, words: list[str], outer: tuple[str, ...]) -> Iterator[Run | Read]:
        keyword = words[0]
        if len(words) < 2:
            message, hint = f"'{keyword}' without a file name", "name the file or pattern to include"
            self._findings.add(Severity.MISSING, line.place(0), message, hint, keyword)
            return
        pattern, place = words[1], line.place(1)
        if len(words) > 2 and not isinstance(pattern, Quoted):  # as in keepalived, blanks and braces belong to the pattern
            pattern = without_comment(line.text).removeprefix(keyword).lstrip()
        if len(outer) >= MAX_INCLUDE_DEPTH:
            message = f"files include files more than {MAX_INCLUDE_DEPTH} deep"
            self._findings.add(Severity.ERROR, place, message, "look for a file that includes itself")
            return
        if self._included >= MAX_INCLUDED:
            message = f"more than {MAX_INCLUDED} files are included"
            self._findings.add(Severity.ERROR, place, message, "look for files that include one another")
            return
        included = self._reader(pattern, line.file) or [Included(pattern, error="no file matches", missing=True)]
        for part in included:
            if part.path == line.file or part.path in outer:
                message = f"'{part.path}' includes itself"
                self._findings.add(Severity.ERROR, place, message, "narrow the pattern", keyword)
            elif part.error:
                self._not_included(keyword, pattern, part, place)
            else:
                self._included += 1
                chain = (Step(How.INCLUDED, line.file, line.number), *place.chain)
                yield from self.parts(part.text, part.path, chain, (*outer, line.file))

    def _not_included(self, keyword: str, pattern: str, part: Included, place: Place) -> None:
        """Report a file that is missing or unreadable, with the severity that ``INCLUDES`` gives it."""
        if not part.missing:
            failure = "r"
        elif "{" in pattern:
            failure = "b"
        else:
            failure = "w" if _WILDCARDS.intersection(part.path) else "m"
        severity = Severity.FATAL if failure in INCLUDES[keyword] else Severity.WARNING
        message = f"no file matches '{part.path}'" if part.missing else f"cannot include '{part.path}': {part.error}"
        self._findings.add(severity, place, message, "check the path" if part.missing else "", keyword)

    def _refuse_line(self, line: Line) -> None:
        if "\0" in line.text:
            message, hint = "line contains a NUL character: ignored", "is this a text file?"
        else:
            message, hint = f"line of {len(line.text)} characters: ignored", f"at most {MAX_LINE_LENGTH} are read"
        self._findings.add(Severity.ERROR, line.place(), message, hint)


def lines_of(parts: Iterable[Run | Read]) -> Iterator[Read]:
    """Yield the lines with words, those of runs one by one."""
    for part in parts:
        yield from part.lines() if isinstance(part, Run) else (part,)


def _split(text: str) -> Words:
    return Words.usual(text) or Words.of(text)


def _is_plain(text: str) -> bool:
    """Whether a line needs neither expansion nor a finding."""
    printable = text.isascii() and text.strip(" \t\r").isprintable()
    return printable and not SPECIAL.search(text) and ('"' not in text or not open_quote(text))


def flatten(text: str, file: str, reader: Reader, surroundings: Surroundings = NOWHERE) -> str:
    """Return ``text`` as the parser sees it: with includes and macros expanded, and without the lines of other nodes."""
    return "".join(f"{line.text}\n" for line, _ in Preprocessor(reader, Findings(), surroundings).read(text, file))
