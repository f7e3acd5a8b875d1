"""``relevo simulate`` injects random faults into a simulated cluster, and reports the worst outages and split brains."""

from __future__ import annotations

import math
import signal
import sys
import textwrap
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import zip_longest
from pathlib import PurePath
from typing import Final

import click

from relevo.cli.load_config import compile_or_exit
from relevo.cli.options import PATH
from relevo.cli.output import echo, echo_error, json_of
from relevo.config import STATUS_UNREADABLE, Severity
from relevo.daemon.config.compile_file import blocking_error
from relevo.errors import ConfigurationError, RelevoError
from relevo.model import Configuration
from relevo.sim.cluster import Cluster, build_cluster
from relevo.sim.fault_events import FAULT_TEXTS, SCENARIO_S
from relevo.sim.outages import OutageKind
from relevo.sim.scenario import TimelineEntry
from relevo.sim.worst_case import SEVERAL, Cost, WorstCaseReport, not_known

TIMELINE_LINES: Final = 12
"""Number of timeline lines to show; ``--seed`` shows all."""
WIDTH: Final = 100
_PERIODS: Final = {OutageKind.NO_MASTER: "without a master", OutageKind.TWO_MASTERS: "with two masters"}


@click.command()
@click.argument("files", metavar="FILE...", nargs=-1, required=True, type=PATH)
@click.option(
    "--hours", type=click.IntRange(min=1), default=10_000, show_default=True, help="Simulated time, in scenarios of 10 hours."
)
@click.option("--timeout", type=click.IntRange(1, 86_400), default=60, show_default=True, help="Maximum run time in seconds.")
@click.option("--seed", type=click.IntRange(min=0), help="Run only the scenario with this seed, and show its full timeline.")
@click.option("-j", "--json", "as_json", is_flag=True, help="Print the report as JSON.")
@click.option(
    "-i",
    "--config-id",
    "ids",
    multiple=True,
    metavar="ID",
    help="Configuration ID that selects @ID lines; repeat once per node, in order.",
)
def simulate(files: tuple[str, ...], hours: int, timeout: int, seed: int | None, as_json: bool, ids: tuple[str, ...]) -> None:
    """Simulate failures and report failover and split-brain times.

    Give one FILE per node, or one shared FILE with a --config-id per node. Relevo's own VRRP code runs on a virtual clock through
    random crashes, pauses, network partitions and tracker failures. The report shows how long the cluster had no master, or two
    (split brain). The simulation changes nothing on this host and needs no privileges.

    Exit 1 if the cluster violates a VRRP guarantee, and 4 if the files cannot be read or do not form a cluster.
    """
    if len(ids) > len(files) > 1:
        raise click.UsageError("there are more --config-id options than files")
    if len(files) == 1 and ids:
        files *= len(ids)
    try:
        cluster = build_cluster(_read(files, ids))
    except ConfigurationError as error:  # handled here, because the default status, 1, would mean a violation
        echo_error(error)
        sys.exit(STATUS_UNREADABLE)
    seeds = range(math.ceil(hours * 3600 / SCENARIO_S)) if seed is None else range(seed, seed + 1)
    report = _run_scenarios(cluster, seeds, timeout, keep_timeline=seed is not None)
    if report.timeline and not as_json:
        echo("\n".join((f"Timeline of seed {seed}:", *_timeline(report.timeline, len(report.timeline)), "")))
    echo(json_of(report) if as_json else "\n".join(_report(report, len(seeds))))
    sys.exit(1 if report.violations else 0)


def _read(files: tuple[str, ...], ids: tuple[str, ...]) -> dict[str, Configuration]:
    """Return the configurations by node name. The ``ids`` belong to the first files."""
    nodes: list[tuple[str, str | None]] = list(zip_longest(files, ids))
    configurations = {}
    for name, (file, config_id) in zip(_names(nodes), nodes, strict=True):
        compiled = compile_or_exit(file, config_id)
        for diagnostic in compiled.diagnostics.in_order():
            if diagnostic.severity is Severity.ERROR:  # the daemon would ignore the invalid part, and so does the simulation
                echo(f"{diagnostic.position}: error: {diagnostic.message}", err=True)
        if problem := blocking_error(compiled, strict=False):
            raise ConfigurationError(problem, hint=f"run relevo check {file} for details")
        configurations[name] = compiled.configuration
    return configurations


def _names(nodes: list[tuple[str, str | None]]) -> list[str]:
    """Return the shortest unique node names: lb1/keepalived.conf and lb2/keepalived.conf need their directories."""
    short = [config_id or PurePath(file).name for file, config_id in nodes]
    long = [config_id or file for file, config_id in nodes]
    for names in (short, long):
        if len(set(names)) == len(nodes):
            return names
    raise ConfigurationError("two nodes have the same name", hint="give each node its own file or its own --config-id")


