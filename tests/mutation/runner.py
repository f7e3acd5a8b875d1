"""Runs tests in forked processes. A function is replaced in memory, so that most mutants need no imports and no collection."""

import contextlib
import gc
import importlib
import math
import multiprocessing
import os
import resource
import signal
import sys
import time
from collections import defaultdict
from itertools import groupby, zip_longest
from pathlib import Path
from types import CodeType, FunctionType

import pytest

from tests.run_changed import module_name

INVALID = "invalid"
"""The result for a mutant that cannot be compiled, imported or loaded."""
CPU_LIMIT_S, WAIT_LIMIT_S, SLOWDOWN = 4, 30, 4
"""A test hangs if it exceeds a limit by ``SLOWDOWN`` times its recorded duration."""
MEMORY_LIMIT = 4 << 30
"""Bytes. The limit stops an endless loop that allocates memory."""


def run_pytest(files, plugin):
    options = ["--assert=plain", "--tb=line", "-p", "no:cacheprovider", "--hypothesis-profile=mutation", "--hypothesis-seed=0"]
    return pytest.main([*options, "--continue-on-collection-errors", *files], plugins=[plugin])


def forget_modules():
    """Make the next import of Relevo or of a test read the file again."""
    for name in [name for name in sys.modules if name.partition(".")[0] in ("relevo", "tests")]:
        del sys.modules[name]


def file_of(test):
    return test.partition("::")[0]


def code_objects(code):
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from code_objects(constant)


class Runner:
    """A pytest plug-in that calls ``main`` after the collection. ``main`` calls ``first_failure`` for each mutant."""

    def __init__(self, main):
        self._main, self._functions = main, defaultdict(list)

    def pytest_runtestloop(self, session):
        self._session = session
        gc.unfreeze()  # frozen objects are not listed
        for function in gc.get_objects():
            if type(function) is FunctionType:
                self._functions[function.__code__.co_filename].append(function)
        gc.freeze()
        self._main(self)
        return True

    def first_failure(self, tests, mutant=None, *, import_again=False, limit_s=math.inf):
        """Run tests, given as names with durations. Return the one that fails or hangs, ``INVALID``, or an empty string.

        Only one more test starts after ``limit_s``, because fixtures and imports can take longer than the recorded durations.
        """
        reader, writer = multiprocessing.Pipe(duplex=False)
        if not (pid := os.fork()):
            try:
                os.setpgid(0, 0)
                resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_LIMIT, MEMORY_LIMIT))
                self._run_in_child(tests, writer.send, mutant, import_again, time.monotonic() + limit_s)
            finally:
                os._exit(0)
        writer.close()
        current = INVALID
        try:
            with contextlib.suppress(EOFError):
                while current and reader.poll(WAIT_LIMIT_S + SLOWDOWN * tests.get(current, 0)):
                    current = reader.recv()
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(pid, signal.SIGKILL)
            os.waitpid(pid, 0)
        return current

    def _run_in_child(self, tests, send, mutant, import_again, deadline):
        is_python = mutant is not None and mutant.path.endswith(".py")
        collected = {item.nodeid for item in self._session.items}
        if not import_again and collected >= tests.keys() and (not is_python or self._replace_function(mutant)):
            sequence = Sequence(tests, send, deadline, is_c=mutant is not None and not is_python)
            self._session.config.pluginmanager.register(sequence)
            sequence.pytest_runtestloop(self._session)
        else:
            forget_modules()
            if is_python:
                importlib.import_module(module_name(mutant.path))
            for test_file, names in groupby(tests, key=file_of):  # one file at a time, since the first often suffices
                part = {name: tests[name] for name in names}
                send(next(iter(part)))
                if run_pytest([test_file], Sequence(part, send, deadline, is_c=mutant is not None and not is_python)):
                    return
                if time.monotonic() > deadline:
                    break
        send("")

    def _replace_function(self, mutant):
        path = Path(mutant.path).absolute()
        module = compile(path.read_text(), str(path), "exec", dont_inherit=True)
        functions = [code for code in code_objects(module) if "<" not in code.co_qualname]
        new = max(
            (code for code in functions if code.co_firstlineno < mutant.function.start), key=lambda code: code.co_firstlineno
        )
        for function in self._functions[str(path)]:
            if (function.__code__.co_qualname, function.__code__.co_firstlineno) == (new.co_qualname, new.co_firstlineno):
                if function.__code__.co_freevars != new.co_freevars:
                    return False
                function.__code__ = new
        return True


class Sequence:
    """A pytest plug-in that sends the name of each test before it starts, and ends the process after a failure."""

    def __init__(self, tests, send, deadline, is_c):
        self._deadline = deadline
        self._tests, self._send, self._is_c = tests, send, is_c

    def pytest_runtest_logreport(self, report):
        if self._is_c and report.when == "setup" and report.failed:
            self._send(INVALID)  # the verifier has rejected the program

    def pytest_runtestloop(self, session):
        by_name = {item.nodeid: item for item in session.items}
        items = [by_name[name] for name in self._tests if name in by_name]
        session.testsfailed, session.config.option.maxfail = 0, 1  # pytest then tears down all fixtures after a failure
        signal.signal(signal.SIGVTALRM, lambda *_: pytest.fail("the test hangs"))
        for item, following in zip_longest(items, items[1:]):
            is_last = time.monotonic() > self._deadline
            self._send(item.nodeid)
            signal.setitimer(signal.ITIMER_VIRTUAL, CPU_LIMIT_S + SLOWDOWN * self._tests[item.nodeid], CPU_LIMIT_S)
            item.ihook.pytest_runtest_protocol(item=item, nextitem=None if is_last else following)
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)
            if session.testsfailed:
                os._exit(0)
            if is_last:
                break
        return True
