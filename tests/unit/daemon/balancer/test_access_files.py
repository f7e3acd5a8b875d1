"""Prefix lists reach the balancer in chunks of whole lines, and an unreadable list changes nothing."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from relevo.daemon.balancer import component as access_files
from relevo.daemon.balancer.messages import PlaneAnswer, ReadAccess
from relevo.errors import NoAnswer
from relevo.fsm.reporting import Hold, Said
from relevo.host.files import prefix_lists
from relevo.model import GlobalDefs
from relevo.model.access_lists import Access, AccessPart
from relevo.model.problems import Kind


def held(settings: GlobalDefs, call: access_files.Call) -> list[Hold]:
    said: list[Said] = []
    asyncio.run(access_files.pass_on(settings, call, said.append))
    assert len({(word.kind, word.subject) for word in said}) == 4, "every problem is either raised or cleared"
    return [word for word in said if isinstance(word, Hold)]


def passed(settings: GlobalDefs) -> tuple[list[AccessPart], list[str]]:
    asked = []

    async def call(request: ReadAccess) -> PlaneAnswer:
        asked.append(request.part)
        return PlaneAnswer(0)

    return asked, [str(hold.why) for hold in held(settings, call)]


def test_invalid_lines_raise_a_problem(tmp_path: Path) -> None:
    async def call(request: ReadAccess) -> PlaneAnswer:
        return PlaneAnswer(0, mistakes="line 1" if request.part.file else "")

    (tmp_path / "list").touch()
    (hold,) = held(GlobalDefs(deny_file=str(tmp_path / "list")), call)
    assert hold == Hold(Kind.LIST_FAULTY, "deny_file", f"{tmp_path}/list: line 1")


def test_file_is_sent_in_chunks_of_whole_lines(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(prefix_lists, "PART", 50)
    file = tmp_path / "denied"
    lines = [f"10.0.{number}.0/24\n" for number in range(20)]
    file.write_text("".join(lines))
    parts, problems = passed(GlobalDefs(deny_file=str(file)))
    allowed, *denied = parts  # the allow list goes first
    assert problems == []
    assert b"".join(part.lines for part in denied).decode() == "".join(lines)
    assert all(part.lines.endswith(b"\n") for part in denied)
    assert [(part.first, part.last) for part in denied] == [(True, False), *[(False, False)] * (len(denied) - 2), (False, True)]
    assert allowed == AccessPart(access=Access.ALLOW, file="")


def test_empty_file_clears_the_list(tmp_path: Path) -> None:
    file = tmp_path / "allowed"
    file.touch()
    parts, problems = passed(GlobalDefs(allow_file=str(file)))
    assert (parts[0], problems) == (AccessPart(access=Access.ALLOW, file=str(file)), [])


def test_unreadable_file_is_reported_and_changes_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    os.mkfifo(tmp_path / "pipe")
    parts, problems = passed(GlobalDefs(deny_file=str(tmp_path / "missing"), allow_file=str(tmp_path / "pipe")))
    assert parts == []
    assert problems == [
        f"cannot read {tmp_path}/pipe: not a regular file; the previous list stays in effect",
        f"cannot read {tmp_path}/missing: No such file or directory; the previous list stays in effect",
    ]
    monkeypatch.setattr(prefix_lists, "MAX_FILE", 3)
    (tmp_path / "big").write_text("::/0")
    assert passed(GlobalDefs(deny_file=str(tmp_path / "big")))[1] != []


def test_unresponsive_balancer_is_reported(tmp_path: Path) -> None:
    async def call(_: ReadAccess) -> None:
        raise NoAnswer("the balancer process died")

    problems = [hold.why for hold in held(GlobalDefs(), call)]
    assert problems == ["cannot update the data plane with the prefixes of a previous file: the balancer process died"] * 2
