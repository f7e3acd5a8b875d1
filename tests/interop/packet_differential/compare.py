"""Runs the same scenarios through IPVS and the eBPF data plane, and shrinks those that differ unexpectedly."""

from __future__ import annotations

import asyncio
import os
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

import msgspec
from msgspec.structs import replace

from relevo.planes.ebpf.pins import ROOT
from relevo.planes.ebpf.plane import EbpfPlane
from tests.ebpf.rig import SMALL
from tests.interop.packet_differential.generate import Host, Scenario, generate
from tests.interop.packet_differential.known_differences import Difference, differences, find_known
from tests.interop.packet_differential.player import Batch, Transcript, run_batch
from tests.uml.rig import Kernels

KERNEL_MAGLEV_SIZE = 4093
BATCHES_PER_BOOT = 25
"""The guest is rebooted after this many batches, because its run time is limited."""


class Ipvs:
    """IPVS in user-mode Linux."""

    def __init__(self, kernel: str) -> None:
        self._kernel = kernel
        self._boot()

    def _boot(self) -> None:
        self._directory = tempfile.TemporaryDirectory(prefix="relevo-ipvs-")
        self._guest = Kernels(
            self._kernel, {"ipvs": [sys.executable, "-m", "tests.interop.packet_differential.player", self._directory.name]}
        )
        self._batches = 0

    def close(self) -> None:
        self._guest.close()
        self._directory.cleanup()

    def run_both(self, batch: Batch) -> list[tuple[Transcript, Transcript]]:
        """Return the transcripts of IPVS and of Relevo for each scenario."""
        if self._batches == BATCHES_PER_BOOT:
            self.close()
            self._boot()
        directory = Path(self._directory.name)
        (directory / "request").write_bytes(msgspec.json.encode(batch))
        (directory / "request").rename(directory / f"play-{self._batches}")
        result_file = directory / f"transcripts-{self._batches}"
        self._batches += 1
        plane = EbpfPlane(ROOT / "relevo" / f"judged-{os.getpid()}", SMALL, maglev_size=KERNEL_MAGLEV_SIZE)
        ours = asyncio.run(run_batch(plane, batch))
        while not result_file.exists():
            assert not self._guest.has_ended("ipvs"), self._guest.wait("ipvs").output
            time.sleep(0.02)
        return list(zip(msgspec.json.decode(result_file.read_bytes(), type=list[Transcript]), ours, strict=True))


@dataclass
class Report:
    """The amount compared, how often each known difference occurred, and one example of each kind of unexpected difference."""

    hosts: int = 0
    scenarios: int = 0
    steps: int = 0
    known: Counter[str] = field(default_factory=Counter)
    unexpected: dict[str, str] = field(default_factory=dict)

    def __str__(self) -> str:
        lines = [
            f"{self.hosts} hosts, {self.scenarios} scenarios, {self.steps} steps compared: {len(self.unexpected)} kinds of "
            "unexpected difference"
        ]
        lines += [f"{count:6} {reason}" for reason, count in self.known.most_common()]
        return "\n".join((*lines, *self.unexpected.values()))


def compare_seeds(ipvs: Ipvs, seeds: Iterable[int], count: int, max_kinds: int, *, shrink: bool = True) -> Report:
    """Compare ``count`` scenarios on each seed's host, until ``max_kinds`` kinds of unexpected difference are found."""
    report = Report()
    for seed in seeds:
        host, scenarios = generate(seed, count)
        report.hosts += 1
        for scenario, (theirs, ours) in zip(scenarios, ipvs.run_both(Batch(host, scenarios)), strict=True):
            mismatch, reasons, steps = _compare(host, scenario, theirs, ours)
            report.scenarios += 1
            report.steps += steps
            report.known.update(reasons)
            if mismatch is None or mismatch.kind in report.unexpected:
                continue
            if smallest := _shrink(ipvs, mismatch) if shrink else mismatch:
                report.unexpected[mismatch.kind] = f"\nseed {seed}, {smallest}"
            else:
                report.known[f"not reproduced in a slow run: {mismatch.kind}"] += 1
            if len(report.unexpected) >= max_kinds:
                return report
    return report


def _compare(host: Host, scenario: Scenario, theirs: Transcript, ours: Transcript) -> tuple[Difference | None, list[str], int]:
    """Return the first unexpected difference, the known differences before it, and the number of steps compared."""
    reasons = []
    for difference in differences(host, scenario, theirs, ours):
        reason = find_known(difference)
        if reason is None:
            return difference, reasons, difference.at
        reasons.append(reason.row)
        if reason.ends_comparison:  # the connection tables differ from here on
            return None, reasons, difference.at
    return None, reasons, len(scenario.steps)


def _shrink(ipvs: Ipvs, mismatch: Difference) -> Difference | None:
    """Shrink a difference to the fewest steps and host traits. Return ``None`` if a slow run does not reproduce it."""

    def first_reproduction(host: Host, scenarios: list[Scenario]) -> Difference | None:
        results = zip(scenarios, ipvs.run_both(Batch(host, scenarios, slowly=True)), strict=True)
        mismatches = (_compare(host, scenario, *transcripts)[0] for scenario, transcripts in results)
        return next((other for other in mismatches if other is not None and other.kind == mismatch.kind), None)

    smallest = first_reproduction(mismatch.host, [replace(mismatch.scenario, steps=mismatch.scenario.steps[: mismatch.at + 1])])
    if smallest is None:
        return None
    while smaller := first_reproduction(smallest.host, _simpler(smallest.scenario)):
        smallest = smaller
    for trait in mismatch.host:
        smallest = first_reproduction(tuple(name for name in smallest.host if name != trait), [smallest.scenario]) or smallest
    return smallest


def _simpler(scenario: Scenario) -> list[Scenario]:
    """Return variants of a scenario without one client, some consecutive steps, or one feature, shortest first."""
    steps = scenario.steps
    fewer = {tuple(step for step in steps if step.client != client) for client in range(3)}
    fewer |= {steps[:at] + steps[at + size :] for size in (1, 4) for at in range(len(steps))}
    shorter = [replace(scenario, steps=rest) for rest in sorted(fewer - {steps, ()}, key=lambda rest: (len(rest), str(rest)))]
    plain = {"persistent": False, "last_port": 0, "own_address": False, "mixed_versions": False, "narrow_paths": False}
    return shorter + [replace(scenario, **{name: value}) for name, value in plain.items() if getattr(scenario, name)]
