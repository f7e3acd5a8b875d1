"""Selects and orders the tests that can detect a mutant."""

import re
import sys
from collections import Counter, defaultdict
from functools import cache
from pathlib import Path
from statistics import fmean

from tests.mutation.line_coverage import Record, line_keys
from tests.mutation.runner import file_of
from tests.run_changed import common_names

DIRECTORIES = ("unit", "sim", "conformance", "ebpf")
"""The tests in the other directories wait for real clusters, which takes too long for each mutant."""
C_TESTS = ("tests/ebpf/", "tests/conformance/test_ebpf")
"""The tests of the C sources, which have no coverage records."""
C_LIMIT_FACTOR = 4
MAX_WEIGHED_LINES = 60
"""Thousands of lines use a common field such as ``name``, and each costs a search of all records."""
TEST_OVERHEAD_S, FILE_OVERHEAD_S = 0.003, 0.05
"""Estimates of the time for fixtures, which the recorded durations omit."""


def all_test_files():
    return [str(path) for directory in DIRECTORIES for path in sorted(Path("tests", directory).rglob("test_*.py"))]


@cache
def source_texts():
    return {str(path): path.read_text() for path in Path("src").rglob("*.py")}


def keys_of_users(mutant):
    """Return the keys of the lines that use the constant, field or function that the mutant's statement defines."""
    first_line = source_texts()[mutant.path].split("\n")[mutant.statement.start - 1]
    definition = re.match(r"\s*(?:async )?(?:def )?(\w+)", first_line)
    if not definition:
        return set()
    name = definition[1]
    is_member = first_line.startswith(" ")  # its users need not import the module
    return {
        line_keys(path)[text.count("\n", 0, use.start()) + 1]
        for path, text in source_texts().items()
        if name in text and (is_member or path == mutant.path or Path(mutant.path).stem in text)
        for use in re.finditer(rf"\b{name}\b", text)
    }


@cache
def distance(test_file, source):
    """Return a factor that is smaller if the two paths share more directories and words."""
    words = set(Path(test_file).stem.split("_")) & set(Path(source).stem.split("_"))
    return 0.3 ** (common_names(test_file, source) + len(words))


def within_limit(tests, weights, limit_s):
    """Return the tests that fit into the limit. Fast tests with a low weight are preferred, and so are their first cases."""
    costs, function_s = {}, Counter()
    for test, seconds in tests.items():
        function = test.partition("[")[0]
        function_s[function] += seconds + TEST_OVERHEAD_S
        costs[test] = function_s[function] * weights[test]
    by_file = defaultdict(dict)  # the tests of one file run together, because they share fixtures
    for test in sorted(tests, key=costs.get):
        seconds = tests[test] + (TEST_OVERHEAD_S if file_of(test) in by_file else FILE_OVERHEAD_S)
        if seconds <= limit_s or not by_file:
            by_file[file_of(test)][test] = tests[test]
            limit_s -= seconds
    files = sorted(
        by_file, key=lambda file: min(map(weights.get, by_file[file])) * (FILE_OVERHEAD_S + fmean(by_file[file].values()))
    )
    return {test: seconds for file in files for test, seconds in by_file[file].items()}


class Selector:
    def __init__(self, limit_s):
        self._limit_s = limit_s
        self._records = {}
        for file in all_test_files():
            record = self._records[file] = Record(file)
            record.lines = {sys.intern(key): tests for key, tests in record.lines.items()}  # a smaller process forks faster
        self._imported = {key for record in self._records.values() for key in record.imported}
        self.unusable = set()
        """The tests that fail without a mutant."""

    def runs_on_import(self, mutant):
        if not mutant.path.endswith(".py"):
            return False
        return not mutant.function or not self._imported.isdisjoint(line_keys(mutant.path)[n] for n in mutant.statement)

    def limit_s(self, mutant):
        return self._limit_s * (1 if mutant.path.endswith(".py") else C_LIMIT_FACTOR)

    def tests_for(self, mutant):
        """Return the selected tests with their durations, and the number of related tests that exceed the limit."""
        tests = next(filter(None, self._candidates(mutant)), {})
        selected = within_limit(tests, self._weights(tests, mutant), self.limit_s(mutant))
        return selected, len(tests) - len(selected)

    def _weights(self, tests, mutant):
        """Return a low weight for a test that is near the source, or is one of few that reach some line of the function."""
        shares = dict.fromkeys(tests, 1.0)
        if mutant.path.endswith(".py"):
            keys = {line_keys(mutant.path)[line] for line in mutant.function} or keys_of_users(mutant)
            for key in sorted(keys)[:MAX_WEIGHED_LINES]:
                reaching = self._tests([key]).keys() & tests.keys()
                for test in reaching:
                    shares[test] = min(shares[test], len(reaching) / len(tests))
        else:  # without coverage, the name of a test is the only indication
            words = Path(mutant.path).stem.split("_")
            shares |= {test: 0.1 for test in tests if any(word in test for word in words)}
        return {test: share * distance(file_of(test), mutant.path) for test, share in shares.items()}

    def _candidates(self, mutant):
        """Yield the tests of ever wider scopes, because a line may be newer than the records."""
        if not mutant.path.endswith(".py"):
            yield self._tests(prefix=C_TESTS)
        keys = line_keys(mutant.path)
        if self.runs_on_import(mutant):
            yield self._tests({*keys, *keys_of_users(mutant)})
        else:
            yield self._tests({keys[line] for line in mutant.statement})
            yield self._tests({keys[line] for line in mutant.function})
            yield self._tests(set(keys))
        for directory in Path(mutant.path).relative_to("src/relevo").parents:
            yield self._tests(prefix=f"{'tests/unit' / directory}/")

    def _tests(self, keys=None, prefix=""):
        return {
            test: seconds
            for file, record in self._records.items()
            if file.startswith(prefix)
            for test, seconds in record.durations(keys).items()
            if test not in self.unusable
        }
