"""The digests of the texts that each configuration file has had on this node.

``relevo reload --copy`` may replace any of these texts on a peer, however many changes that peer has missed.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

MAX_TEXTS: Final = 256
"""For each file."""
MAX_REMOVED_FILES: Final = 1000


class FileHistory(msgspec.Struct, frozen=True):
    texts: dict[str, list[str]] = {}
    """By path. Both the paths and their digests are ordered by their last use."""
    original: list[str] = []
    """The paths of the first configuration."""

    def including(self, digests: Mapping[str, str]) -> FileHistory:
        """Return the history after a configuration with these digests by path."""
        removed = [(path, texts) for path, texts in self.texts.items() if path not in digests]
        texts = dict(removed[-MAX_REMOVED_FILES:])
        for path, digest in digests.items():
            earlier = [each for each in self.texts.get(path, ()) if each != digest]
            texts[path] = [*earlier, digest][-MAX_TEXTS:]
        return FileHistory(texts, self.original or list(digests))
