"""Finds the files on which the result of a stage depends: the product, the stage's tests, and all that these import or name."""

from __future__ import annotations

import ast
import hashlib
import os
import re
import subprocess
from collections import defaultdict
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Final

from tests.proof.stages import Stage

NOT_PRODUCT: Final = re.compile(r"(tests|bench|docs|\.ci)/.*|[^/]*\.md")
"""These files affect only the stages that use them. Every other file affects all stages; the packages contain the examples."""
SUITE_LIST: Final = "tests/suites.py"
"""Every test imports this file through ``conftest.py``. It names test files to select them, and does not use them."""


def git(*arguments: str) -> bytes:
    """Run git. In a disposable root, the checkout may belong to another user."""
    return subprocess.run(["git", "-c", f"safe.directory={Path.cwd()}", *arguments], stdout=subprocess.PIPE, check=True).stdout


@cache
def references(file: str, content: bytes) -> tuple[set[str], set[str]]:
    """Return the modules that a Python file imports or names in a string, and the words in its strings that may be paths."""
    try:
        nodes = list(ast.walk(ast.parse(re.sub(rb'" / f?"(?=\w)', b"/", content))))  # joins the parts of a path
    except SyntaxError:  # pytest reports it
        return set(), set()
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    modules, paths = set(), set()
    for node in nodes:
        if isinstance(node, ast.Import):
            modules.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            package = Path(file).parts[: -node.level] if node.level else ()
            modules.update(".".join(filter(None, (*package, node.module, alias.name))) for alias in node.names)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings:
            modules.update(f"{name}.__main__" for name in re.findall(r"\b(?:tests|bench)(?:\.\w+)+", node.value))
            paths.update(word for word in re.findall(r"\w[\w./-]*", node.value) if word == node.value or re.search("[./]", word))
    return modules, paths


class WorkingTree:
    """The files that git does not ignore, as they are now. Commits and the location of the checkout have no effect."""

    def __init__(self) -> None:
        names = os.fsdecode(git("ls-files", "--cached", "--others", "--exclude-standard", "-z")).split("\0")
        self._contents = {name: Path(name).read_bytes() for name in names if Path(name).is_file()}
        self._executable = {name for name in self._contents if Path(name).stat().st_mode & 0o100}
        self._below: dict[str, list[str]] = defaultdict(list)  # by file or directory
        self._package_data: dict[Path, list[str]] = defaultdict(list)
        self._uses: dict[str, set[str]] = {}
        for name in filter(NOT_PRODUCT.fullmatch, self._contents):
            for path in (name, *Path(name).parents):
                self._below[str(path)].append(name)
            packages = [path for path in Path(name).parents[:-2] if f"{path}/__init__.py" in self._contents]
            if packages and not name.endswith(".py"):
                self._package_data[packages[0]].append(name)

    def fingerprint(self, stage: Stage) -> str:
        digest = hashlib.sha256(repr(stage.steps).encode())
        for name in sorted(self.inputs(stage)):
            digest.update(repr((name, name in self._executable, len(self._contents[name]))).encode())
            digest.update(self._contents[name])
        return digest.hexdigest()

    def inputs(self, stage: Stage) -> set[str]:
        pending = {argument for run in stage.runs for argument in run if argument in self._contents}
        pending.update(name for path in stage.reads for name in self._below[path])
        found = {name for name in self._contents if not NOT_PRODUCT.fullmatch(name)}
        while pending:
            name = pending.pop()
            found.add(name)
            if name not in self._uses:
                self._uses[name] = {used for used in self._possible_uses(name) if used in self._contents}
            pending |= self._uses[name] - found
        return found

    def _possible_uses(self, name: str) -> Iterator[str]:
        file = Path(name)
        if file.suffix != ".py":
            return
        directories = [f"{directory}/".removeprefix("./") for directory in file.parents]
        yield from (f"{directory}__init__.py" for directory in directories)
        if file.name.startswith("test_"):
            yield from (f"{directory}conftest.py" for directory in directories)
        yield from self._package_data[file.parent]
        if name == SUITE_LIST:
            return
        modules, paths = references(name, self._contents[name])
        for module in modules:
            path = module.replace(".", "/")
            while path:
                yield from (f"{path}.py", f"{path}/__init__.py", f"{directories[0]}{path}.py")  # a script imports its neighbours
                path = os.path.dirname(path)
        for path in paths:
            for directory in directories:
                yield from self._named_files(directory, path)

    def _named_files(self, directory: str, path: str) -> list[str]:
        """Return the files at a path. If its last part is incomplete, as in a pattern, return those of its directory."""
        files = self._below.get(directory + path) or self._below.get(directory + os.path.dirname(path), [])
        if directory and not path.endswith(".py"):  # many ordinary words, such as "ebpf", are also names of test packages
            return [name for name in files if not name.endswith(".py")]
        return files
