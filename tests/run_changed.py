"""``make quick``: lint and type-check the changes, and run the most relevant tests for a few seconds.

The changes are the differences from the last commit or, on a branch, from its merge base with main. Tests are ranked by directory
(``tests/unit`` mirrors the source), by import distance and by shared words. That ranking is only a heuristic, so the changed
statements are instrumented, and tests that execute them get more time.
"""

from __future__ import annotations

import ast
import math
import mmap
import re
import subprocess
import sys
import time
from collections import Counter, defaultdict, deque
from collections.abc import Iterator, Sequence
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import CodeType, ModuleType
from typing import Final

import click
import grimp
import pytest

TESTS_S: Final = 7.5
"""No new test starts later than this many seconds after startup."""
MIN_TESTS_S: Final = 3.0
"""Minimum seconds for running tests. On a loaded host, collection can use up ``TESTS_S``."""
FILE_SLICE_S: Final = 0.25
"""Seconds that a file may run without executing the change before the next file gets its turn."""
TEST_SLICE_S: Final = 0.05
"""The time slice for the parametrized cases of one test within its file."""
COVERING_WEIGHT: Final = 0.1
"""Weight of time spent executing the change. It is not zero, because 1000 cases of one test find less than ten tests."""
HANG_TIMEOUT_S: Final = 30
"""Seconds after which a test is considered hung: its traceback is printed and the run ends."""
TYPES_S: Final = 9.0
"""Deadline for mypy, in seconds after startup."""
MAX_FILES: Final = 20
"""Maximum number of test files to collect, since collection also takes time."""
DIRECTORIES: Final = ("unit", "sim", "conformance", "ebpf", "interop/command_lines", "netns")
"""The directories whose tests are CPU-bound and do not wait in real time."""
READ_BY: Final = {
    "docs/": "tests/unit/docs/",
    "src/relevo/web/": "tests/unit/web/",
    "tests/corpus/": "tests/unit/config/test_corpus",
}
"""Maps directories of data files to the tests that read them."""
INTEGRATION_TESTS: Final = {
    "tests/unit/daemon/test_running.py": ("api", "cli", "daemon", "observe"),
    "tests/unit/daemon/test_on_a_network.py": ("daemon", "host"),
    "tests/unit/config/test_corpus.py": ("config", "model"),
}
"""Integration tests, and the packages for which they provide unique coverage. Import distance would rank them last."""
OWN_FILES: Final = 2
"""The number of nearest files that run before the integration tests."""
MAX_DISTANCE: Final = 6
"""Maximum import distance. It also applies to a test that runs a program or reads a file."""
PER_NAME, PER_WORDS = 1.5, 4.0
"""Distance bonus for each shared path component, and for containing the test with the most words in common."""
NOT_COVERED: Final = 5
"""Exit status if no test executed the change. It is pytest's status for "no tests collected"."""

Change = dict[str, set[int]]
"""The numbers of the new lines in each changed file."""
Similarity = dict[str, dict[str, float]]
"""Word similarity between each test and the change, from 0 to 1, keyed by file and function."""
Function = ast.FunctionDef | ast.AsyncFunctionDef


def git(*arguments: str) -> list[str]:
    return subprocess.run(["git", *arguments], capture_output=True, text=True, check=False).stdout.splitlines()


def find_change() -> Change:
    (since,) = git("merge-base", "HEAD", "main") or git("merge-base", "HEAD", "origin/main") or ["HEAD"]
    change: Change = {}
    for line in git("diff", "--unified=0", "--no-renames", "--no-prefix", "--diff-filter=d", since):
        if line.startswith("+++ "):
            lines = change.setdefault(line[4:], set())
        elif place := re.match(r"@@ \S+ \+(\d+)(?:,(\d+))? @@", line):
            first, count = int(place[1]), int(place[2] or 1)
            lines.update(range(first, first + max(count, 1)))  # for a deletion, the line above it
    for file in git("ls-files", "--others", "--exclude-standard"):
        change[file] = {number for number, _ in enumerate(Path(file).read_bytes().splitlines(), 1)}
    return change


