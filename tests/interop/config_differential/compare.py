"""Compares how keepalived and Relevo interpret a file, and shrinks a file on which they differ."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from relevo.config import Places, compile_text
from relevo.config.text.macro_definitions import Surroundings
from relevo.config.tools.lint import unlike_keepalived
from relevo.daemon.config.configuration import blocking_problem
from relevo.non_utf8 import text_of
from tests.interop.config_differential import keepalived_values as theirs
from tests.interop.config_differential import relevo_values as ours
from tests.interop.config_differential.keepalived import FILE, HOST, Keepalived
from tests.interop.config_differential.known_differences import KNOWN

_UNUSED: Final = ("vrrp_script", "track_file", "vrrp_track_process")
"""Trackers that Relevo's model omits when unused. A wrongly omitted one still shows in the lists of tracked objects."""


class Difference(NamedTuple):
    """A value that differs or, with the label ``declared``, an object that only one program has."""

    way: tuple[str, ...]
    label: str
    theirs: object
    ours: object

    @property
    def kind(self) -> str:
        """The category of the difference, without object names."""
        return f"{' '.join(self.way[::2])}: {self.label}"

    def __str__(self) -> str:
        return f"{' '.join(self.way)}: {self.label}: keepalived has {self.theirs!r}, Relevo has {self.ours!r}"


class Comparison(NamedTuple):
    """Result for one file: the number of values compared and both programs' messages. ``findings`` include the line index."""

    values: int
    differences: list[Difference]
    messages: list[str]
    findings: list[tuple[int, str]]


def compare(keepalived: Keepalived, lines: list[str]) -> Comparison | None:
    """Compare a file without modifying it. Return ``None`` if keepalived would not run with it."""
    text = "".join(f"{line}\n" for line in lines)
    reading = keepalived.read(text)
    if not reading.runs:
        return None
    places = Places()
    compiled = compile_text(text_of(FILE.read_bytes()), FILE.name, places=places, surroundings=Surroundings(config_id=HOST))
    for remark in unlike_keepalived(compiled.configuration):
        remark.add_to(compiled.findings, places, FILE.name)
    findings = [(finding.place.line - 1, finding.message) for finding in compiled.findings.in_order()]
    expected, actual = theirs.things(reading.dump), ours.things(compiled.configuration)
    if (problem := blocking_problem(compiled, strict=False)) and any(
        way[0].startswith(("vrrp_i", "virtual")) for way in expected
    ):
        return Comparison(1, [Difference(("file",), "refused", False, problem)], reading.messages, findings)
    values = sum(len(actual[way]) for way in actual.keys() & expected.keys())
    return Comparison(values, list(_differences(expected, actual)), reading.messages, findings)


def _differences(expected: theirs.Things, actual: theirs.Things) -> Iterator[Difference]:
    both = expected.keys() & actual.keys()
    for way in expected | actual:
        if way in both:
            for label, value in actual[way].items():
                if (expected[way].get(label) or None) != (value or None):  # the dump omits values that are 0, off or empty
                    yield Difference(way, label, expected[way].get(label), value)
        elif way[0] not in _UNUSED and (len(way) <= 2 or way[:-2] in both):
            yield Difference(way, "declared", way in expected, way in actual)


class Verdict(NamedTuple):
    """The lines that remain after removing the causes of the known differences in ``rows``, and their comparison."""

    lines: list[str]
    rows: list[str]
    comparison: Comparison | None

    @property
    def differences(self) -> list[Difference]:
        return self.comparison.differences if self.comparison else []


def judge(keepalived: Keepalived, lines: list[str]) -> Verdict:
    """Compare a file. While it differs, remove the lines that cause known differences, one difference at a time."""
    rows: list[str] = []
    while (comparison := compare(keepalived, lines)) and comparison.differences:
        for known in KNOWN:
            shows = any(re.search(known.shows, str(difference)) for difference in comparison.differences)
            applies = shows and known.is_told(comparison.findings)
            causes = known.causes(lines, comparison.messages, comparison.findings) if applies else ()
            if gone := {index for cause in causes if 0 <= cause < len(lines) for index in _extent(lines, cause)}:
                if known.whole:
                    return Verdict(lines, [*rows, known.row], None)
                lines = [line for index, line in enumerate(lines) if index not in gone]
                rows.append(known.row)
                break
        else:
            break
    return Verdict(lines, rows, comparison)


def _extent(lines: list[str], start: int) -> range:
    """Return the indexes of a line and of the block that it opens."""
    depth = 0
    for index in range(start, len(lines)):
        words = re.sub(r'"[^"]*"|(?:^|\s)[#!].*', "", lines[index])
        depth += words.count("{") - words.count("}")
        if depth <= 0 and not (index == start and "".join(lines[index + 1 : index + 2]).strip().startswith("{")):
            return range(start, index + 1)
    return range(start, start + 1)


def shrink(keepalived: Keepalived, lines: list[str], kind: str) -> Verdict:
    """Shrink a file until removing any further line or block would lose the difference of this kind."""
    smallest = judge(keepalived, lines)
    size = None
    while size != (size := len(smallest.lines)):
        start = 0
        while start < len(lines := smallest.lines):
            shorter = lines[:start] + lines[_extent(lines, start).stop :]
            # Keep lone braces: without them, the same value would differ for an unrelated reason.
            verdict = None if re.match(r"\s*[{}]", lines[start]) else judge(keepalived, shorter)
            if verdict and any(difference.kind == kind for difference in verdict.differences):
                smallest = verdict
            else:
                start += 1
    return smallest


@dataclass
class Report:
    """Results for many files. ``faults`` holds the first file, shrunk, for each kind of unexpected difference."""

    outcomes: Counter[str] = field(default_factory=Counter)
    values: int = 0
    rows: Counter[str] = field(default_factory=Counter)
    faults: dict[str, tuple[str, Verdict]] = field(default_factory=dict)

    def __str__(self) -> str:
        outcomes = ", ".join(f"{count} {outcome}" for outcome, count in self.outcomes.most_common())
        lines = [f"{self.outcomes.total()} files, {self.values} values: {outcomes}"]
        lines += [f"{count:7} {row}" for row, count in self.rows.most_common()]
        for name, verdict in self.faults.values():
            assert verdict.comparison
            lines += ["", f"{name}:", *(f"    {line}" for line in verdict.lines), *map(str, verdict.differences)]
            lines += [f"keepalived: {message}" for message in verdict.comparison.messages]
            lines += [f"Relevo: line {index + 1}: {message}" for index, message in verdict.comparison.findings]
        return "\n".join(lines)


def judge_all(keepalived: Keepalived, files: Iterable[tuple[str, str]], most_faults: int) -> Report:
    """Compare files, given as name and text, until ``most_faults`` kinds of unexpected difference are found."""
    report = Report()
    for name, text in files:
        verdict = judge(keepalived, text.removesuffix("\n").split("\n"))
        report.rows.update(set(verdict.rows))
        report.values += verdict.comparison.values if verdict.comparison else 0
        report.outcomes[_outcome(verdict)] += 1
        if verdict.differences and (kind := verdict.differences[0].kind) not in report.faults:
            report.faults[kind] = name, shrink(keepalived, verdict.lines, kind)
            if len(report.faults) == most_faults:
                break
    return report


def _outcome(verdict: Verdict) -> str:
    if verdict.comparison is None:
        return "skipped for a known difference" if verdict.rows else "refused by keepalived"
    return "differ" if verdict.differences else "equal except for known differences" if verdict.rows else "equal"
