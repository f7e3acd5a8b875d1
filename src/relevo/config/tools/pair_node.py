"""The compiled configuration of one node, for the comparison of two nodes."""

from __future__ import annotations

import msgspec

from relevo.config.compile import Compiled
from relevo.config.text.diagnostics import Diagnostic, Severity
from relevo.config.text.position import Position, PositionIndex
from relevo.model import Configuration


class Node(msgspec.Struct, frozen=True):
    file: str
    compiled: Compiled
    positions: PositionIndex

    @property
    def configuration(self) -> Configuration:
        return self.compiled.configuration

    def position(self, *path: str) -> Position:
        """Return the position of a declaration; the top of the file if there is none."""
        return self.positions.of(*path) or Position(self.file, 1)

    def diagnostic(self, severity: Severity, message: str, hint: str, *path: str, keyword: str = "") -> Diagnostic:
        """Return a diagnostic at a declaration. Its ``keyword`` is by default the end of ``path``."""
        return Diagnostic(severity, self.position(*path), message, hint, keyword or path[-1])
