"""``make mutate`` selects the changed lines, and the tests that execute them."""

import ast
from pathlib import Path
from types import SimpleNamespace

import click
import pytest

from tests.mutation.line_coverage import Record, insert_flags, line_keys
from tests.mutation.select_mutants import select_mutants
from tests.run_changed import git


def select(target, since):
    def one_per_line(file, lines):
        return {f"{Path(file).name}:{line}:1": SimpleNamespace(line=line) for line in lines}

    return sorted(select_mutants([target], since, one_per_line))


def test_since_selects_new_and_changed_lines_of_any_source(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    source = Path("src/relevo")
    source.mkdir(parents=True)
    for name, text in {"edited.py": "a\nb\nc\nd\n", "old.py": "e\n", "deleted.py": "f\n"}.items():
        (source / name).write_text(text)
    git("init")
    git("add", ".")
    git("-c", "user.name=test", "-c", "user.email=test@example.org", "commit", "-m", "Begin")
    git("mv", "src/relevo/old.py", "src/relevo/renamed.py")
    git("rm", "src/relevo/deleted.py")
    for name, text in {"edited.py": "a\nx\ny\nc\n", "new.h": "g\n", "page.html": "h\n"}.items():
        (source / name).write_text(text)
    assert select("src", "HEAD") == ["edited.py:2:1", "edited.py:3:1", "new.h:1:1"]
    assert select("src/relevo/edited.py:3-4", "HEAD") == ["edited.py:3:1"]
    assert select("src/relevo/edited.py:3-4", None) == ["edited.py:3:1", "edited.py:4:1"]
    with pytest.raises(click.BadParameter, match="has no mutants in the lines changed since HEAD"):
        select("src/relevo/renamed.py", "HEAD")
    with pytest.raises(click.BadParameter, match="missing is not a commit"):
        select("src", "missing")


def test_record_has_the_tests_that_execute_each_statement(tmp_path):
    path = tmp_path / "sign.py"
    path.write_text("def sign(number):\n    if number < 0:\n        return -1\n    return 1\n")
    tree = ast.parse(path.read_text())
    keys = []
    insert_flags(tree, path, keys)
    record = Record(str(path))
    for test, number in (("negative", -5), ("positive", 5)):
        module = {"__executed__": {}}
        exec(compile(tree, path, "exec"), module)
        module["sign"](number)
        record.add(test, 0, 0.1, [keys[flag] for flag in module["__executed__"]])
    by_line = [list(record.durations({key})) for key in line_keys(path)[1:5]]
    assert by_line == [[], ["negative", "positive"], ["negative"], ["positive"]]
