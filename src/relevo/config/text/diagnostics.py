"""Diagnostics: the errors, warnings and notes about a configuration, each with a position and a hint.

A diagnostic never stops the compiler, so one pass reports everything. The exit statuses are those of ``keepalived -t`` as
implemented, which differ from its manual: 0 clean, 2 missing argument, 4 cannot run, 5 any other error or warning, 6 security
issue.
"""

from __future__ import annotations

import enum
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.config.text.mask_secrets import MASK, KnownSecrets, masked_line, masked_message
from relevo.config.text.position import Position
from relevo.config.text.tokenizer import MAX_LINE_LENGTH
from relevo.non_utf8 import escape_unprintable


class Severity(enum.StrEnum):
    """The severity of a diagnostic, in ascending order."""

    NOTE = "note"
    """Informational; affects neither the meaning nor the exit status."""
    WARNING = "warning"
    """Valid, but deprecated or probably unintended."""
    ERROR = "error"
    """Invalid: the keyword, entry or block is ignored, and the rest is used."""
    SECURITY = "security"
    """The configuration creates a security risk."""
    FATAL = "fatal"
    """Nothing can run from this file."""
    MISSING = "missing"
    """A keyword is missing its argument; keepalived refuses to start."""


_STATUS = {
    Severity.NOTE: 0,
    Severity.WARNING: 5,
    Severity.ERROR: 5,
    Severity.SECURITY: 6,
    Severity.MISSING: 2,
    Severity.FATAL: 4,
}
_RANK: Final = list(Severity)


class Loss(enum.StrEnum):
    """Marks a warning about text that was not understood. A start accepts it, as keepalived does, but a reload may not."""

    POSSIBLE = "possible"
    CERTAIN = "certain"


class Diagnostic(msgspec.Struct, frozen=True):
    severity: Severity
    position: Position
    message: str
    hint: str = ""
    keyword: str = ""
    loss: Loss | None = None
    is_harmful: bool = False
    """Whether clients can suffer from the setting, so that the running daemon reports it as a problem."""


MAX_DIAGNOSTICS: Final = 1000
"""Diagnostics kept per severity; the rest are only counted. A file in another format has one on every line."""

_WINDOW: Final = 160
"""Characters of a source line in an excerpt; a longer line is cut around the position."""


class Diagnostics:
    """The diagnostics of one compilation, in source order; ``sources`` has the lines of every file that was read.

    ``secrets`` are secret values from macro definitions. They are masked everywhere, because the lines that use them look
    harmless.
    """

    def __init__(self, sources: dict[str, list[str]] | None = None) -> None:
        self.items: list[Diagnostic] = []
        self.sources = {} if sources is None else sources
        self.secrets: set[str] = set()
        self.truncation_reason = ""
        """The reason why the file looks truncated; empty if it does not."""
        self.too_large = False
        """Whether nothing was read because the files are too large."""
        self.added = 0
        """The number of diagnostics so far, including those that were only counted."""
        self._likely_mistakes: dict[Diagnostic, None] = {}  # an ordered set
        self._recorded: set[tuple[Position, str]] = set()
        self._losses: set[str] = set()
        self._counts: Counter[Severity] = Counter()
        self._first_omitted: dict[Severity, Position] = {}

    def hide_secrets(self) -> None:
        """Mask the secrets of definitions in every diagnostic and in the lines for the excerpts."""
        if not self.secrets:
            return
        secrets = KnownSecrets(self.secrets)
        self.items = [_mask_secrets(secrets, diagnostic) for diagnostic in self.items]
        for lines in self.sources.values():
            masked = {line: secrets.masked(line) for line in set(lines)}  # once per distinct line: large files repeat their lines
            lines[:] = [masked[line] for line in lines]

    def add(
        self,
        severity: Severity,
        position: Position,
        message: str,
        hint: str = "",
        keyword: str = "",
        *,
        public: bool = False,
        loss: Loss | None = None,
        is_harmful: bool = False,
    ) -> None:
        """Record a diagnostic, masking its line's secrets unless it is ``public``; beyond ``MAX_DIAGNOSTICS`` only count it."""
        self.added += 1
        if (position, message) in self._recorded:  # a check of a virtual server is built once for each real server
            return
        self._counts[severity] += 1
        # A reload must find a new mistake behind a thousand instances of a known one.
        is_new_loss = loss is not None and message not in self._losses and len(self._losses) < MAX_DIAGNOSTICS
        if is_new_loss:
            self._losses.add(message)
        if self._counts[severity] > MAX_DIAGNOSTICS and not is_new_loss:
            self._first_omitted.setdefault(severity, position)
            return
        self._recorded.add((position, message))
        line = "" if public else line_of(self.sources, position)
        message, hint, keyword = (masked_message(str(text), line) for text in (message, hint, keyword))  # never ``Quoted``
        self.items.append(Diagnostic(severity, position, message, hint, keyword, loss, is_harmful))

    def add_likely_mistake(self, position: Position, message: str, hint: str, keyword: str, *, is_harmful: bool) -> None:
        """Record a lint warning that needs the text, not only the model. It is withheld, because ``keepalived -t`` has none."""
        if len(self._likely_mistakes) < MAX_DIAGNOSTICS:
            self._likely_mistakes[Diagnostic(Severity.WARNING, position, message, hint, keyword, is_harmful=is_harmful)] = None

    def release_likely_mistakes(self) -> None:
        """Add the withheld lint warnings to the diagnostics."""
        for mistake in self._likely_mistakes:
            self.add(
                mistake.severity, mistake.position, mistake.message, mistake.hint, mistake.keyword, is_harmful=mistake.is_harmful
            )
        if self._likely_mistakes:
            self._likely_mistakes.clear()
            self.hide_secrets()

    def strict_failure(self) -> Diagnostic | None:
        """Return the first recorded diagnostic that fails ``relevo run --strict``."""
        return next((diagnostic for diagnostic in self.items if diagnostic.severity is not Severity.NOTE), None)

    def summarise_omitted(self) -> None:
        """Add a summary for each severity of which some diagnostics were omitted."""
        for severity, position in self._first_omitted.items():
            message = f"{self._counts[severity] - MAX_DIAGNOSTICS} more messages of this severity are omitted, starting here"
            self.items.append(Diagnostic(severity, position, message, f"fix the {MAX_DIAGNOSTICS} above first"))
        self._first_omitted.clear()

    def __iter__(self) -> Iterator[Diagnostic]:
        return iter(self.items)

    def __len__(self) -> int:
        return len(self.items)

    def in_order(self) -> list[Diagnostic]:
        """Sort by position; files in the order of reading."""
        files = {diagnostic.position.file: None for diagnostic in self.items}
        rank = {name: number for number, name in enumerate(files)}
        return sorted(
            self.items,
            key=lambda diagnostic: (rank[diagnostic.position.file], diagnostic.position.line, diagnostic.position.column),
        )


