"""Compares how keepalived and Relevo interpret a file, and shrinks a file on which they differ."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from relevo.config import Compiled, PositionIndex, compile_text
from relevo.config.text.diagnostics import Diagnostic, Severity
from relevo.config.text.macro_definitions import HostEnvironment
from relevo.config.tools.lint import keepalived_differences
from relevo.daemon.config.compile_file import BLOCKING
from relevo.daemon.host_checks.check_host import HostChecks
from relevo.daemon.host_checks.list_references import sync_path
from relevo.non_utf8 import decode_lossless
from tests.difference_usage import DifferenceUsage
from tests.interop.config_differential import keepalived_values as theirs
from tests.interop.config_differential import relevo_values as ours
from tests.interop.config_differential.equivalent_file import EquivalentFile
from tests.interop.config_differential.keepalived import FILE, HOST, Keepalived, ParseResult
from tests.interop.config_differential.known_differences import KNOWN_DIFFERENCES, MISSING_VALUE

_UNUSED: Final = ("vrrp_script", "track_file", "vrrp_track_process")
"""Trackers that Relevo's model omits when unused. A wrongly omitted one still shows in the lists of tracked objects."""
REFUSED: Final = "refused by keepalived and reported by Relevo"
"""The outcome for a file that keepalived does not run even after the known differences rewrote it."""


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


class FileResult(NamedTuple):
    """The comparison of one file. ``rows`` are the known differences that applied, and ``rewritten`` is keepalived's file."""

    lines: list[str]
    rewritten: list[str]
    rows: list[str]
    values: int
    differences: list[Difference]
    messages: list[str]
    diagnostics: list[Diagnostic]


def compare(keepalived: Keepalived, lines: list[str]) -> FileResult:
    """Compare Relevo's values for a file with keepalived's values for the same file after the known differences rewrote it."""
    parsed = keepalived.read(_text(lines))
    compiled = _check_file()
    diagnostics = compiled.diagnostics.in_order()
    file, rows, ran, messages = EquivalentFile(lines), [], parsed.runs, list(parsed.messages)
    expected = _expected(parsed, file)
    for known in KNOWN_DIFFERENCES:
        before, corrections, unused = list(file.lines), len(file.corrections), list(diagnostics)
        # keepalived stops at the first missing value, so it may confirm further diagnostics in the rewritten file.
        while confirmed := known.confirmed(unused, parsed.messages):
            unused, previous = [diagnostic for diagnostic in unused if diagnostic not in confirmed], list(file.lines)
            for cause in known.causes(file, confirmed):
                known.rewrite(file, cause)
            if file.lines != previous:
                parsed = keepalived.read(_text(file.lines))
                messages += parsed.messages
        if file.lines == before and len(file.corrections) == corrections:
            continue
        if expected != (expected := _expected(parsed, file)) or known.diagnostic == MISSING_VALUE:
            rows.append(known.row)
    file.cleanup.close()
    actual = ours.objects(compiled.configuration)
    if parsed.runs:
        differences = [*_differences(expected, actual), *_wrong_rejections(diagnostics, expected, messages)]
    else:
        is_reported = any(diagnostic.severity is not Severity.NOTE for diagnostic in diagnostics)
        differences = [] if is_reported and not ran else [Difference(("file",), "runs", False, True)]
    values = sum(len(actual[path]) for path in actual.keys() & expected.keys())
    return FileResult(lines, file.lines, rows, values, differences, parsed.messages, diagnostics)


def _text(lines: list[str]) -> str:
    return "".join(f"{line}\n" for line in lines)


def _check_file() -> Compiled:
    """Compile the file, and add the diagnostics of ``relevo check`` about keepalived, interfaces and scripts."""
    positions = PositionIndex()
    compiled = compile_text(
        decode_lossless(FILE.read_bytes()), FILE.name, positions=positions, environment=HostEnvironment(config_id=HOST)
    )
    host = HostChecks(compiled.configuration, sync_path(compiled.configuration, positions))
    host._check_interfaces()
    host._check_scripts()
    for remark in (*keepalived_differences(compiled.configuration), *host.diagnostics):
        remark.add_to(compiled.diagnostics, positions, FILE.name)
    return compiled


def _expected(parsed: ParseResult, file: EquivalentFile) -> theirs.Objects:
    objects = theirs.objects(parsed.dump) if parsed.runs else {}
    for correct in file.corrections:
        correct(objects)
    return objects


