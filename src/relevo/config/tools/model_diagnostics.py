"""Findings about a model, which has no positions."""

from __future__ import annotations

import msgspec

from relevo.config.text.diagnostics import Findings, Severity
from relevo.config.text.position import Place, Places


class Remark(msgspec.Struct, frozen=True):
    """A finding whose place is yet to be looked up by ``path``. ``keyword`` is the last word of that, unless it is given."""

    severity: Severity
    message: str
    hint: str
    path: tuple[str, ...]
    keyword: str = ""
    public: bool = False
    """Whether it is known to quote no secret, whatever its line looks like."""

    def add_to(self, findings: Findings, places: Places, file: str) -> None:
        """Add it at its place; without one, at the top of ``file``."""
        place = places.of(*self.path) or Place(file, 1)
        findings.add(self.severity, place, self.message, self.hint, self.keyword or self.path[-1], public=self.public)
