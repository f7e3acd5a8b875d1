"""Runs the same scenarios through IPVS and the eBPF data plane, and shrinks those that differ unexpectedly."""

from __future__ import annotations

import asyncio
import os
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

import msgspec
from msgspec.structs import asdict, replace

from relevo.planes.ebpf.plane import EbpfPlane
from relevo.planes.registry import BPF_FILE_SYSTEM
from tests.difference_usage import DifferenceUsage
from tests.ebpf.rig import SMALL
from tests.interop.packet_differential.generate import Host, Scenario, generate
from tests.interop.packet_differential.known_differences import LIMITS, Known
from tests.interop.packet_differential.packets import ReceivedPacket
from tests.interop.packet_differential.player import Batch, Transcript, run_batch
from tests.interop.packet_differential.reference import Expectation
from tests.support.kernel import Kernels, installed_kernel

KERNEL_MAGLEV_SIZE = 4093
BATCHES_PER_BOOT = 25
"""The guest is rebooted after this many batches, because its run time is limited."""


class Ipvs:
    """IPVS in user-mode Linux."""

    def __init__(self) -> None:
        self._boot()

    def _boot(self) -> None:
        self._directory = tempfile.TemporaryDirectory(prefix="relevo-ipvs-")
        self._guest = Kernels(
            installed_kernel(),
            {"ipvs": [sys.executable, "-m", "tests.interop.packet_differential.reference", self._directory.name]},
        )
        self._batches = 0

    def close(self) -> None:
        self._guest.close()
        self._directory.cleanup()

    def run_both(self, batch: Batch) -> list[tuple[Expectation, Transcript]]:
        """Return the results that IPVS implies, and those of Relevo, for each scenario."""
        if self._batches == BATCHES_PER_BOOT:
            self.close()
            self._boot()
        directory = Path(self._directory.name)
        (directory / "request").write_bytes(msgspec.json.encode(batch))
        (directory / "request").rename(directory / f"play-{self._batches}")
        result_file = directory / f"expectations-{self._batches}"
        self._batches += 1
        plane = EbpfPlane(BPF_FILE_SYSTEM / "relevo" / f"judged-{os.getpid()}", SMALL, maglev_size=KERNEL_MAGLEV_SIZE)
        ours = asyncio.run(run_batch(plane, batch))
        while not result_file.exists():
            assert not self._guest.has_ended("ipvs"), self._guest.wait("ipvs").output
            time.sleep(0.02)
        return list(zip(msgspec.json.decode(result_file.read_bytes(), type=list[Expectation]), ours, strict=True))


@dataclass(frozen=True)
class Difference:
    """The packets that were expected but missing, and the unexpected ones, after step ``at`` or in the connection table."""

    host: Host
    scenario: Scenario
    at: int
    missing: list[ReceivedPacket]
    unexpected: list[ReceivedPacket]

    @property
    def kind(self) -> str:
        """The category of the difference, which shrinking preserves."""
        missing, unexpected = (", ".join(sorted({seen.what for seen in side})) for side in (self.missing, self.unexpected))
        if missing == unexpected and len(self.missing) == len(self.unexpected) == 1:
            one, other = asdict(self.missing[0]), asdict(self.unexpected[0])
            return f"{missing} with different {' and '.join(name for name in one if one[name] != other[name])}"
        return f"expected {missing or 'nothing'}, got {unexpected or 'nothing'}"

    def __str__(self) -> str:
        lines = [f"{self.scenario} on a host with {', '.join(self.host) or 'default settings'}: {self.kind}"]
        lines += [f"  {step}" for step in self.scenario.steps[: self.at + 1]]
        lines += [
            f"    {name}: {seen}" for name, side in (("expected", self.missing), ("Relevo", self.unexpected)) for seen in side
        ]
        return "\n".join(lines)


@dataclass
class Report:
    """The amount compared, how often each known difference applied, and one example of each kind of unexpected difference."""

    steps: int = 0
    usage: DifferenceUsage = field(default_factory=lambda: DifferenceUsage("packet", LIMITS))
    unexpected: dict[str, str] = field(default_factory=dict)

    def __str__(self) -> str:
        summary = f"{self.steps} steps compared: {len(self.unexpected)} kinds of unexpected difference"
        return "\n".join((summary, str(self.usage), *self.unexpected.values()))


def compare_batches(ipvs: Ipvs, batches: Iterable[tuple[str, Batch]], max_kinds: int, *, shrink: bool = True) -> Report:
    """Compare the scenarios of named batches, until ``max_kinds`` kinds of unexpected difference are found."""
    report = Report()
    for name, batch in batches:
        for scenario, results in zip(batch.scenarios, ipvs.run_both(batch), strict=True):
            difference, known = compare(batch.host, scenario, *results)
            report.steps += len(scenario.steps)
            report.usage.add_case(known)
            if difference is None or difference.kind in report.unexpected:
                continue
            report.unexpected[difference.kind] = f"\n{name}, {_shrink(ipvs, difference) if shrink else difference}"
            if len(report.unexpected) >= max_kinds:
                return report
    return report


def random_batches(seeds: Iterable[int], count: int) -> Iterator[tuple[str, Batch]]:
    """Yield ``count`` scenarios for the host of each seed."""
    return ((f"seed {seed}", Batch(*generate(seed, count))) for seed in seeds)


def compare(host: Host, scenario: Scenario, expected: Expectation, ours: Transcript) -> tuple[Difference | None, set[Known]]:
    """Return the first unexpected difference, and the known differences before it."""
    known: set[Known] = set()
    for at, (outcomes, seen) in enumerate(zip(expected, ours, strict=True)):
        outcome = next((outcome for outcome in outcomes if outcome.packets == seen), None)
        if outcome is None:
            one, other = Counter(outcomes[0].packets), Counter(seen)
            return Difference(host, scenario, at, [*(one - other).elements()], [*(other - one).elements()]), known
        known.update(outcome.known)
    return None, known


def _shrink(ipvs: Ipvs, difference: Difference) -> Difference:
    """Shrink a difference to the fewest steps and host traits. One that does not occur again is returned as it is."""

    def first_reproduction(host: Host, scenarios: list[Scenario]) -> Difference | None:
        results = zip(scenarios, ipvs.run_both(Batch(host, scenarios)), strict=True)
        found = (compare(host, scenario, *both)[0] for scenario, both in results)
        return next((other for other in found if other is not None and other.kind == difference.kind), None)

    smallest = replace(difference.scenario, steps=difference.scenario.steps[: difference.at + 1])
    smallest = first_reproduction(difference.host, [smallest])
    if smallest is None:
        return difference
    while smaller := first_reproduction(smallest.host, _simpler(smallest.scenario)):
        smallest = smaller
    for trait in difference.host:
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