def _run_scenarios(cluster: Cluster, seeds: range, timeout_s: int, *, keep_timeline: bool) -> WorstCaseReport:
    """Run scenarios until the timeout or Ctrl-C. With ``keep_timeline``, the report keeps the last scenario's timeline."""
    report = WorstCaseReport(list(cluster.nodes), not_known(cluster))
    # The timeout acts like Ctrl-C. Checking the clock between scenarios is not enough: one can take minutes in a large cluster.
    previous = signal.signal(signal.SIGALRM, signal.default_int_handler)
    with suppress(KeyboardInterrupt):
        signal.alarm(timeout_s)
        for seed in seeds:
            entries = report.add(cluster, seed).timeline
            report.timeline = entries if keep_timeline else []
            if report.violated is not None and not report.violated.events:
                break  # the violation needs no fault, so every scenario would hit it
    signal.alarm(0)
    signal.signal(signal.SIGALRM, previous)
    if not report.histories:
        raise RelevoError("no scenario was completed", hint="increase --timeout if there are many instances or short intervals")
    return report


def _report(report: WorstCaseReport, planned: int) -> Iterator[str]:
    """Yield the lines of the report, the most serious first. ``planned`` is the number of scenarios requested."""
    violated = report.violated
    if violated is not None and not violated.events:
        yield f"These configurations are incompatible even without any fault: {violated.violation.text}."
        yield from _timeline(violated.timeline)
        yield "Run relevo pair FILE OTHER to find the inconsistent settings."
        return
    hours = (report.simulated_s + report.skipped_s) / 3600
    yield f"{', '.join(report.nodes)}: {hours:.0f} hours with {report.events} random faults"
    if report.histories < planned:
        yield f"Stopped after {report.histories} of {planned} scenarios; increase --timeout to run more."
    if violated is not None:
        yield f"\nVIOLATION in {report.violations} of {report.histories} scenarios: {violated.violation.text}."
        yield f"These faults from --seed {violated.seed} are enough to reproduce it:"
        yield from _timeline(violated.timeline)
    yield from _longest_periods(report)
    yield from _table_by_fault(report)
    yield from _caveats(report)


def _longest_periods(report: WorstCaseReport) -> Iterator[str]:
    for masters in OutageKind:
        if not any(longest.masters is masters for longest in report.longest):
            yield f"\nNo period {_PERIODS[masters]} was observed."  # "observed": a random search is not a proof
    for longest in report.longest:
        where = "while adverts are lost" if longest.adverts_lost else "while adverts arrive"
        lasted = _seconds(longest.lasts_s) + (", until the fault was fixed" if longest.until_mended else "")
        yield f"\nLongest period {_PERIODS[longest.masters]} {where}: {lasted} ({longest.instance}, --seed {longest.seed})"
        yield from _timeline(longest.timeline)


def _table_by_fault(report: WorstCaseReport) -> Iterator[str]:
    yield "\n" + _row("Longest period by fault", _PERIODS.values())
    causes = {fault.value: words.summary for fault, words in FAULT_TEXTS.items()} | {SEVERAL: "several faults at once"}
    for cause, words in causes.items():
        if cause in report.costs:
            yield _row(f"  {words}", map(_cost, report.costs[cause].values()))


def _row(head: str, cells: Iterable[str]) -> str:
    return (head.ljust(32) + "".join(cell.ljust(18) for cell in cells)).rstrip()


def _caveats(report: WorstCaseReport) -> Iterator[str]:
    """Yield the ways in which the simulation differs from real hosts."""
    skipped = report.skipped_s / (report.simulated_s + report.skipped_s)
    yield ""
    yield textwrap.fill(
        f"{_seconds(report.simulated_s)} were simulated packet by packet. {skipped:.2%} of the time was skipped, "
        "because a round of adverts that changes no state or timer would only repeat. The nodes' clocks are paused "
        "during skipped time, so the silent periods that they report exclude it, and state that normally expires after "
        "a few quiet minutes may persist.",
        WIDTH,
    )
    yield "\nThe simulation does not model"
    yield from (textwrap.fill(text, WIDTH, initial_indent="  - ", subsequent_indent="    ") for text in report.not_known)


def _timeline(entries: list[TimelineEntry], limit: int = TIMELINE_LINES) -> Iterator[str]:
    """Yield the last lines of a timeline, such as ``  2:46:07.250  lb1: crashes``."""
    if len(entries) > limit:
        yield f"  … {len(entries) - limit} earlier lines omitted"
    for entry in entries[max(0, len(entries) - limit) :]:
        minutes, milliseconds = divmod(round(entry.at * 1000), 60_000)
        yield f"  {minutes // 60}:{minutes % 60:02}:{milliseconds / 1000:06.3f}  {entry.node}: {entry.text}"


def _cost(cost: Cost) -> str:
    if cost.until_mended:  # the duration would only be that of the fault, which is random
        return "until fixed"
    return _seconds(cost.longest_s) if cost.longest_s else "-"


def _seconds(seconds: float) -> str:
    if seconds >= 120:
        return f"{seconds / 60:.0f} min" if seconds < 7200 else f"{seconds / 3600:.1f} hours"
    return f"{seconds * 1000:.0f} ms" if seconds < 0.1 else f"{seconds:.2f} s"
