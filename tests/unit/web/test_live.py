"""Live updates: a browser receives only the changes, and applying them yields the current page."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Mapping

import pytest

from relevo.errors import ControlError
from relevo.web import live_updates
from relevo.web.live_updates import KEPT, Changes, Live
from relevo.web.pages import View

VIEW = View("/", (), "en", False)


class Browser:
    """Keeps the lines of a page, as the script does."""

    def __init__(self) -> None:
        self.seen = ""
        self.texts: dict[str, list[str]] = {}

    def take(self, changes: Changes) -> None:
        self.texts |= {name: html.split("\n") for name, html in changes.parts.items()}
        for name, edits in changes.edits.items():
            for first, count, lines in edits:
                self.texts[name][first : first + count] = lines
        self.seen = changes.at


def some_text(random_: random.Random) -> str:
    return "\n".join(random_.choice(["", "a", "b", "c"]) for _ in range(random_.randrange(9)))


def test_random_changes_keep_every_browser_up_to_date(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live_updates, "EVERY_S", 0.0)
    random_ = random.Random(7)
    present = {"one": "", "two": ""}

    async def render(_: View) -> Mapping[str, str]:
        return present

    async def scene() -> None:
        pages = Live(render, "1")
        browsers = [Browser() for _ in range(3)]
        for _ in range(300):
            present[random_.choice(["one", "two"])] = some_text(random_)
            browser = random_.choice(browsers)
            browser.take(await pages.changes(VIEW, browser.seen))
            assert {name: "\n".join(lines) for name, lines in browser.texts.items()} == present

    asyncio.run(scene())


def test_recent_state_gets_edits_and_expired_state_gets_the_whole_page(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(live_updates, "EVERY_S", 0.0)
    number = 0

    async def render(_: View) -> Mapping[str, str]:
        return {"busy": f"<p>\n{number}\n</p>", "idle": "always the same"}

    async def scene() -> None:
        nonlocal number
        pages = Live(render, "1")
        first = await pages.changes(VIEW, "")
        assert first.parts == {"busy": "<p>\n0\n</p>", "idle": "always the same"}
        assert (await pages.changes(VIEW, first.at)) == Changes(first.at, "1")
        for number in range(1, KEPT + 1):
            changes = await pages.changes(VIEW, first.at)
            assert changes.edits == ({"busy": [(1, 1, [str(number)])]} if number < KEPT else {})
        assert changes.parts.keys() == {"busy", "idle"}

    asyncio.run(scene())


def test_equal_views_share_one_rendering_and_all_receive_its_error(monkeypatch: pytest.MonkeyPatch) -> None:
    made = 0

    async def render(_: View) -> Mapping[str, str]:
        nonlocal made
        made += 1
        if made > 1:
            raise ControlError("away")
        return {"part": str(made)}

    async def scene() -> None:
        pages = Live(render, "1")
        answers = await asyncio.gather(*(pages.changes(VIEW, "") for _ in range(9)))
        assert ({answer.parts["part"] for answer in answers}, made) == ({"1"}, 1)
        monkeypatch.setattr(live_updates, "EVERY_S", 0.0)
        failed = await asyncio.gather(*(pages.changes(VIEW, answers[0].at) for _ in range(2)), return_exceptions=True)
        assert list(map(str, failed)) == ["away"] * 2

    asyncio.run(scene())
