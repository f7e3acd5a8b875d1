"""Records the lines that each test executes. The record of a test file is kept until that file changes."""

import importlib
import json
import re
import time
import zlib
from collections import defaultdict
from functools import cache
from itertools import groupby
from pathlib import Path

import coverage

from tests.run_changed import module_name

RECORDS = Path("build/mutation/coverage").absolute()


@cache
def line_keys(path):
    """Return a key for each line number. It depends on the function and the text, so that edits elsewhere do not change it."""
    keys, function = [0], ""
    for text in Path(path).read_text().split("\n"):
        if definition := re.match(r"\s*(?:async )?(?:def|class) (\w+)", text):
            function = definition[1]
        keys.append(zlib.crc32(f"{path} {function} {text}".encode()))
    return keys


def record_path(test_file):
    return RECORDS / f"{module_name(test_file)}-{zlib.crc32(Path(test_file).read_bytes()):08x}.json"


def read_record(test_file):
    """Return the duration and the line keys of each test. The name of the file itself has the lines that run on import."""
    path = record_path(test_file)
    return {name: (seconds, set(keys)) for name, (seconds, keys) in json.loads(path.read_text()).items()} if path.exists() else {}


class Recorder:
    """A pytest plug-in that writes the record of each test file."""

    def __init__(self, sources, report):
        self._sources, self._report = [path for path in sources if path.endswith(".py")], report
        self._seconds = {}
        self._start()
        for path in self._sources:
            importlib.import_module(module_name(path))

    def _start(self):
        self._coverage = coverage.Coverage(data_file=None, config_file=False, include=self._sources)
        self._coverage.set_option("run:disable_warnings", ["no-data-collected"])
        self._coverage.set_option("run:core", "ctrace")  # the default since Python 3.14 has no contexts
        self._coverage.start()

    def _stop(self):
        self._coverage.stop()
        data, keys = self._coverage.get_data(), defaultdict(set)
        for path in data.measured_files():
            for line, tests in data.contexts_by_lineno(path).items():
                for test in tests:
                    keys[test].add(line_keys(str(Path(path).relative_to(Path.cwd())))[line])
        return keys

    def pytest_collectreport(self, report):
        if report.failed:
            self._report(f"cannot be collected without a mutant: {report.nodeid}")

    def pytest_runtest_logreport(self, report):
        if report.failed:
            self._report(f"fails without a mutant: {report.nodeid}")
        if report.when == "call" and not report.skipped:
            self._seconds[report.nodeid] = round(report.duration, 4)

    def pytest_runtestloop(self, session):
        imported = sorted(self._stop()[""])
        RECORDS.mkdir(exist_ok=True)
        for test_file, group in groupby(session.items, key=lambda item: item.nodeid.partition("::")[0]):
            items, self._seconds, begun = list(group), {}, time.monotonic()
            self._start()
            for item, following in zip(items, [*items[1:], None], strict=True):
                self._coverage.switch_context(item.nodeid)
                item.ihook.pytest_runtest_protocol(item=item, nextitem=following)
            keys = self._stop()
            record = {name: (seconds, sorted(keys[name])) for name, seconds in self._seconds.items()}
            record_path(test_file).write_text(json.dumps({test_file: (0, imported), **record}))
            self._report(f"recorded {len(record)} tests of {test_file} in {time.monotonic() - begun:.1f} s")
        return True
