"""Dump files that ``PrivateTmp=yes`` hides. ``tests/interop`` compares the contents of the files with keepalived's."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from relevo.config import compile_text
from relevo.daemon.control.signal_dumps import DumpsComponent
from relevo.host import libc
from tests.conftest import shell
from tests.forked import in_child
from tests.unit.daemon.fake_daemon import FakeDaemon


@pytest.mark.namespaces
@pytest.mark.usefixtures("namespaces")
@pytest.mark.parametrize(("source", "is_private"), [("systemd-private-1-relevo.service-A/tmp", True), ("volume", False)])
def test_dump_file_in_a_private_tmp_is_a_problem_until_a_reload_moves_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, source: str, is_private: bool
) -> None:
    for directory in (source, "tmp"):
        (tmp_path / directory).mkdir(parents=True)
    monkeypatch.setenv("TMPDIR", f"{tmp_path}/tmp")
    visible = f"json_dump_file {tmp_path}/json"

    async def problems() -> list[list[str]]:
        libc.unshare(libc.CLONE_NEWNS)
        libc.make_mounts_private()
        shell(f"mount --bind {tmp_path}/{source} {tmp_path}/tmp")
        daemon = FakeDaemon(tmp_path)
        dumps, subjects = DumpsComponent(daemon), []
        for lines in (f"state_dump_file relative\nstats_dump_file {tmp_path}/tmp/\n{visible}", visible):
            daemon.configuration = compile_text(f"global_defs {{\n{lines}\n}}\n", "file").configuration
            dumps.start()
            subjects.append(sorted(problem.subject for problem in daemon.problems.active()))
        return subjects

    assert in_child(lambda: asyncio.run(problems())) == [["state_dump_file", "stats_dump_file"] if is_private else [], []]