def files_with_tests() -> list[str]:
    return [str(path) for directory in DIRECTORIES for path in Path("tests", directory).rglob("test_*.py")]


def words_of(text: str) -> set[str]:
    return {word.lower() for word in re.findall("[A-Z]?[a-z]{3,}|[A-Z]{3,}", text)}


def similarity_of(change: Change) -> Similarity:
    """Compare each test's words with those of the changed lines and their enclosing definitions. Rare words weigh more."""
    changed: set[str] = set()
    for file in modules_of(change):
        text = Path(file).read_text()
        named = (node for node in ast.walk(ast.parse(text, file)) if isinstance(node, Function | ast.ClassDef))
        around = [node.name for node in named if any(node.lineno <= line <= (node.end_lineno or 0) for line in change[file])]
        lines = [line for number, line in enumerate(text.splitlines(), 1) if number in change[file]]
        changed |= words_of(" ".join([Path(file).stem, *around, *lines]))
    shared = {
        (file, name[1]): changed & words_of(block)
        for file in files_with_tests()
        for block in Path(file).read_text().split("\n\n\n")  # one function with its cases; parsing would take seconds
        if (name := re.search(r"^def (test_\w+)", block, re.MULTILINE))
    }
    users = Counter(word for words in shared.values() for word in words)
    sums = {test: sum(users[word] ** -0.5 for word in words) for test, words in shared.items() if words}
    best = max(sums.values(), default=1.0)
    similarity: Similarity = defaultdict(dict)
    for (file, function), value in sums.items():
        similarity[file][function] = value / best
    return similarity


def modules_of(change: Change) -> list[str]:
    return [file for file in change if file.startswith("src/") and file.endswith(".py")]


def nearest_tests(change: Change, similarity: Similarity) -> list[str]:
    """Return the test files that are relevant to the change, nearest first."""
    graph = grimp.build_graph("relevo", "tests", exclude_type_checking_imports=True, cache_dir=None)
    modules = graph.modules
    for source in Path("src").rglob("*.py"):  # commands and components are imported lazily by name
        for named in modules.intersection(re.findall(r'"(relevo\.[\w.]+)[:"]', source.read_text())):
            graph.add_import(importer=module_name(str(source)), imported=named)
    tests = files_with_tests()
    distances: dict[str, list[float]] = defaultdict(list)
    for file in change:
        module = module_name(file)
        users = graph.find_downstream_modules(module) if module in modules else set()
        for test in tests:
            common = common_names(test, file)
            nearer = PER_NAME * common + PER_WORDS * max(similarity.get(test, {}).values(), default=0.0)
            if test == file:
                distances[test].append(-math.inf)
            elif module_name(test) in users:
                distances[test].append(
                    min(MAX_DISTANCE, len(graph.find_shortest_chain(module_name(test), module) or ())) - nearer
                )
            elif common > 1 or any(
                file.startswith(directory) and test.startswith(readers) for directory, readers in READ_BY.items()
            ):
                distances[test].append(MAX_DISTANCE - nearer)
    nearest = sorted(distances, key=lambda test: (min(distances[test]), test))
    packages = {file.split("/")[2] for file in change if file.startswith("src/relevo/")}
    integration_tests = [test for test, of in INTEGRATION_TESTS.items() if test in distances and packages.intersection(of)]
    return list(dict.fromkeys([*nearest[:OWN_FILES], *integration_tests, *nearest]))


def module_name(file: str) -> str:
    """Return the module name of a file."""
    return file.removeprefix("src/").removesuffix(".py").removesuffix("/__init__").replace("/", ".")


def common_names(test: str, file: str) -> int:
    """Count the path components shared by a test and a module. The file name matches only in its directory: many are
    worker.py.
    """
    names = [name.removeprefix("test_") for name in module_name(test).removeprefix("tests.").removeprefix("unit.").split(".")]
    *directories, own = module_name(file).removeprefix("relevo.").split(".")
    return len({*names} & {*directories}) + (names[: len(directories) + 1] == [*directories, own])


