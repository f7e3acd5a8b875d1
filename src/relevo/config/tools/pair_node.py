"""The compiled configuration of one node, for the comparison of two nodes."""

from __future__ import annotations

import msgspec

from relevo.config.compile import Compiled
from relevo.config.text.diagnostics import Finding, Severity
from relevo.config.text.position import Place, Places
from relevo.model import Configuration


class Node(msgspec.Struct, frozen=True):
    """The compiled file of one node, with the positions of its declarations."""

    file: str
    compiled: Compiled
    places: Places

    @property
    def configuration(self) -> Configuration:
        return self.compiled.configuration

    def place(self, *path: str) -> Place:
        """Return the position of a declaration; the top of the file if there is none."""
        return self.places.of(*path) or Place(self.file, 1)

    def finding(self, severity: Severity, message: str, hint: str, *path: str, keyword: str = "") -> Finding:
        """Return a diagnostic at a declaration. Its ``keyword`` is by default the end of ``path``."""
        return Finding(severity, self.place(*path), message, hint, keyword or path[-1])
