"""Objects are rebuilt atomically when a source is newer."""

import os

import pytest

from relevo.planes.ebpf import build

WRITES = ["sh", "-c", 'printf new > "$0"']
FAILS = ["sh", "-c", 'printf new > "$0"; echo a mistake >&2; false']


@pytest.mark.parametrize(
    ("object_at", "compiler", "stack_error", "status", "content", "output"),
    [
        (None, WRITES, "", 0, "new", "compiling"),
        (1999, WRITES, "", 0, "new", "compiling"),
        (2000, WRITES, "", 0, "old", ""),
        (1999, FAILS, "", 1, "old", "a mistake"),
        (1999, ["/no/such/compiler"], "", 1, "old", "/no/such/compiler"),
        (1999, ["sh", "-c", "kill -9 $$"], "", 1, "old", "status -9"),
        (1999, WRITES, "too deep", 1, "old", "too deep"),
    ],
)
def test_stale_object_is_rebuilt_and_kept_on_failure(
    tmp_path, capsys, monkeypatch, object_at, compiler, stack_error, status, content, output
):
    made = tmp_path / "objects/made"
    for file, at in ((tmp_path / "bpf/source", 1000), (tmp_path / "bpf/header", 2000), (made, object_at)):
        if at is not None:
            file.parent.mkdir(exist_ok=True)
            file.write_text("old")
            os.utime(file, (at, at))
    monkeypatch.setattr(build, "SOURCES", tmp_path / "bpf")
    monkeypatch.setattr(build, "ALL_OBJECTS", ["made"])
    monkeypatch.setattr(build, "object_file", made.parent.joinpath)
    monkeypatch.setattr(build, "compile_command", lambda _, target: [*compiler, target])
    monkeypatch.setattr(build, "check_stack", lambda *_, **__: stack_error)
    assert build.main() == status
    assert (made.read_text(), list(made.parent.iterdir())) == (content, [made])
    printed = capsys.readouterr().err
    assert (output in printed, bool(printed)) == (True, bool(output))
