"""``python -m tests.deployments.soak``: run the rounds of the given seeds, and report invariant violations.

Results go to standard output, and progress to standard error. The exit status is 0 without violations, 1 with violations, and 2
for an invalid command line.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path

from relevo.lab.client import Prober
from relevo.lab.namespaces import unavailable_reason
from relevo.planes import ebpf
from tests.deployments.soak import invariants
from tests.deployments.soak.faults import Injection
from tests.deployments.soak.plan import Round, rounds
from tests.deployments.soak.rig import SERVICES, Process, SoakCluster

INJECTED_BUGS = Path(__file__).parent / "injected_bugs"
PROBE_S = 0.05


@dataclass(slots=True)
class Report:
    """The results of one seed."""

    rounds: int = 0
    faults: Counter[str] = field(default_factory=Counter)
    conditions: Counter[str] = field(default_factory=Counter)
    violations: list[str] = field(default_factory=list)
    held: int = 0
    lost: int = 0
    """Lost connections, including those that a round is allowed to lose."""
    longest_gap_s: float = 0.0
    settled_s: float = 0.0
    memory: dict[str, tuple[int, int]] = field(default_factory=dict)
    """For each process role, the first measured and the peak memory use in kB."""


class Soak:
    """Runs the rounds of a seed on one cluster, which is rebuilt after a violation."""

    def __init__(self, seed: int, plane: str, settle_s: float) -> None:
        self.seed, self.plane, self._settle_s = seed, plane, settle_s
        self.report = Report()
        self._rig: SoakCluster | None = None
        self._stack = contextlib.ExitStack()
        self._samples: list[list[dict[str, Process]]] = [[], []]

    def run(self, chosen: Iterator[Round], until: float) -> Report:
        """Run rounds until the deadline."""
        try:
            previous = None
            for each in chosen:
                if time.monotonic() > until:
                    break
                self._log_progress(str(each))
                found, previous = self._round(each, previous), each
                self.report.rounds += 1
                self.report.faults.update(fault.kind.name for fault in each.faults)
                for violation in found:
                    self.report.violations.append(f"seed {self.seed} {each}: {violation}")
                    self._log_progress(f"VIOLATION: {violation}")
                if found:
                    self._keep_logs(each)
                    self._close()
        finally:
            self._close()
        return self.report

    def _log_progress(self, text: str) -> None:
        print(f"[seed {self.seed}] {text}", file=sys.stderr, flush=True)

    def _keep_logs(self, done: Round) -> None:
        assert self._rig is not None
        directory = Path("build/soak")
        directory.mkdir(parents=True, exist_ok=True)
        (directory / f"seed-{self.seed}-round-{done.number}.log").write_text(self._rig.logs())

    def _close(self) -> None:
        self._stack.close()
        self._rig = None
        self._samples = [[], []]

    def _cluster(self) -> tuple[SoakCluster, list[str]]:
        if self._rig is None:
            directory = Path(self._stack.enter_context(tempfile.TemporaryDirectory(prefix="relevo-soak-")))
            self._rig = SoakCluster(directory, self.seed, self.plane)
            self._stack.callback(self._rig.close)
            self._rig.start()
            return self._rig, self._settle(self._rig)
        return self._rig, []

    def _settle(self, rig: SoakCluster) -> list[str]:
        """Wait until the cluster has recovered and stays healthy for a full health check cycle."""
        begun = time.monotonic()
        healthy_since = None
        while healthy_since is None or time.monotonic() - healthy_since < invariants.STABLE_S:
            found = invariants.deviations(rig)
            if found and time.monotonic() - begun > self._settle_s:
                return [f"{each} ({self._settle_s:.0f} s after the last fault was reverted)" for each in found]
            healthy_since = None if found else healthy_since or time.monotonic()
            time.sleep(0.1)
        self.report.settled_s = max(self.report.settled_s, healthy_since - begun)
        return []

    def _round(self, current: Round, previous: Round | None) -> list[str]:
        rig, found = self._cluster()
        if found:
            return [f"at the start: {each}" for each in found]
        rig.hold()
        self.report.held += sum(map(len, rig.held.values()))
        before, begun = invariants.transitions(rig), time.time()
        with contextlib.ExitStack() as stack:
            probes = {
                name: stack.enter_context(Prober(rig.client, service, PROBE_S).running()) for name, service in SERVICES.items()
            }
            self._inject_faults(rig, current)
            deviations = self._settle(rig)
            time.sleep(2 * PROBE_S)
        for name, seen in probes.items():
            gap_s = seen.longest_gap_s()
            self.report.longest_gap_s = max(self.report.longest_gap_s, gap_s)
            if gap_s > invariants.longest_gap_s(current):
                found.append(f"{name} without a response for {gap_s:.1f} s")
        if deviations:  # the remaining checks need a cluster that has recovered
            return deviations + found
        for lost in rig.lost():
            self.report.lost += 1
            if not invariants.may_lose(current, self.plane, lost):
                found.append(f"a held connection was lost: {lost}")
        if not current.moves_vips and invariants.transitions(rig) != before:
            found.append("a VRRP instance changed state unexpectedly")
        if not current.moves_vips:
            found += [f"peer event although both directors are up: {each}" for each in rig.peer_events(begun)]
        for event in rig.problems(begun):
            self.report.conditions[invariants.kind_of(event)] += 1
            found += (
                [f"spurious problem: {event.name} {event.reason}"] if invariants.is_spurious(event, current, previous) else []
            )
        logs = rig.logs()
        found += [f"{word} in the log" for word in ("Traceback", "exception was never retrieved") if word in logs]
        return found + self._measure(rig, current)

    def _inject_faults(self, rig: SoakCluster, current: Round) -> None:
        """Inject and revert the faults of a round at their scheduled times."""
        injections = [Injection(rig, fault) for fault in current.faults]
        steps = [(each.fault.at_s, each.inject) for each in injections]
        steps += [(each.fault.at_s + each.fault.lasts_s, each.revert) for each in injections]
        begun = time.monotonic()
        for at_s, step in sorted(steps, key=lambda each: each[0]):
            time.sleep(max(0.0, begun + at_s - time.monotonic()))
            step()
        rig.await_command()

    def _measure(self, rig: SoakCluster, done: Round) -> list[str]:
        found = []
        for number, samples in enumerate(self._samples):
            if not done.gentle:
                samples.clear()
                continue
            samples.append(rig.processes(number))
            for role, process in samples[-1].items():
                first, last = self.report.memory.get(role, (process.memory_kb, 0))
                self.report.memory[role] = (first, max(last, process.memory_kb))
            found += [f"director-{number + 1}: {each}" for each in invariants.growth(samples)]
        return found


def numbers(text: str) -> list[int]:
    """Parse a list of ranges such as ``1,3-5``."""
    parts = [part.partition("-") for part in text.split(",")]
    return [number for first, _, last in parts for number in range(int(first), int(last or first) + 1)]


def plane_of(seed: int) -> str:
    """Alternate between the data planes; without eBPF, always use the proxy."""
    return "proxy" if seed % 2 == 0 or ebpf.unavailable_reason() else "ebpf"


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="make soak SOAK=", description="inject random faults and check that the cluster recovers"
    )
    parser.add_argument("--seeds", type=numbers, default=[1], help="e.g. 1,3-5; odd seeds use ebpf, even seeds use proxy")
    parser.add_argument("--minutes", type=float, default=10.0, help="duration per seed")
    parser.add_argument("--rounds", type=numbers, help="run only these rounds of each seed")
    parser.add_argument("--plane", choices=("ebpf", "proxy"), help="use this data plane for all seeds")
    parser.add_argument("--settle", type=float, default=invariants.SETTLE_S, help="seconds within which the cluster must recover")
    parser.add_argument("--break", dest="breakage", default="", help="inject a bug from tests/deployments/soak/injected_bugs")
    options = parser.parse_args()
    reason = unavailable_reason() or ("" if os.geteuid() == 0 else "root is required")
    if reason:
        print(f"soak: cannot create network namespaces: {reason}", file=sys.stderr)
        return 1
    if options.breakage:
        os.environ["RELEVO_BREAKAGE"], os.environ["PYTHONPATH"] = options.breakage, str(INJECTED_BUGS)
    failed = False
    for seed in options.seeds:
        plane = options.plane or plane_of(seed)
        chosen = rounds(seed)
        if options.rounds:
            chosen = islice((each for each in chosen if each.number in options.rounds), len(set(options.rounds)))
        report = Soak(seed, plane, options.settle).run(chosen, time.monotonic() + 60 * options.minutes)
        failed |= bool(report.violations)
        print_report(seed, plane, report)
    return int(failed)


def print_report(seed: int, plane: str, report: Report) -> None:
    print(
        f"seed {seed}, {plane}: {report.rounds} rounds, {report.faults.total()} faults, {len(report.violations)} violations; "
        f"{report.held} connections held, {report.lost} lost where that was allowed; longest outage "
        f"{report.longest_gap_s:.2f} s; slowest recovery after the last fault {report.settled_s:.1f} s"
    )
    print("  " + ", ".join(f"{name} {count}" for name, count in sorted(report.faults.items())))
    print("  problems: " + (", ".join(f"{kind} {count}" for kind, count in sorted(report.conditions.items())) or "none"))
    for role, (first, largest) in report.memory.items():
        print(f"  {role}: {first} kB initially, {largest} kB peak")
    for violation in report.violations:
        print(f"  {violation}")


if __name__ == "__main__":
    sys.exit(main())
