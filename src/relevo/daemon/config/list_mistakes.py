"""Describes the mistakes and the blocks of a file without line numbers, so that a reload can compare two versions of it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from relevo.config import Compiled, Severity
from relevo.config.text.diagnostics import Loss
from relevo.config.text.includes import INCLUDES
from relevo.config.text.parse_tree import MAX_BLOCK_DEPTH, Statement
from relevo.daemon.config.load_protocol import INCLUDED, Mistake, Outline, SourceFile, encodable


def mistakes_of(compiled: Compiled) -> list[Mistake]:
    """Return the errors, and the warnings about text that the compiler has not understood."""
    diagnostics = [each for each in compiled.diagnostics.in_order() if each.severity is Severity.ERROR or each.loss]
    diagnostics.sort(key=lambda each: each.loss is not Loss.CERTAIN)  # a rejection names the first, and these cause others
    lines: dict[tuple[str, int], list[tuple[str, Statement]]]
    lines = {(each.position.file, each.position.line): [] for each in diagnostics}
    for block, statement in _statements(compiled) if lines else ():
        source = statement.source
        if (source.file, source.number) in lines:
            lines[source.file, source.number].append((block, statement))
    mistakes = []
    for diagnostic in diagnostics:
        at, label = diagnostic.position, ""
        block = INCLUDED if diagnostic.keyword in INCLUDES else ""
        # A line may have several statements, and a loop expands it repeatedly.
        for enclosing, statement in sorted(lines[at.file, at.line], key=lambda each: each[1].first):
            start = statement.position()
            if start.column <= at.column and start.chain == at.chain:
                block, label = enclosing, _label(statement)
        is_certain = diagnostic.loss is not Loss.POSSIBLE
        mistakes.append(Mistake(encodable(str(at)), encodable(diagnostic.message), block, label, is_certain))
    return mistakes


def outline_of(compiled: Compiled, included: Sequence[SourceFile] = ()) -> Outline:
    outline = {INCLUDED: [file.path for file in included if file.including and file.text]}
    for block, statement in _statements(compiled):
        outline.setdefault(block, []).append(_label(statement))
    return outline


def _statements(compiled: Compiled) -> Iterator[tuple[str, Statement]]:
    """Yield every statement with the path of its block."""
    pending = [("", compiled.tree.cursor.statement)]
    while pending:
        path, opener = pending.pop()
        for statement in opener.block or ():
            yield path, statement
            if statement.block and path.count("\n") < MAX_BLOCK_DEPTH:
                pending.append((f"{path}\n{_label(statement)}", statement))


def _label(statement: Statement) -> str:
    """The arguments identify a block. Those of another line are its value, which may change."""
    return encodable(statement.keyword if statement.block is None else " ".join((statement.keyword, *statement.args)))
