"""Shared test code is in ordinary modules, so that a test module can change without breaking other files."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
# Parsing every file would take several seconds.
IMPORT = re.compile(r"^ *(?:from \S+ )?import (?:\([^)]*\)|[^#\n]*)", re.MULTILINE)


def imports_of(*patterns: str) -> list[tuple[str, str]]:
    """Return the file name and the text of each import statement."""
    files = [file for pattern in patterns for file in ROOT.glob(pattern) if file.is_file()]
    return [(str(file.relative_to(ROOT)), statement) for file in files for statement in IMPORT.findall(file.read_text())]


def test_no_file_imports_a_test_module() -> None:
    imports = imports_of("tests/**/*.py", "bench/**/*.py", "scripts/*")
    assert imports
    assert [(file, statement) for file, statement in imports if re.search(r"\btest_", statement)] == []


def test_only_the_tests_of_the_benchmarks_import_them() -> None:
    importers = {file for file, statement in imports_of("tests/**/*.py") if re.match(r" *(from|import) bench\b", statement)}
    assert importers == {"tests/test_bench.py"}
