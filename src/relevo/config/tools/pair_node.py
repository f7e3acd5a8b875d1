"""The file of one director, as the comparison of two files sees it."""

from __future__ import annotations

import msgspec

from relevo.config.compile import Compiled
from relevo.config.text.diagnostics import Finding, Severity
from relevo.config.text.position import Place, Places
from relevo.model import Configuration


class Node(msgspec.Struct, frozen=True):
    """The compiled file of one director, with the places of its declarations."""

    file: str
    compiled: Compiled
    places: Places

    @property
    def configuration(self) -> Configuration:
        return self.compiled.configuration

    def place(self, *path: str) -> Place:
        """Return the place of a declaration; the top of the file if there is none."""
        return self.places.of(*path) or Place(self.file, 1)

    def finding(self, severity: Severity, message: str, hint: str, *path: str, keyword: str = "") -> Finding:
        """Return a finding at a declaration. Its ``keyword`` is by default the end of ``path``."""
        return Finding(severity, self.place(*path), message, hint, keyword or path[-1])