def _mask_secrets(secrets: KnownSecrets, diagnostic: Diagnostic) -> Diagnostic:
    message, hint, keyword = (secrets.masked(text, MASK) for text in (diagnostic.message, diagnostic.hint, diagnostic.keyword))
    chain = tuple(replace(step, text=secrets.masked(step.text, MASK)) for step in diagnostic.position.chain)
    return replace(diagnostic, position=replace(diagnostic.position, chain=chain), message=message, hint=hint, keyword=keyword)


STATUS_UNREADABLE: Final = 4
"""keepalived's exit status for a file that cannot be read under ``-t``."""


def exit_status(diagnostics: Iterable[Diagnostic]) -> int:
    """Return the exit status of a check: that of the most severe class (keepalived's rule)."""
    worst = max((diagnostic.severity for diagnostic in diagnostics), key=_RANK.index, default=Severity.NOTE)
    return _STATUS[worst]


def render(diagnostic: Diagnostic, sources: Mapping[str, list[str]]) -> str:
    """Format a diagnostic with its source line, carets under the word, and the hint.

    ``sources`` maps file names to their lines; if the line is not available, the excerpt is omitted.
    """
    position = diagnostic.position
    lines = [f"{position}: {diagnostic.severity.value}: {_printable(diagnostic.message)}"]
    if 0 < position.line <= len(sources.get(position.file, [])):
        lines += _excerpt(masked_line(line_of(sources, position)), position)
    lines += [f"      = {step}" for step in position.chain]
    if diagnostic.hint:
        lines.append(f"      = hint: {diagnostic.hint}")
    return escape_unprintable("\n".join(lines))


def _excerpt(line: str, position: Position) -> list[str]:
    """Return the numbered source line and the line of carets below it."""
    shown, column = _window(line, position.column)
    number = f"{position.line:5d}"
    # Keep tabs, so that the carets line up.
    indent = "".join("\t" if character == "\t" else " " for character in shown[: column - 1])
    carets = "^" * max(1, min(position.length, len(shown) - column + 1))
    return [f"{number} | {shown}", f"{' ' * len(number)} | {indent}{carets}"]


def line_of(sources: Mapping[str, list[str]], position: Position) -> str:
    """Return the source line at ``position``, up to the maximum line length; empty if it is not available."""
    lines = sources.get(position.file, [])
    return lines[position.line - 1][:MAX_LINE_LENGTH].rstrip("\r\n") if 0 < position.line <= len(lines) else ""


def _printable(text: str) -> str:
    """Replace control characters one for one: a file must not control the terminal, and the carets must stay aligned."""
    return "".join(c if c.isprintable() or c == "\t" else "\N{REPLACEMENT CHARACTER}" for c in text)


def _window(text: str, column: int) -> tuple[str, int]:
    """Return the visible part of a line, and the column within that part."""
    printable = _printable(text)
    if len(printable) <= _WINDOW:
        return printable, column
    start = max(0, column - 1 - _WINDOW // 2)
    return printable[start : start + _WINDOW], column - start
