"""Parses lines of words into a tree of statements and blocks. The keywords are evaluated later.

A statement is a keyword with the other words of its line, and the block that follows, if any. The brace may close the
line or open the next one; ``{ a b }`` on one line is a block of one statement; several closing braces may share a line.

``_Parser`` reads a file once, and is written for speed. If the braces do not match, its result is discarded, and
``_RepairingParser`` reads the same lines again: it applies the result of ``repairs``, and finds the unclosed block.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import combinations
from operator import attrgetter
from typing import Final, TypeAlias

import msgspec

from relevo.config.text.diagnostics import Diagnostics, Loss, Severity
from relevo.config.text.includes import Reader
from relevo.config.text.macro_definitions import EMPTY_ENVIRONMENT, HostEnvironment
from relevo.config.text.position import Position
from relevo.config.text.preprocess import LineRun, Preprocessor, SplitLine, lines_of
from relevo.config.text.tokenizer import CLOSE, OPEN, Brace, Line, Words

MAX_STATEMENTS: Final = 4_000_000
"""Statements in all files: enough for 400 000 real servers, in less than 2 GB of memory."""
EMPTY_FILE: Final = "the file is empty"


class Statement(msgspec.Struct, eq=False, gc=False):
    """A keyword, its arguments, and its block (``None`` without one)."""

    keyword: str
    args: list[str]
    written: Line | LineRun
    """Its line, or the run that contains it as line ``number``: few statements ever need their own ``Line``."""
    first: int
    """The index of the keyword among the words of its line."""
    block: list[Statement] | None = None
    number: int = 0

    @property
    def source(self) -> Line:
        return self.written.line(self.number) if isinstance(self.written, LineRun) else self.written

    @property
    def line(self) -> int:
        return self.source.number

    def position(self, word: int = 0) -> Position:
        """Position of the keyword (0) or of argument ``word`` (from 1); past the last word, the end of the statement."""
        return self.source.position(max(0, self.first + word))


class Tree(msgspec.Struct):
    """Top-level statements of a configuration, and the lines of every file read. ``parts`` are the preprocessor's output."""

    statements: list[Statement]
    sources: dict[str, list[str]]
    parts: list[LineRun | SplitLine]


def parse(
    text: str,
    file: str,
    reader: Reader,
    diagnostics: Diagnostics,
    environment: HostEnvironment = EMPTY_ENVIRONMENT,
    grammar: Callable[[], Grammar] | None = None,
) -> Tree:
    """Parse ``text`` and its includes; malformed parts are reported and ignored. With a ``grammar``, braces are repaired."""
    parser = _Parser(diagnostics)
    parts = parser.read(Preprocessor(reader, diagnostics, environment).parts(text, file))
    was_partitioned = parser.count > MAX_STATEMENTS  # blocks are then open even if the braces match
    if (parser.brace_errors or parser.open_blocks) and not was_partitioned:
        parser = _RepairingParser(diagnostics)
        parser.reread(parts, None if grammar is None else grammar())
    parser.finish()
    return Tree(parser.top, diagnostics.sources, parts)


class _BraceError(msgspec.Struct, frozen=True):
    """A misplaced brace: word number ``index`` of a line, or the whole line."""

    line: Line
    index: int | None
    message: str
    hint: str


