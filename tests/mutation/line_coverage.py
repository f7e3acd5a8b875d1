"""Records the statements that each test executes, also in the processes that it starts.

Tracing would double the run time. Instead, the bytecode of the copy sets a flag in a shared file before each statement.
"""

import ast
import contextlib
import importlib.util
import inspect
import json
import marshal
import mmap
import re
import time
import zlib
from collections import Counter
from functools import cache
from pathlib import Path

import pytest

from tests.run_changed import Function, function_of, is_docstring, module_name

RECORDS = Path("build/mutation/statements").absolute()
FLAGS = RECORDS.with_name("flags")
FUNCTION_LIMIT_S = 1.5
"""Further cases of a parametrized test are not used after this time, because they would displace the other tests of a mutant."""
UNCHECKED_BYTECODE = importlib.util.MAGIC_NUMBER + b"\1" + bytes(11)
"""The header of a bytecode file that Python does not compare with its source (PEP 552)."""
OPEN_FLAGS = """
import builtins, mmap
try:
    with open({path!r}, "r+b") as _flags:
        builtins.__executed__ = mmap.mmap(_flags.fileno(), 0)
except OSError:  # the process has another user or root directory
    builtins.__executed__ = dict()
"""


@cache
def line_keys(path):
    """Return a key for each line number. It depends on the function and the text, so that edits elsewhere do not change it."""
    keys, function = [""], ""
    for text in Path(path).read_text().split("\n"):
        if definition := re.match(r"\s*(?:async )?(?:def|class) (\w+)", text):
            function = definition[1]
        keys.append(f"{zlib.crc32(f'{path} {function} {text}'.encode()):x}")
    return keys


def insert_flags(node, path, keys, in_function=False):
    """Insert an assignment to a flag before each statement in a function, and append the key of its line to ``keys``."""
    in_function = in_function or isinstance(node, Function)
    for field in ("body", "orelse", "finalbody", "handlers", "cases"):
        block = []
        for child in getattr(node, field, ()):
            if in_function and isinstance(child, ast.stmt) and not is_docstring(child):
                place = {"lineno": child.lineno, "col_offset": 0}
                flags = ast.Name("__executed__", ast.Load(), **place)
                flag = ast.Subscript(flags, ast.Constant(len(keys), **place), ast.Store(), **place)
                block.append(ast.Assign([flag], ast.Constant(1, **place), **place))
                keys.append(line_keys(path)[child.lineno])
            insert_flags(child, path, keys, in_function)
            block.append(child)
        if block:
            setattr(node, field, block)


def remove_instrumentation():
    for bytecode in Path("src").rglob("*.pyc"):
        if bytecode.read_bytes().startswith(UNCHECKED_BYTECODE):
            bytecode.unlink()


@contextlib.contextmanager
def instrumented():
    """Replace the bytecode of all sources. Yield the line key of each flag."""
    keys = []
    try:
        for path in Path("src/relevo").rglob("*.py"):
            tree = ast.parse(path.read_text())
            insert_flags(tree, str(path), keys)
            if path == Path("src/relevo/__init__.py"):
                tree.body += ast.parse(OPEN_FLAGS.format(path=str(FLAGS))).body
            bytecode = Path(importlib.util.cache_from_source(path))
            bytecode.parent.mkdir(exist_ok=True)
            bytecode.write_bytes(UNCHECKED_BYTECODE + marshal.dumps(compile(tree, path.absolute(), "exec", dont_inherit=True)))
        FLAGS.write_bytes(bytes(len(keys)))
        yield keys
    finally:
        remove_instrumentation()


class Record:
    """The coverage of one test file. The entry of a test is kept until its function changes."""

    def __init__(self, test_file):
        self._path = RECORDS / f"{module_name(test_file)}.json"
        self._checksum = zlib.crc32(Path(test_file).read_bytes())
        stored = json.loads(self._path.read_text()) if self._path.exists() else {}
        self.is_current = stored.get("checksum") == self._checksum
        self.tests = stored.get("tests", {})
        """The bit number, the checksum and the duration of each test. A test that is not used has no duration."""
        self.lines = stored.get("lines", {})
        """The bits of the tests that execute each line."""
        self.imported = stored.get("imported", [])
        """The lines that run during the collection."""
        self._next_bit = stored.get("next_bit", 0)

    def add(self, test, checksum, seconds, keys):
        self.tests[test] = (self._next_bit, checksum, seconds)
        mask = 1 << self._next_bit
        self._next_bit += 1
        for key in keys:
            self.lines[key] = self.lines.get(key, 0) | mask

    def durations(self, keys=None):
        """Return the duration of each test that executes one of the lines, or of every test."""
        mask = -1 if keys is None else 0
        for key in keys or ():
            mask |= self.lines.get(key, 0)
        return {test: seconds for test, (bit, _, seconds) in self.tests.items() if seconds and mask >> bit & 1} if mask else {}

    def write(self):
        RECORDS.mkdir(exist_ok=True)
        content = {"tests": self.tests, "lines": self.lines, "imported": self.imported, "next_bit": self._next_bit}
        temporary = self._path.with_suffix(".new")
        temporary.write_text(json.dumps({"checksum": self._checksum, **content}))
        temporary.replace(self._path)


@cache
def checksum_of(function):
    return zlib.crc32(inspect.getsource(function).encode())


class Recorder:
    """A pytest plug-in that updates the record of each test file."""

    def __init__(self, keys, report):
        self._keys, self._report = keys, report
        self._seconds, self._imported = {}, {}
        with FLAGS.open("r+b") as file:
            self._flags = mmap.mmap(file.fileno(), 0)

    def _take_keys(self):
        flags = self._flags[:]
        self._flags[:] = bytes(len(flags))
        return [self._keys[flag.start()] for flag in re.finditer(b"\1", flags)]

    def pytest_collectreport(self, report):
        if report.failed:
            self._report(f"cannot be collected without a mutant: {report.nodeid}")
        elif report.nodeid.endswith(".py"):
            self._imported[report.nodeid] = self._take_keys()

    def pytest_runtest_logreport(self, report):
        if report.failed:
            self._report(f"fails while its coverage is recorded: {report.nodeid}")
        if report.when == "call" and not report.skipped:
            self._seconds[report.nodeid] = max(0.001, round(report.duration, 3))

    def pytest_runtestloop(self, session):
        by_file = {file: [] for file in self._imported}
        for item in session.items:
            by_file[item.nodeid.partition("::")[0]].append(item)
        for test_file, items in by_file.items():
            begun = time.monotonic()
            record = Record(test_file)
            record.imported = sorted({*record.imported, *self._imported[test_file]})
            checksums = {item.nodeid: checksum_of(item.function) for item in items}
            record.tests = {test: entry for test, entry in record.tests.items() if entry[1] == checksums.get(test)}
            if new := [item for item in items if item.nodeid not in record.tests]:
                self._run(new, record)
                session._setupstate.teardown_exact(None)
                self._report(f"recorded {len(new)} tests of {test_file} in {time.monotonic() - begun:.1f} s")
            record.write()
        return True

    def _run(self, items, record):
        spent = Counter()
        for item in items:
            keys = []
            if spent[function_of(item)] < FUNCTION_LIMIT_S:
                self._take_keys()
                item.ihook.pytest_runtest_protocol(item=item, nextitem=item.getparent(pytest.Module))  # keeps its fixtures
                spent[function_of(item)] += self._seconds.get(item.nodeid, 0)
                keys = self._take_keys()
            record.add(item.nodeid, checksum_of(item.function), self._seconds.get(item.nodeid), keys)
