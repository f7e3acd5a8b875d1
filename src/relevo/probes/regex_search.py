"""Applies the ``regex`` of a URL to a response of any size, in overlapping windows."""

from __future__ import annotations

from typing import Final

from relevo.errors import HostError
from relevo.host import pcre
from relevo.model import Url

WINDOW: Final = 1 << 20
"""Bytes that are collected before they are searched."""
OVERLAP: Final = 65_536
"""The length of a match, and of the text before it, that is certain to be in one window. keepalived's buffer has 4 kB."""


def matches_status_line(url: Url) -> bool:
    """Whether the ``regex`` of a URL, such as ``OK``, matches the status line of every healthy response."""
    search = RegexSearch(url)
    search.add(b"HTTP/1.1 200 OK\r\n")
    return search.matches()


class RegexSearch:
    """The search of one body or response: ``add`` each part, and then call ``finish``."""

    def __init__(self, url: Url) -> None:
        self._url = url
        self._window = bytearray()
        self._dropped = 0  # the offset of the window in the body
        self._start = url.regex_min_offset  # the first offset in the body at which a match may still start
        self._match: int | None = None
        self._error = ""

    def add(self, data: bytes | bytearray) -> None:
        if self._match is not None or self._error:
            return
        self._window += data
        if len(self._window) < WINDOW:
            return
        end = self._dropped + len(self._window) - OVERLAP
        match = self._search()
        if match is not None and match < end:  # a later match may depend on the end of the window, as with ``$``
            self._match = match
        del self._window[: -2 * OVERLAP]
        self._dropped, self._start = end - OVERLAP, max(self._start, end)

    def matches(self) -> bool:
        """Return whether there is a match. Call this after the last part."""
        match = self._search() if self._match is None and not self._error else self._match
        return match is not None and (not self._url.regex_max_offset or match < self._url.regex_max_offset)

    def finish(self, *, matches_elsewhere: bool = False) -> str:
        """Return why the body fails the check, or an empty string."""
        url = self._url
        matches = matches_elsewhere or self.matches()
        if self._error and not matches:
            return self._error
        if matches is not url.regex_no_match:
            return ""
        return f"matches '{url.regex}'" if matches else f"does not match '{url.regex}'"

    def _search(self) -> int | None:
        """Return the offset in the body of the first match in the window."""
        url = self._url
        try:
            pattern = pcre.pattern(url.regex, url.regex_options)
            offset = pattern.search(bytes(self._window), self._start - self._dropped, url.regex_stack)
        except HostError as error:
            # As in keepalived, an aborted search is no reason to fail with ``regex_no_match``.
            self._error = "" if url.regex_no_match and isinstance(error, pcre.SearchAborted) else str(error)
            return None
        return None if offset is None else self._dropped + offset
