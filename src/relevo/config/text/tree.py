"""Statements and blocks, before keywords are interpreted.

A statement is a keyword with the other words of its line, and the block that follows, if any. The brace may close the
line or open the next one; ``{ a b }`` on one line is a block of one statement; several closing braces may share a line.

A line takes one of three ways, which must give the same statements: ``_run`` is the quick one for plain lines in a row, ``_line``
is for those that the preprocessor has made, and ``_take`` goes brace by brace. A file whose braces do not match is read a second
time, all of it the third way, with the repairs that ``braces`` finds.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from operator import attrgetter
from typing import Final

import msgspec

from relevo.config.text.braces import MAX_BLOCK_DEPTH, Grammar, Repair, repairs
from relevo.config.text.definitions import NOWHERE, Surroundings
from relevo.config.text.diagnostics import Findings, Severity
from relevo.config.text.place import Place
from relevo.config.text.preprocess import Preprocessor, Read, Reader, Run, lines_of
from relevo.config.text.source import CLOSE, OPEN, Brace, Line, Words

MAX_STATEMENTS: Final = 4_000_000
"""Statements in all files: enough for 400 000 real servers, in less than 2 GB of memory."""


class Statement(msgspec.Struct, eq=False, gc=False):
    """A keyword, its arguments, and its block (``None`` without one).

    ``first`` is the number of the keyword among the words of its line: ``written``, or ``number`` of a run of lines.
    """

    keyword: str
    args: list[str]
    written: Line | Run
    first: int
    block: list[Statement] | None = None
    number: int = 0

    @property
    def source(self) -> Line:
        """Return the line of the keyword."""
        return self.written.line(self.number) if isinstance(self.written, Run) else self.written

    @property
    def line(self) -> int:
        """Return the line number of the keyword."""
        return self.source.number

    def place(self, word: int = 0) -> Place:
        """Place of the keyword (0) or of argument ``word`` (from 1); past the last word, the end of the statement."""
        return self.source.place(max(0, self.first + word))


class Tree(msgspec.Struct):
    """Top-level statements of a configuration, and the lines of every file read."""

    statements: list[Statement]
    sources: dict[str, list[str]]


def parse(
    text: str,
    file: str,
    reader: Reader,
    findings: Findings,
    surroundings: Surroundings = NOWHERE,
    grammar: Callable[[], Grammar] | None = None,
) -> Tree:
    """Parse ``text`` and its includes; malformed parts are reported and left out. With a ``grammar``, braces are repaired."""
    parser = _Parser(findings)
    parser.read(Preprocessor(reader, findings, surroundings).parts(text, file))
    if (parser.faults or parser.open) and parser.count <= MAX_STATEMENTS:  # one that was cut off there has open blocks anyway
        pieces = [piece for line, words in lines_of(parser.parts) for piece in _pieces(line, words.all)]
        repaired = {} if grammar is None else repairs([words[start] for _, words, start, _ in pieces], grammar())
        parser = _Parser(findings)
        for number, piece in enumerate(pieces):
            parser.take_repaired(piece, repaired.get(number, []))
    parser.finish()
    return Tree(parser.top, findings.sources)


Piece = tuple[Line, list[str], int, int]
"""A statement or a brace: its line, the words of that line, and where among them it begins and ends."""


def _pieces(line: Line, words: list[str]) -> Iterator[Piece]:
    start = 0
    for index, word in enumerate(words):
        if type(word) is Brace:
            if start < index:
                yield line, words, start, index
            yield line, words, index, index + 1
            start = index + 1
    if start < len(words):
        yield line, words, start, len(words)


_is_single: Final = attrgetter("single")


class _Parser:
    def __init__(self, findings: Findings) -> None:
        self.findings = findings
        self.top: list[Statement] = []
        self.open: list[tuple[list[Statement], Statement]] = []  # (enclosing list, statement whose block is open)
        self.current = self.top  # the list that the next statement joins
        self.count = 0  # of statements
        self.closed: list[tuple[Statement, str]] = []  # of a second reading: blocks and their last lines, if both begin a line
        self.unclosed: list[Statement] = []  # blocks that a repair has closed
        self.parts: list[Run | Read] = []  # for a second reading
        self.faults: list[tuple[Line, int | None, str, str]] = []  # reported at the end, as a second reading has others

    def read(self, parts: Iterable[Run | Read]) -> None:
        """Read lines until the end, or until there are too many statements: some lines have several."""
        for part in parts:
            self.parts.append(part)
            if isinstance(part, Run):
                number = self._run(part)
            else:
                self._line(*part)
            if self.count > MAX_STATEMENTS:
                last = part.line(number) if isinstance(part, Run) else part[0]
                self.findings.add(Severity.FATAL, last.place(), f"more than {MAX_STATEMENTS} statements")
                break

    def _run(self, run: Run) -> int:
        """Take plain lines; return the number of the last one that was taken.

        A large file is read here: what is usual is done in place, and other methods do the rest.
        """
        current, blocks = self.current, self.open  # names of a function are looked up faster than attributes
        number = run.first
        for number, words in enumerate(run.words, run.first):
            if words.single:
                statement = Statement(words.keyword, words.args, run, 0, None, number)
                current.append(statement)
                if words.opens:
                    if len(blocks) >= MAX_BLOCK_DEPTH:
                        self.current = current
                        self._open_block(statement.source, len(words.args) + 1)
                        current = self.current
                    else:
                        blocks.append((current, statement))
                        statement.block = current = []
            elif words.closes and blocks:
                current, _ = blocks.pop()
            elif words.others:
                self.current = current
                self._braces(run.line(number), words.others)
                current = self.current
                if self.count > MAX_STATEMENTS:
                    break
        self.current = current
        self.count += sum(map(_is_single, run.words))  # in one go: the loop above runs for every line of a large file
        return number

    def _line(self, line: Line, words: Words) -> None:
        """Take a line that is in no run. Definitions make most of these, and most are as usual as those of a run."""
        if words.single:
            self.count += 1
            self.current.append(Statement(words.keyword, words.args, line, 0))
            if words.opens:
                self._open_block(line, len(words.args) + 1)
        elif words.closes:
            self._close_block(line, 0)
        else:
            self._braces(line, words.others)

    def _braces(self, line: Line, words: list[str]) -> None:
        """Take a line whose braces stand elsewhere than usual."""
        for piece in _pieces(line, words):
            self._take(*piece)

    def _take(self, line: Line, words: list[str], start: int, end: int) -> None:
        if words[start] is OPEN:
            self._open_block(line, start)
        elif words[start] is CLOSE:
            self._close_block(line, start)
        else:
            self.count += 1
            self.current.append(Statement(words[start], words[start + 1 : end], line, start))

    def take_repaired(self, piece: Piece, repairs: list[Repair]) -> None:
        """Take a statement or a brace with its repairs, and report them."""
        line, words, start, end = piece
        if Repair.IGNORE in repairs:
            message = "'{' opens no block: ignored, as in keepalived"
            self.findings.add(Severity.WARNING, line.place(start), message, "remove the brace")
            return
        for _ in range(repairs.count(Repair.CLOSE_BEFORE)):
            self.current, opener = self.open.pop()
            self.unclosed.append(opener)
        self._take(*piece)
        if Repair.OPEN_BEHIND in repairs:
            message = f"'{words[start]}' lacks its '{{': the block begins all the same, as in keepalived"
            self.findings.add(Severity.WARNING, line.place(end), message, "add the brace", words[start])
            self._open_block(line, end)

    def _open_block(self, line: Line, index: int) -> None:
        if not self.current or self.current[-1].block is not None:  # the brace may open the line after its keyword
            self._report(line, index, "'{' without a keyword before it", "remove the brace")
            self.current.append(Statement("", [], line, index))
        if len(self.open) >= MAX_BLOCK_DEPTH:
            self._report(line, None, f"blocks nested deeper than {MAX_BLOCK_DEPTH}", "a '}' is probably missing above")
        opener = self.current[-1]
        opener.block = []
        self.open.append((self.current, opener))
        self.current = opener.block

    def _close_block(self, line: Line, index: int) -> None:
        if not self.open:
            self._report(line, index, "'}' closes nothing", "remove it, or look above for a block closed too early")
            return
        self.current, opener = self.open.pop()
        if index == 0 and opener.first == 0:  # only then does their indentation say anything (``finish``)
            self.closed.append((opener, line.text))

    def finish(self) -> None:
        """Report the blocks that are open at the end, first the one that lacks its brace according to the indentation.

        That is the first block that a brace further left than its own keyword closes: the brace was meant for an outer one. The
        last open block is where the file ends, which helps nobody.
        """
        for line, word, message, hint in self.faults:
            self.findings.add(Severity.ERROR, line.place(word), message, hint)
        unclosed = [*self.unclosed, *(opener for _, opener in self.open)]
        suspects = (opener for opener, line in self.closed if _stands_left(line, opener.source.text))
        suspect = next(suspects, None) if unclosed else None
        if suspect is not None and suspect not in unclosed:
            unclosed[-1] = suspect
        for opener in unclosed:
            message = f"block '{opener.keyword}' is never closed"
            self.findings.add(Severity.ERROR, opener.place(), message, "add a '}' after its last line", opener.keyword)
            self.findings.torn = self.findings.torn or f"{opener.place()}: {message}"
        # A reload refuses a file that is ``torn``: somebody may be writing it.
        if not self.count and not self.findings.too_large:
            self.findings.torn = "the file is empty"

    def _report(self, line: Line, word: int | None, message: str, hint: str) -> None:
        self.faults.append((line, word, message, hint))


def _stands_left(closing: str, opening: str) -> bool:
    """Whether the brace that begins the line ``closing`` stands further left than the first word of ``opening``."""
    margin = closing[: closing.find("}")]
    if opening.startswith(margin) and not opening[len(margin)].isspace():
        return False  # the common case
    return _indent(closing) < _indent(opening)


def _indent(line: str) -> int:
    text = line.expandtabs()
    return len(text) - len(text.lstrip())
