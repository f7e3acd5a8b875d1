"""Formats the results of the stages."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping

from tests.proof.record import Result


def table(results: Mapping[str, Result | None]) -> Iterator[str]:
    yield f"{'stage':18}{'seed':>10}{'duration':>10}  result"
    for stage, result in results.items():
        if result is None:
            yield f"{stage:18}{'-':>10}{'-':>10}  not run"
            continue
        minutes, seconds = divmod(round(result.seconds), 60)
        line = f"{stage:18}{result.seed:10}{minutes:7}:{seconds:02}  {result.outcome}: {result.reason}"
        line += f", {result.expected_failures} failed as expected" if result.expected_failures else ""
        line += f", {sum(result.skipped.values())} skipped" if result.skipped else ""
        yield line + (f" (earlier failed runs: {result.earlier_failures})" if result.earlier_failures else "")


def details(stage: str, result: Result) -> Iterator[str]:
    yield from (f"{stage}: {note}" for note in result.notes)
    yield from (f"{stage}: skipped {count}: {reason}" for reason, count in sorted(result.skipped.items()))
    yield from (f"{stage}: failed: {test}" for test in result.failed)


def count_known_differences(results: Iterable[Result]) -> dict[tuple[str, str], tuple[int, int]]:
    """Return, for each comparison and known difference, the number of cases to which it applied and the number of all cases."""
    applied: Counter[tuple[str, str]] = Counter()
    cases: Counter[str] = Counter()
    for report in (report for result in results for report in result.known_differences):
        cases[report.comparison] += report.cases
        applied.update({(report.comparison, name): count for name, count in report.counts.items()})
    return {key: (count, cases[key[0]]) for key, count in sorted(applied.items())}
