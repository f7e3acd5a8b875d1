"""Live updates: a browser receives only the changes, and applying them yields the current page."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Mapping

import pytest

from relevo.errors import ControlError
from relevo.web import live_updates
from relevo.web.live_updates import MAX_STATES, Changes, LiveUpdates
from relevo.web.page_context import View

VIEW = View("/", (), "en", False)


class Browser:
    """Keeps the lines of a page, as the script does."""

    def __init__(self) -> None:
        self.seen = ""
        self.texts: dict[str, list[str]] = {}

    def apply(self, changes: Changes) -> None:
        self.texts |= {name: html.split("\n") for name, html in changes.parts.items()}
        for name, edits in changes.edits.items():
            for first, count, lines in edits:
                self.texts[name][first : first + count] = lines
        self.seen = changes.at


def random_text(random_: random.Random) -> str:
    return "\n".join(random_.choice(["", "a", "b", "c"]) for _ in range(random_.randrange(9)))


async def test_random_changes_keep_every_browser_up_to_date(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live_updates, "RENDER_INTERVAL_S", 0.0)
    random_ = random.Random(7)
    current = {"one": "", "two": ""}

    async def render(_: View) -> Mapping[str, str]:
        return current

    pages = LiveUpdates(render, "1")
    browsers = [Browser() for _ in range(3)]
    for _ in range(300):
        current[random_.choice(["one", "two"])] = random_text(random_)
        browser = random_.choice(browsers)
        browser.apply(await pages.changes(VIEW, browser.seen))
        assert {name: "\n".join(lines) for name, lines in browser.texts.items()} == current


async def test_recent_state_gets_edits_and_expired_state_gets_the_whole_page(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live_updates, "RENDER_INTERVAL_S", 0.0)
    number = 0

    async def render(_: View) -> Mapping[str, str]:
        return {"busy": f"<p>\n{number}\n</p>", "idle": "always the same"}

    pages = LiveUpdates(render, "1")
    first = await pages.changes(VIEW, "")
    assert first.parts == {"busy": "<p>\n0\n</p>", "idle": "always the same"}
    assert (await pages.changes(VIEW, first.at)) == Changes(first.at, "1")
    for number in range(1, MAX_STATES + 1):
        changes = await pages.changes(VIEW, first.at)
        assert changes.edits == ({"busy": [(1, 1, [str(number)])]} if number < MAX_STATES else {})
    assert changes.parts.keys() == {"busy", "idle"}


async def test_equal_views_share_one_rendering_and_all_receive_its_error(monkeypatch: pytest.MonkeyPatch) -> None:
    renderings = 0

    async def render(_: View) -> Mapping[str, str]:
        nonlocal renderings
        renderings += 1
        if renderings > 1:
            raise ControlError("away")
        return {"part": str(renderings)}

    pages = LiveUpdates(render, "1")
    responses = await asyncio.gather(*(pages.changes(VIEW, "") for _ in range(9)))
    assert ({answer.parts["part"] for answer in responses}, renderings) == ({"1"}, 1)
    monkeypatch.setattr(live_updates, "RENDER_INTERVAL_S", 0.0)
    failed = await asyncio.gather(*(pages.changes(VIEW, responses[0].at) for _ in range(2)), return_exceptions=True)
    assert list(map(str, failed)) == ["away"] * 2
