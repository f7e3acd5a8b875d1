"""Compares how keepalived and Relevo interpret a file, and shrinks a file on which they differ."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from relevo.config import PositionIndex, compile_text
from relevo.config.text.macro_definitions import HostEnvironment
from relevo.config.tools.lint import keepalived_differences
from relevo.daemon.config.compile_file import blocking_error
from relevo.non_utf8 import decode_lossless
from tests.interop.config_differential import keepalived_values as theirs
from tests.interop.config_differential import relevo_values as ours
from tests.interop.config_differential.keepalived import FILE, HOST, Keepalived
from tests.interop.config_differential.known_differences import KNOWN_DIFFERENCES

_UNUSED: Final = ("vrrp_script", "track_file", "vrrp_track_process")
"""Trackers that Relevo's model omits when unused. A wrongly omitted one still shows in the lists of tracked objects."""


class Difference(NamedTuple):
    """A value that differs or, with the label ``declared``, an object that only one program has."""

    path: tuple[str, ...]
    label: str
    theirs: object
    ours: object

    @property
    def kind(self) -> str:
        """The category of the difference, without object names."""
        return f"{' '.join(self.path[::2])}: {self.label}"

    def __str__(self) -> str:
        return f"{' '.join(self.path)}: {self.label}: keepalived has {self.theirs!r}, Relevo has {self.ours!r}"


class Comparison(NamedTuple):
    """Result for one file: the number of values compared and both programs' messages. ``diagnostics`` include the line index."""

    values: int
    differences: list[Difference]
    messages: list[str]
    diagnostics: list[tuple[int, str]]


def compare(keepalived: Keepalived, lines: list[str]) -> Comparison | None:
    """Compare a file without modifying it. Return ``None`` if keepalived would not run with it."""
    text = "".join(f"{line}\n" for line in lines)
    parsed = keepalived.read(text)
    if not parsed.runs:
        return None
    positions = PositionIndex()
    compiled = compile_text(
        decode_lossless(FILE.read_bytes()), FILE.name, positions=positions, environment=HostEnvironment(config_id=HOST)
    )
    for remark in keepalived_differences(compiled.configuration):
        remark.add_to(compiled.diagnostics, positions, FILE.name)
    diagnostics = [(diagnostic.position.line - 1, diagnostic.message) for diagnostic in compiled.diagnostics.in_order()]
    expected, actual = theirs.objects(parsed.dump), ours.objects(compiled.configuration)
    if (problem := blocking_error(compiled, strict=False)) and any(
        path[0].startswith(("vrrp_i", "virtual")) for path in expected
    ):
        return Comparison(1, [Difference(("file",), "refused", False, problem)], parsed.messages, diagnostics)
    values = sum(len(actual[path]) for path in actual.keys() & expected.keys())
    return Comparison(values, list(_differences(expected, actual)), parsed.messages, diagnostics)


def _differences(expected: theirs.Objects, actual: theirs.Objects) -> Iterator[Difference]:
    both = expected.keys() & actual.keys()
    for path in expected | actual:
        if path in both:
            for label, value in actual[path].items():
                if (expected[path].get(label) or None) != (value or None):  # the dump omits values that are 0, off or empty
                    yield Difference(path, label, expected[path].get(label), value)
        elif path[0] not in _UNUSED and (len(path) <= 2 or path[:-2] in both):
            yield Difference(path, "declared", path in expected, path in actual)


class FileResult(NamedTuple):
    """The lines that remain after removing the causes of the known differences in ``rows``, and their comparison."""

    lines: list[str]
    rows: list[str]
    comparison: Comparison | None

    @property
    def differences(self) -> list[Difference]:
        return self.comparison.differences if self.comparison else []


