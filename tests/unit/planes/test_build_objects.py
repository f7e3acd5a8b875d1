"""Objects are rebuilt atomically when a source is newer."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from relevo.planes.ebpf.build_objects import Target, build


@pytest.mark.parametrize(
    ("object_at", "last_step", "status", "content", "output"),
    [
        (None, ["true"], 0, "new", "compiling"),
        (1999, ["true"], 0, "new", "compiling"),
        (2000, ["true"], 0, "old", ""),
        (1999, ["sh", "-c", "echo a mistake >&2; false"], 1, "old", "a mistake"),
        (1999, ["/no/such/linker"], 1, "old", "/no/such/linker"),
    ],
)
def test_stale_object_is_rebuilt_and_kept_on_failure(
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    object_at: int | None,
    last_step: list[str],
    status: int,
    content: str,
    output: str,
) -> None:
    source, header, made = tmp_path / "source", tmp_path / "header", tmp_path / "objects/made"
    for file, text, at in ((source, "new", 1000), (header, "", 2000), (made, "old", object_at)):
        if at is not None:
            file.parent.mkdir(exist_ok=True)
            file.write_text(text)
            os.utime(file, (at, at))
    assert build([Target(made, (source, header), lambda fresh: [["cp", str(source), str(fresh)], last_step])]) == status
    printed = capsys.readouterr().err
    assert (made.read_text(), list(made.parent.iterdir()), output in printed, bool(printed)) == (
        content,
        [made],
        True,
        bool(output),
    )


@pytest.mark.parametrize(("message", "status"), [("", 0), ("too deep", 1)])
def test_object_is_installed_only_if_it_passes_its_check(tmp_path: Path, message: str, status: int) -> None:
    target = Target(tmp_path / "made", (), lambda fresh: [["touch", str(fresh)]], lambda _: message)
    assert build([target]) == status
    assert target.path.exists() is (status == 0)