class _Parser:
    """Builds the tree. ``_add_piece`` handles the general case; ``_add_run`` and ``_add_line`` are equivalent fast paths."""

    def __init__(self, diagnostics: Diagnostics) -> None:
        self.diagnostics = diagnostics
        self.top: list[Statement] = []
        self.current = self.top  # the list that the next statement joins
        self.open_blocks: list[tuple[list[Statement], Statement]] = []  # the enclosing list and the opener; the innermost last
        self.count = 0  # of statements
        self.brace_errors: list[_BraceError] = []  # not reported until ``finish``: a second pass may repair them

    def read(self, parts: Iterable[LineRun | SplitLine]) -> list[LineRun | SplitLine]:
        """Parse until the end, or until there are too many statements. Return the parsed input for a second pass."""
        parsed = []
        for part in parts:
            parsed.append(part)
            if isinstance(part, LineRun):
                number = self._add_run(part)
            else:
                self._add_line(*part)
            if self.count > MAX_STATEMENTS:
                last = part.line(number) if isinstance(part, LineRun) else part[0]
                message = f"the configuration has more than {MAX_STATEMENTS} statements"
                self.diagnostics.add(Severity.FATAL, last.position(), message)
                break
        return parsed

    def finish(self) -> None:
        """Report the brace errors. A file that is empty or ends inside a block is marked as truncated, so a reload rejects it."""
        for error in self.brace_errors:
            self.diagnostics.add(Severity.ERROR, error.line.position(error.index), error.message, error.hint)
        for opener in self._never_closed():
            message = f"block '{opener.keyword}' is never closed"
            self.diagnostics.add(Severity.ERROR, opener.position(), message, "add a '}' after its last line", opener.keyword)
            self.diagnostics.truncation_reason = self.diagnostics.truncation_reason or f"{opener.position()}: {message}"
        if not self.count and not self.diagnostics.too_large:
            self.diagnostics.truncation_reason = EMPTY_FILE

    def _never_closed(self) -> list[Statement]:
        return [opener for _, opener in self.open_blocks]

    def _add_run(self, run: LineRun) -> int:
        """Parse plain lines; return the number of the last one parsed. This is the hot loop, so common lines need no call."""
        current, open_blocks = self.current, self.open_blocks  # local names are faster; other methods need ``self.current``
        number = run.first
        for number, words in enumerate(run.words, run.first):
            if words.single:
                statement = Statement(words.keyword, words.args, run, 0, None, number)
                current.append(statement)
                if words.opens:
                    if len(open_blocks) >= MAX_BLOCK_DEPTH:
                        self._too_deep(statement.source)
                    open_blocks.append((current, statement))
                    statement.block = current = []
            elif words.closes and open_blocks:
                current, _ = open_blocks.pop()
            elif words.others:
                self.current = current
                self._add_line(run.line(number), words)
                current = self.current
                if self.count > MAX_STATEMENTS:
                    break
        self.current = current
        self.count += sum(map(_is_single, run.words))  # faster than counting in the loop
        return number

    def _add_line(self, line: Line, words: Words) -> None:
        if words.single:
            self.count += 1
            self.current.append(Statement(words.keyword, words.args, line, 0))
            if words.opens:
                self._open_block(line, len(words.args) + 1)
        elif words.closes:
            self._close_block(line, 0)
        else:
            for piece in _pieces(line, words.others):
                self._add_piece(line, piece)

    def _add_piece(self, line: Line, piece: Statement) -> None:
        if piece.keyword is OPEN:
            self._open_block(line, piece.first)
        elif piece.keyword is CLOSE:
            self._close_block(line, piece.first)
        else:
            self.count += 1
            self.current.append(piece)

    def _open_block(self, line: Line, index: int) -> None:
        """Open the block of the last statement, which may be on an earlier line than the brace."""
        if not self.current or self.current[-1].block is not None:
            self.brace_errors.append(_BraceError(line, index, "'{' without a keyword before it", "remove the brace"))
            self.current.append(Statement("", [], line, index))
        if len(self.open_blocks) >= MAX_BLOCK_DEPTH:
            self._too_deep(line)
        opener = self.current[-1]
        self.open_blocks.append((self.current, opener))
        opener.block = self.current = []

    def _close_block(self, line: Line, index: int) -> None:
        if self.open_blocks:
            self.current, _ = self.open_blocks.pop()
        else:
            self.brace_errors.append(
                _BraceError(line, index, "'}' has no matching '{'", "remove it, or look above for a block closed too early")
            )

    def _too_deep(self, line: Line) -> None:
        self.brace_errors.append(
            _BraceError(line, None, f"blocks nested deeper than {MAX_BLOCK_DEPTH}", "a '}' is probably missing above")
        )