def compare_ignoring_known(keepalived: Keepalived, lines: list[str]) -> FileResult:
    """Compare a file. While it differs, remove the lines that cause known differences, one difference at a time."""
    rows: list[str] = []
    while (comparison := compare(keepalived, lines)) and comparison.differences:
        for known in KNOWN_DIFFERENCES:
            matches = any(re.search(known.difference, str(difference)) for difference in comparison.differences)
            applies = matches and known.is_reported(comparison.diagnostics)
            causes = known.causes(lines, comparison.messages, comparison.diagnostics) if applies else ()
            if removed := {index for cause in causes if 0 <= cause < len(lines) for index in _extent(lines, cause)}:
                if known.skips_file:
                    return FileResult(lines, [*rows, known.row], None)
                lines = [line for index, line in enumerate(lines) if index not in removed]
                rows.append(known.row)
                break
        else:
            break
    return FileResult(lines, rows, comparison)


def _extent(lines: list[str], start: int) -> range:
    """Return the indexes of a line and of the block that it opens."""
    depth = 0
    for index in range(start, len(lines)):
        words = re.sub(r'"[^"]*"|(?:^|\s)[#!].*', "", lines[index])
        depth += words.count("{") - words.count("}")
        if depth <= 0 and not (index == start and "".join(lines[index + 1 : index + 2]).strip().startswith("{")):
            return range(start, index + 1)
    return range(start, start + 1)


def shrink(keepalived: Keepalived, lines: list[str], kind: str) -> FileResult:
    """Shrink a file until removing any further line or block would lose the difference of this kind."""
    smallest = compare_ignoring_known(keepalived, lines)
    size = None
    while size != (size := len(smallest.lines)):
        start = 0
        while start < len(lines := smallest.lines):
            shorter = lines[:start] + lines[_extent(lines, start).stop :]
            # Keep lone braces: without them, the same value would differ for an unrelated reason.
            result = None if re.match(r"\s*[{}]", lines[start]) else compare_ignoring_known(keepalived, shorter)
            if result and any(difference.kind == kind for difference in result.differences):
                smallest = result
            else:
                start += 1
    return smallest


@dataclass
class Report:
    """Results for many files. ``unexpected`` holds the first file, shrunk, for each kind of unexpected difference."""

    outcomes: Counter[str] = field(default_factory=Counter)
    values: int = 0
    rows: Counter[str] = field(default_factory=Counter)
    unexpected: dict[str, tuple[str, FileResult]] = field(default_factory=dict)

    def __str__(self) -> str:
        outcomes = ", ".join(f"{count} {outcome}" for outcome, count in self.outcomes.most_common())
        lines = [f"{self.outcomes.total()} files, {self.values} values: {outcomes}"]
        lines += [f"{count:7} {row}" for row, count in self.rows.most_common()]
        for name, result in self.unexpected.values():
            assert result.comparison
            lines += ["", f"{name}:", *(f"    {line}" for line in result.lines), *map(str, result.differences)]
            lines += [f"keepalived: {message}" for message in result.comparison.messages]
            lines += [f"Relevo: line {index + 1}: {message}" for index, message in result.comparison.diagnostics]
        return "\n".join(lines)


def compare_all(keepalived: Keepalived, files: Iterable[tuple[str, str]], max_kinds: int) -> Report:
    """Compare files, given as name and text, until ``max_kinds`` kinds of unexpected difference are found."""
    report = Report()
    for name, text in files:
        result = compare_ignoring_known(keepalived, text.removesuffix("\n").split("\n"))
        report.rows.update(set(result.rows))
        report.values += result.comparison.values if result.comparison else 0
        report.outcomes[_outcome(result)] += 1
        if result.differences and (kind := result.differences[0].kind) not in report.unexpected:
            report.unexpected[kind] = name, shrink(keepalived, result.lines, kind)
            if len(report.unexpected) == max_kinds:
                break
    return report


def _outcome(result: FileResult) -> str:
    if result.comparison is None:
        return "skipped for a known difference" if result.rows else "refused by keepalived"
    return "differ" if result.differences else "equal except for known differences" if result.rows else "equal"
