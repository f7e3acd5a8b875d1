"""Prefix lists reach the balancer in chunks of whole lines, and an unreadable list changes nothing."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from relevo.daemon.balancer import component as access_files
from relevo.daemon.balancer.ipc_messages import PlaneResponse, ReadAccess
from relevo.errors import NoResponse
from relevo.fsm.reporting import RaiseProblem, Reportable
from relevo.host.files import prefix_lists
from relevo.model import GlobalDefs
from relevo.model.access_lists import Access, AccessPart
from relevo.model.problem_kinds import Kind


def raised_problems(settings: GlobalDefs, call: access_files.Call) -> list[RaiseProblem]:
    reports: list[Reportable] = []
    asyncio.run(access_files.send_access_files(settings, call, reports.append))
    assert len({(report.kind, report.subject) for report in reports}) == 4, "every problem is either raised or cleared"
    return [report for report in reports if isinstance(report, RaiseProblem)]


def send_files(settings: GlobalDefs) -> tuple[list[AccessPart], list[str]]:
    requests = []

    async def call(request: ReadAccess) -> PlaneResponse:
        requests.append(request.chunk)
        return PlaneResponse(0)

    return requests, [str(problem_report.reason) for problem_report in raised_problems(settings, call)]


def test_invalid_lines_raise_a_problem(tmp_path: Path) -> None:
    async def call(request: ReadAccess) -> PlaneResponse:
        return PlaneResponse(0, invalid_lines="line 1" if request.chunk.file else "")

    (tmp_path / "list").touch()
    (problem_report,) = raised_problems(GlobalDefs(deny_file=str(tmp_path / "list")), call)
    assert problem_report == RaiseProblem(Kind.ACCESS_LIST_ERRORS, "deny_file", f"{tmp_path}/list: line 1")


def test_file_is_sent_in_chunks_of_whole_lines(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(prefix_lists, "CHUNK_BYTES", 50)
    file = tmp_path / "denied"
    lines = [f"10.0.{number}.0/24\n" for number in range(20)]
    file.write_text("".join(lines))
    parts, problems = send_files(GlobalDefs(deny_file=str(file)))
    allowed, *denied = parts  # the allow list goes first
    assert problems == []
    assert b"".join(part.lines for part in denied).decode() == "".join(lines)
    assert all(part.lines.endswith(b"\n") for part in denied)
    assert [(part.first, part.last) for part in denied] == [(True, False), *[(False, False)] * (len(denied) - 2), (False, True)]
    assert allowed == AccessPart(access=Access.ALLOW, file="")


def test_empty_file_clears_the_list(tmp_path: Path) -> None:
    file = tmp_path / "allowed"
    file.touch()
    parts, problems = send_files(GlobalDefs(allow_file=str(file)))
    assert (parts[0], problems) == (AccessPart(access=Access.ALLOW, file=str(file)), [])


def test_unreadable_file_is_reported_and_changes_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    os.mkfifo(tmp_path / "pipe")
    parts, problems = send_files(GlobalDefs(deny_file=str(tmp_path / "missing"), allow_file=str(tmp_path / "pipe")))
    assert parts == []
    assert problems == [
        f"cannot read {tmp_path}/pipe: not a regular file; the previous list stays in effect",
        f"cannot read {tmp_path}/missing: No such file or directory; the previous list stays in effect",
    ]
    monkeypatch.setattr(prefix_lists, "MAX_FILE", 3)
    (tmp_path / "big").write_text("::/0")
    assert send_files(GlobalDefs(deny_file=str(tmp_path / "big")))[1] != []


def test_unresponsive_balancer_is_reported(tmp_path: Path) -> None:
    async def call(_: ReadAccess) -> None:
        raise NoResponse("the balancer process died")

    problems = [problem_report.reason for problem_report in raised_problems(GlobalDefs(), call)]
    assert problems == ["cannot update the data plane with the prefixes of a previous file: the balancer process died"] * 2