class _RepairingParser(_Parser):
    """The second pass over a file whose braces do not match."""

    def __init__(self, diagnostics: Diagnostics) -> None:
        super().__init__(diagnostics)
        self._closed_by_repair: list[Statement] = []
        self._suspect: Statement | None = None  # the first block whose "}" seems to belong to an outer block

    def reread(self, parts: list[LineRun | SplitLine], grammar: Grammar | None) -> None:
        """Parse piece by piece. Without a ``grammar`` nothing is repaired, and brace errors are only reported."""
        pieces = [piece for line, words in lines_of(parts) for piece in _pieces(line, words.all)]
        planned = {} if grammar is None else repairs([piece.keyword for piece in pieces], grammar)
        for index, piece in enumerate(pieces):
            self._add_repaired(piece, planned.get(index, []))

    def _add_repaired(self, piece: Statement, planned: list[Repair]) -> None:
        if Repair.IGNORE in planned:
            message = "'{' opens no block: ignored, as in keepalived"
            self.diagnostics.add(Severity.WARNING, piece.position(), message, "remove the brace", loss=Loss.CERTAIN)
            return
        for _ in range(planned.count(Repair.CLOSE_BEFORE)):
            self.current, opener = self.open_blocks.pop()
            self._closed_by_repair.append(opener)
        self._add_piece(piece.source, piece)
        if Repair.OPEN_AFTER in planned:
            end = len(piece.args) + 1
            message = f"missing '{{' after '{piece.keyword}': the block is opened anyway, as in keepalived"
            self.diagnostics.add(
                Severity.WARNING, piece.position(end), message, "add the brace", piece.keyword, loss=Loss.CERTAIN
            )
            self._open_block(piece.source, piece.first + end)

    def _close_block(self, line: Line, index: int) -> None:
        if self.open_blocks and self._suspect is None:
            _, opener = self.open_blocks[-1]
            both_begin_a_line = index == 0 and opener.first == 0
            is_outdented = both_begin_a_line and _indent(line) < _indent(opener.source)
            if is_outdented or line.file != opener.source.file:  # an included file may be only partly written
                self._suspect = opener
        super()._close_block(line, index)

    def _never_closed(self) -> list[Statement]:
        """Report the suspect instead of the last open block, whose brace it has taken."""
        openers = [*self._closed_by_repair, *super()._never_closed()]
        if openers and self._suspect is not None:
            openers[-1] = self._suspect
        return openers


_is_single: Final = attrgetter("single")


def _pieces(line: Line, words: list[str]) -> Iterator[Statement]:
    """Cut a line at its braces. Yield its statements, and between them each brace as a statement without arguments."""
    start = 0
    for index, word in enumerate(words):
        if type(word) is Brace:
            if start < index:
                yield Statement(words[start], words[start + 1 : index], line, start)
            yield Statement(word, [], line, index)
            start = index + 1
    if start < len(words):
        yield Statement(words[start], words[start + 1 :], line, start)


def _indent(line: Line) -> int:
    text = line.text.expandtabs()
    return len(text) - len(text.lstrip())


# -- the most likely block structure of a file whose braces do not match -----------------------------------------------

MAX_BLOCK_DEPTH: Final = 32
"""The maximum nesting of blocks; the language itself needs five levels."""

Grammar: TypeAlias = "Mapping[str, Grammar | None]"
"""Maps each keyword of a block to the grammar of its own block, or ``None``. A list of free-form lines has no keywords."""


class Repair(enum.Enum):
    """A repair to apply at a word."""

    IGNORE = enum.auto()
    """Ignore a ``{`` that opens nothing."""
    OPEN_AFTER = enum.auto()
    """Insert the missing ``{`` after a keyword."""
    CLOSE_BEFORE = enum.auto()
    """Insert the missing ``}`` before a keyword that belongs to an outer block. keepalived loses the following lines there."""


