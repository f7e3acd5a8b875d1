"""Live updates of the dashboard: a browser polls with the state that it has, and gets the lines that have changed since.

    GET /changes?of=/&seen=                {"at": "1800000000-1", "parts": {"nodes": "<ul …", "content": "<h1>…"}, …}
    GET /changes?of=/&seen=1800000000-1    {"at": "1800000000-2", "edits": {"content": [[21, 1, ["<td>7</td>"]]]}, …}

Polling is used rather than a stream. A browser opens at most six connections to a host, so a seventh tab would not load; and a
dead node would look alive until its stream timed out. A page is rendered at most once a second, however many browsers show it.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

import msgspec

from relevo.web.page_context import View

RENDER_INTERVAL_S: Final = 1.0
"""Seconds after which a page is rendered again."""
MAX_STATES: Final = 10
"""Number of recent states that are kept per page. A browser with an older state gets the whole page."""
MAX_VIEWS: Final = 64
"""Number of pages whose states are kept; the least recently requested is dropped."""

Edit = tuple[int, int, list[str]]
"""A splice: the index of the first line, the number of lines to remove, and the lines to insert."""
Lines = Mapping[str, list[str]]
"""One state of a page: the lines of each named part."""


class Changes(msgspec.Struct, frozen=True, omit_defaults=True):
    """The response to a poll: whole ``parts``, and ``edits`` of the others, to be applied in order (last lines first).

    ``at`` names the new state. ``version`` is that of the templates: a browser with a different version reloads the page.
    """

    at: str
    version: str
    parts: dict[str, str] = {}
    edits: dict[str, list[Edit]] = {}


class _Watched(msgspec.Struct):
    """A page that browsers are showing, with its recent states by name, the newest last."""

    states: dict[str, Lines] = {}
    rendered_at: float = -RENDER_INTERVAL_S
    rendering: asyncio.Lock = msgspec.field(default_factory=asyncio.Lock)


class LiveUpdates:
    """The pages that browsers are showing. ``render`` returns the HTML of a page's parts."""

    def __init__(self, render: Callable[[View], Awaitable[Mapping[str, str]]], version: str) -> None:
        self._render = render
        self._version = version
        self._watched: dict[View, _Watched] = {}
        self._started = f"{time.time():.0f}"  # part of each state's name, because a restarted worker counts from 1 again
        self._number = 0

    async def changes(self, view: View, seen: str) -> Changes:
        """Return the changes of a page since the state ``seen``. Errors of ``render`` are passed on."""
        watched = self._watched[view] = self._watched.pop(view, _Watched())  # moves it to the end
        if len(self._watched) > MAX_VIEWS:
            del self._watched[next(iter(self._watched))]
        async with watched.rendering:
            if time.monotonic() - watched.rendered_at >= RENDER_INTERVAL_S:
                await self._refresh(view, watched)
        at, current = next(reversed(watched.states.items()))
        before = watched.states.get(seen, {})
        parts = {name: "\n".join(lines) for name, lines in current.items() if name not in before}
        edits = {name: changed for name, lines in before.items() if (changed := _edits(lines, current[name]))}
        return Changes(at, self._version, parts, edits)

    async def _refresh(self, view: View, watched: _Watched) -> None:
        """Render a page, and add a state if it has changed."""
        parts = await self._render(view)
        watched.rendered_at = time.monotonic()
        before: Lines = next(reversed(watched.states.values()), {})
        current = {name: _lines(html, before.get(name, [])) for name, html in parts.items()}
        if current == before:
            return
        self._number += 1
        watched.states[f"{self._started}-{self._number}"] = current
        if len(watched.states) > MAX_STATES:
            del watched.states[next(iter(watched.states))]


def _lines(text: str, before: list[str]) -> list[str]:
    """Split a text into lines, reusing the strings of unchanged lines: ten states then take little more memory than one."""
    lines = text.split("\n")
    if len(lines) != len(before):
        return lines
    return [old if old == new else new for old, new in zip(before, lines, strict=True)]


def _edits(before: list[str], after: list[str]) -> list[Edit]:
    """Return the edits that turn ``before`` into ``after``."""
    shorter = min(len(before), len(after))
    differing = [index for index in range(shorter) if before[index] != after[index]]
    if len(before) == len(after):  # the usual case, in which only values have changed: one edit for each run of lines
        runs: list[list[int]] = []
        for index in differing:
            if runs and runs[-1][-1] == index - 1:
                runs[-1].append(index)
            else:
                runs.append([index])
        return [(run[0], len(run), after[run[0] : run[-1] + 1]) for run in reversed(runs)]
    # Lines were added or removed: replace everything between the common beginning and the common end.
    head = differing[0] if differing else shorter
    tail = 0
    while head + tail < shorter and before[-1 - tail] == after[-1 - tail]:
        tail += 1
    return [(head, len(before) - head - tail, after[head : len(after) - tail])]