class ChangeCoverage:
    """An import hook that inserts ``__ran__[module number] = 1`` before each changed statement.

    Tracing would double the run time. The flags are in shared memory, so forked processes set them too.
    """

    def __init__(self, change: Change) -> None:
        self._files = modules_of(change)
        self._ran = mmap.mmap(-1, len(self._files) + 1)  # an mmap cannot be empty
        self._code: dict[str, CodeType] = {}
        self.uncovered: set[str] = set()
        """The modules in which no changed statement has run."""
        for number, file in enumerate(self._files):
            tree = ast.parse(Path(file).read_text(), file)
            functions = [node for node in ast.walk(tree) if isinstance(node, Function)]
            inner = [node for function in functions for node in ast.walk(function) if isinstance(node, ast.stmt)]
            changed = {innermost(inner, line) for line in change[file]}
            if None in changed:  # a constant or field is evaluated on import, and may affect every function
                changed.update(functions)
            elif changed:
                self.uncovered.add(file)
            # For a function, record its calls, not its definition.
            instrument(tree, {node.body[0] if node in functions else node for node in changed}, f"__ran__[{number}] = 1")
            self._code[module_name(file)] = compile(tree, str(Path(file).absolute()), "exec", dont_inherit=True)

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Implement a ``sys.meta_path`` finder. Instrumented code is never written to ``__pycache__``."""
        spec = PathFinder.find_spec(name, path) if name in self._code else None
        if spec is not None and spec.origin is not None:
            code, ran = self._code[name], self._ran

            class Loader(SourceFileLoader):
                def exec_module(self, module: ModuleType) -> None:
                    vars(module)["__ran__"] = ran
                    exec(code, vars(module))

            spec.loader = Loader(name, spec.origin)
        return spec

    def has_run(self) -> bool:
        """Return whether any changed statement has run since the previous call."""
        ran = {file for number, file in enumerate(self._files) if self._ran[number]}
        self._ran[:] = bytes(len(self._ran))
        self.uncovered -= ran
        return bool(ran)


def innermost(statements: list[ast.stmt], line: int) -> ast.stmt | None:
    """Return the innermost statement that contains a line. A docstring is attributed to its function."""
    around = [node for node in statements if node.lineno <= line <= (node.end_lineno or 0) and not is_docstring(node)]
    return max(around, key=lambda node: (node.lineno, -node.col_offset), default=None)


def is_docstring(node: ast.stmt) -> bool:
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)


def instrument(tree: ast.Module, marked: set[ast.stmt | None], text: str) -> None:
    """Insert the statement ``text`` before each marked statement."""
    for node in list(ast.walk(tree)):
        for block in (getattr(node, name, None) for name in ("body", "orelse", "finalbody")):
            for place, statement in reversed(list(enumerate(block))) if isinstance(block, list) else ():
                if statement in marked:
                    (added,) = ast.increment_lineno(ast.parse(text), statement.lineno - 1).body
                    block.insert(place + is_docstring(statement), added)  # a docstring must remain the first statement


class TimeSlicedRunner:
    """Runs tests in time slices until ``ends_at``, nearest first. Files and tests that execute the change get more time."""

    def __init__(self, coverage: ChangeCoverage, similarity: Similarity, ends_at: float) -> None:
        self._coverage, self._similarity, self._ends_at = coverage, similarity, ends_at
        self._spent: dict[object, float] = defaultdict(float)  # by file, and by test
        self.not_run = 0

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        """Sort the tests of each file by similarity. pytest then moves previously failed tests to the front."""
        rank = {path: number for number, path in enumerate(dict.fromkeys(item.path for item in items))}

        def place(item: pytest.Item) -> tuple[int, float]:
            file, _, function = function_of(item).partition("::")
            return rank[item.path], -self._similarity.get(file, {}).get(function, 0.0)

        items.sort(key=place)

    def pytest_runtestloop(self, session: pytest.Session) -> bool | None:
        if session.testsfailed:
            return None  # pytest reports the collection error
        self.not_run = len(session.items)
        self._coverage.has_run()  # discard the flags set by imports
        items, ends_at = self._schedule(session.items), max(self._ends_at, time.monotonic() + MIN_TESTS_S)
        item = next(items, None)
        while item is not None and not session.shouldfail and (begun := time.monotonic()) < ends_at:
            following = next(items, None)  # pytest needs the next test to keep shared fixtures alive
            item.config.hook.pytest_runtest_protocol(item=item, nextitem=following)
            seconds = (time.monotonic() - begun) * (COVERING_WEIGHT if self._coverage.has_run() else 1)
            self._spent[item.path] += seconds
            self._spent[function_of(item)] += seconds
            self.not_run -= 1
            item = following
        return True

    def _schedule(self, items: list[pytest.Item]) -> Iterator[pytest.Item]:
        files: dict[Path, dict[str, deque[pytest.Item]]] = defaultdict(lambda: defaultdict(deque))
        for item in items:
            files[item.path][function_of(item)].append(item)
        rank = {path: number for number, path in enumerate(files)}
        while files:
            # Count whole slices, and prefer the first file on a tie, because switching files recreates fixtures.
            path = min(files, key=lambda path: rank[path] + self._spent[path] // FILE_SLICE_S)
            tests = files[path]
            test = min(tests, key=lambda test: self._spent[test] // TEST_SLICE_S)
            yield tests[test].popleft()
            if not tests[test]:
                del tests[test]
            if not tests:
                del files[path]


def function_of(item: pytest.Item) -> str:
    """Return the node ID of a test without its parameters."""
    return item.nodeid.partition("[")[0]


def report(text: str, status: int = 0) -> int:
    click.echo(f"quick: {text}")
    return status


def main() -> int:
    begun, change = time.monotonic(), find_change()
    if not change:
        return report("nothing has changed", NOT_COVERED)
    try:
        similarity = similarity_of(change)
    except SyntaxError as error:
        return report(f"{error.filename}:{error.lineno}: {error.msg}", 1)
    tests = nearest_tests(change, similarity)
    report(f"running the nearest tests for {len(change)} changed files for {TESTS_S:g} s, then ruff and mypy")
    tools = Path(sys.executable).parent
    types = subprocess.Popen([tools / "mypy", "--no-error-summary"], stdout=subprocess.PIPE, text=True)  # runs in parallel
    coverage = ChangeCoverage(change)
    sys.meta_path.insert(0, coverage)
    runner = TimeSlicedRunner(coverage, similarity, begun + TESTS_S)
    options = (
        "-q",
        "-x",
        "-rfE",
        "--no-header",
        "--disable-warnings",
        "--failed-first",
        "-m",
        "not slow and not alone",
        "-o",
        f"faulthandler_timeout={HANG_TIMEOUT_S}",
    )
    try:
        if tests:
            status = pytest.main([*options, "-o", "faulthandler_exit_on_timeout=true", *tests[:MAX_FILES]], [runner])
            if status not in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED):  # all of them may be slow
                return 1
        texts = [file for file in change if file.endswith(".py")]
        for style in (["check", "--quiet"], ["format", "--check", "--quiet"]):
            if texts and subprocess.run([tools / "ruff", *style, *texts], check=False).returncode:
                return report("ruff found problems: run make format", 1)
        output, _ = types.communicate(timeout=max(0.1, begun + TYPES_S - time.monotonic()))
        if types.returncode:
            return report(f"mypy found errors:\n{output}", 1)
    except subprocess.TimeoutExpired:
        report("mypy did not finish in time: its first run has to read all modules")
    finally:
        types.kill()
    for file in sorted(coverage.uncovered):
        report(f"no test executed the changes in {file}")
    if not tests or len(coverage.uncovered) == len(change):
        return report("no test covers the change: run make test", NOT_COVERED)
    return report(f"passed; make test and e2e run the other {runner.not_run} tests and {len(tests[MAX_FILES:])} files")


if __name__ == "__main__":
    sys.exit(main())