_REPAIR_SETS: Final = [allowed for count in range(1, len(Repair) + 1) for allowed in combinations(Repair, count)]
"""Every combination of repairs, the smallest first."""


class _Attempt(msgspec.Struct):
    """The result of parsing the words with one set of repairs."""

    repairs: dict[int, list[Repair]] = {}
    unmatched: int = 0
    misplaced: int = 0
    """The number of blocks without a block keyword, and of block keywords without a block."""

    @property
    def errors(self) -> tuple[int, int]:
        """The sort key of an attempt: one unmatched brace is worse than any number of misplaced blocks."""
        return self.unmatched, self.misplaced


def repairs(words: Sequence[str], grammar: Grammar) -> dict[int, list[Repair]]:
    """Return the repairs by the index of their word. ``words`` are the braces of a file, and the first word of each statement.

    keepalived's parser uses its grammar: it opens a block whose ``{`` is missing, and ignores a ``{`` that opens nothing. Files
    with such errors have worked for years. But the same rules misparse a file that has a keyword without any block, or a whole
    block without a keyword. So every set of repairs is tried, and the smallest one that leaves the fewest errors is chosen.
    """
    best = _try_repairs(words, grammar, ())
    for allowed in _REPAIR_SETS:
        if not any(best.errors):  # nearly every file ends here at once, and is read once
            break
        attempt = _try_repairs(words, grammar, allowed)
        if attempt.errors < best.errors:
            best = attempt
    return best.repairs


def _try_repairs(words: Sequence[str], grammar: Grammar, allowed: Collection[Repair]) -> _Attempt:
    """Simulate the parser, and apply each ``allowed`` repair wherever it fits."""
    attempt = _Attempt()
    blocks = [grammar]  # the grammars of the open blocks, the innermost last
    inner: Grammar | None = None  # the grammar of the block that a "{" would open here
    for index, (word, following) in enumerate(zip(words, (*words[1:], ""), strict=False)):
        if len(blocks) > MAX_BLOCK_DEPTH:
            return _Attempt(unmatched=len(words))  # no real configuration is nested this deeply
        if word is OPEN and inner is None and Repair.IGNORE in allowed:
            attempt.repairs[index] = [Repair.IGNORE]
        elif word is OPEN:
            attempt.misplaced += inner is None
            blocks.append(inner or {})
        elif word is CLOSE and len(blocks) > 1:
            blocks.pop()
        elif word is CLOSE:
            attempt.unmatched += 1
        elif following is OPEN:  # a keyword with a block
            if Repair.CLOSE_BEFORE in allowed and word not in blocks[-1] and (count := _levels_out(word, blocks)):
                attempt.repairs[index] = [Repair.CLOSE_BEFORE] * count
                del blocks[-count:]
            inner = blocks[-1].get(word, {})  # an unknown keyword is ignored with its block
            continue
        elif (block := blocks[-1].get(word)) is not None:  # a keyword that should have one
            if Repair.OPEN_AFTER in allowed and _begins(following, block, blocks[-1]):
                attempt.repairs[index] = [Repair.OPEN_AFTER]
                blocks.append(block)
            else:
                attempt.misplaced += 1
        inner = None
    attempt.unmatched += len(blocks) - 1
    return attempt


def _levels_out(keyword: str, blocks: Sequence[Grammar]) -> int:
    """Return how many blocks must end before ``keyword`` can open its own; 0 if it can in none of them."""
    return next((count for count, block in enumerate(reversed(blocks)) if block.get(keyword) is not None), 0)


def _begins(word: str, block: Grammar, outer: Grammar) -> bool:
    """Whether ``word`` can be the first word of ``block``, which is inside ``outer``."""
    return word in block or word not in outer