def _wrong_rejections(diagnostics: list[Diagnostic], expected: theirs.Objects, messages: list[str]) -> Iterator[Difference]:
    """Yield each diagnostic that prevents a start, unless it is documented or keepalived rejects the same keyword."""
    is_empty = not any(path[0] in ("vrrp_instance", "virtual_server") for path in expected)
    shared = re.findall(r"starting `(\w+)` is missing a parameter", "\n".join(messages))
    allowed = "|".join([MISSING_VALUE, *(f"'{keyword}' needs .*" for keyword in shared), *["nothing to run: .*"] * is_empty])
    for diagnostic in diagnostics:
        if diagnostic.severity in BLOCKING and not re.fullmatch(allowed, diagnostic.message):
            yield Difference(("file",), "refused", False, diagnostic.message)
        elif diagnostic.severity not in BLOCKING and re.fullmatch(MISSING_VALUE, diagnostic.message):
            yield Difference(("file",), "not refused", False, diagnostic.message)


def _differences(expected: theirs.Objects, actual: theirs.Objects) -> Iterator[Difference]:
    both = expected.keys() & actual.keys()
    for path in expected | actual:
        if path in both:
            for label, value in actual[path].items():
                if (expected[path].get(label) or None) != (value or None):  # the dump omits values that are 0, off or empty
                    yield Difference(path, label, expected[path].get(label), value)
        elif (path in actual or path[0] not in _UNUSED) and (len(path) <= 2 or path[:-2] in both):
            yield Difference(path, "declared", path in expected, path in actual)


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
    smallest = compare(keepalived, lines)
    size = None
    while size != (size := len(smallest.lines)):
        start = 0
        while start < len(lines := smallest.lines):
            shorter = lines[:start] + lines[_extent(lines, start).stop :]
            # Keep lone braces: without them, the same value would differ for an unrelated reason.
            result = None if re.match(r"\s*[{}]", lines[start]) else compare(keepalived, shorter)
            if result and any(difference.kind == kind for difference in result.differences):
                smallest = result
            else:
                start += 1
    return smallest


@dataclass
class Report:
    """Results for many files. ``unexpected`` holds the first file, shrunk, for each kind of unexpected difference."""

    usage: DifferenceUsage
    outcomes: Counter[str] = field(default_factory=Counter)
    values: int = 0
    unexpected: dict[str, tuple[str, FileResult]] = field(default_factory=dict)

    def __str__(self) -> str:
        outcomes = ", ".join(f"{count} {outcome}" for outcome, count in self.outcomes.most_common())
        lines = [f"{self.outcomes.total()} files, {self.values} values: {outcomes}"]
        lines += [f"{count:7} {row}" for row, count in self.usage.applied.most_common()]
        for name, result in self.unexpected.values():
            lines += ["", f"{name}:", *(f"    {line}" for line in result.lines), *map(str, result.differences)]
            lines += [f"keepalived: {message}" for message in result.messages]
            lines += [f"Relevo: line {diagnostic.position.line}: {diagnostic.message}" for diagnostic in result.diagnostics]
            lines += ["rewritten for keepalived:", *(f"    {line}" for line in result.rewritten)] if result.rows else []
        return "\n".join(lines)


def compare_all(keepalived: Keepalived, files: Iterable[tuple[str, str]], max_kinds: int, *, mutated: bool = True) -> Report:
    """Compare files, given as name and text, until ``max_kinds`` kinds of unexpected difference are found."""
    limits = {known.row: known.limits[mutated] / 100 for known in KNOWN_DIFFERENCES}
    report = Report(DifferenceUsage("configuration", limits))
    for name, text in files:
        result = compare(keepalived, text.removesuffix("\n").split("\n"))
        report.usage.add_case(result.rows)
        report.values += result.values
        report.outcomes[_outcome(result)] += 1
        if result.differences and (kind := result.differences[0].kind) not in report.unexpected:
            report.unexpected[kind] = name, shrink(keepalived, result.lines, kind)
            if len(report.unexpected) == max_kinds:
                break
    return report


def _outcome(result: FileResult) -> str:
    if not result.values and not result.differences:
        return REFUSED
    return "differ" if result.differences else "equal except for known differences" if result.rows else "equal"
