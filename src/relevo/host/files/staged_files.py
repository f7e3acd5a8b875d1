"""The names of the files that ``relevo reload --copy`` stages beside the live ones.

    .NAME.STAGE.staged    the new text of NAME, which need not exist yet
    .NAME.STAGE.deleted   an empty file: NAME is to be deleted

STAGE is a random number that identifies one command. The wildcards of ``include`` do not match a leading dot, so only a reload
that is given this number sees the change. A peer can select a number, but only the owner of the directory can stage a file.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from typing import Final, NamedTuple


class Stage(NamedTuple):
    """Number 0 stands for the live files."""

    number: int = 0

    def new_text_of(self, path: str) -> str:
        return self._beside(path, "staged")

    def deletion_of(self, path: str) -> str:
        return self._beside(path, "deleted")

    def source_of(self, path: str) -> str:
        """Return the file that has the text of ``path``."""
        is_replaced = self.number and os.path.lexists(self.new_text_of(path))
        return self.new_text_of(path) if is_replaced else path

    def has(self, path: str) -> bool:
        is_deleted = self.number and os.path.lexists(self.deletion_of(path))
        return not is_deleted and os.path.lexists(self.source_of(path))

    def with_new_names(self, names: Iterable[str]) -> set[str]:
        """Return the entries of a directory, and the names of the files that are staged in it."""
        entries, suffix = set(names), self._suffix("staged")
        staged = (name for name in entries if name.startswith(".") and name.endswith(suffix))
        return entries | {name[1:].removesuffix(suffix) for name in staged} if self.number else entries

    def _beside(self, path: str, kind: str) -> str:
        directory, name = os.path.split(path)
        return os.path.join(directory, f".{name}{self._suffix(kind)}")

    def _suffix(self, kind: str) -> str:
        return f".{self.number:x}.{kind}"


LIVE_FILES: Final = Stage()
