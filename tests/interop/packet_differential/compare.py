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
from tests.interop.packet_differential.generate import Dialogue, Host, generate
from tests.interop.packet_differential.known_differences import Difference, differences, reason_of
from tests.interop.packet_differential.player import Play, Transcript, perform
from tests.uml.rig import Kernels

PLAYS_OF_A_KERNEL = 25
"""The guest is rebooted after this many batches, because its run time is limited."""


class Ipvs:
    """IPVS in user-mode Linux."""

    def __init__(self, kernel: str) -> None:
        self._kernel = kernel
        self._boot()

    def _boot(self) -> None:
        self._folder = tempfile.TemporaryDirectory(prefix="relevo-ipvs-")
        self._machine = Kernels(
            self._kernel, {"ipvs": [sys.executable, "-m", "tests.interop.packet_differential.player", self._folder.name]}
        )
        self._plays = 0

    def close(self) -> None:
        self._machine.close()
        self._folder.cleanup()

    def beside_ours(self, play: Play) -> list[tuple[Transcript, Transcript]]:
        """Return the transcripts of IPVS and of Relevo for each scenario."""
        if self._plays == PLAYS_OF_A_KERNEL:
            self.close()
            self._boot()
        folder = Path(self._folder.name)
        (folder / "request").write_bytes(msgspec.json.encode(play))
        (folder / "request").rename(folder / f"play-{self._plays}")
        answer = folder / f"transcripts-{self._plays}"
        self._plays += 1
        ours = asyncio.run(perform(EbpfPlane(ROOT / "relevo" / f"judged-{os.getpid()}", SMALL), play))
        while not answer.exists():
            assert not self._machine.has_ended("ipvs"), self._machine.wait("ipvs").output
            time.sleep(0.02)
        return list(zip(msgspec.json.decode(answer.read_bytes(), type=list[Transcript]), ours, strict=True))


@dataclass
class Report:
    """The amount compared, how often each known difference occurred, and one example of each kind of unexpected difference."""

    hosts: int = 0
    dialogues: int = 0
    steps: int = 0
    known: Counter[str] = field(default_factory=Counter)
    faults: dict[str, str] = field(default_factory=dict)

    def __str__(self) -> str:
        lines = [
            f"{self.hosts} hosts, {self.dialogues} scenarios, {self.steps} steps compared: {len(self.faults)} kinds of "
            "unexpected difference"
        ]
        lines += [f"{count:6} {reason}" for reason, count in self.known.most_common()]
        return "\n".join((*lines, *self.faults.values()))


def judge(ipvs: Ipvs, seeds: Iterable[int], count: int, most_faults: int, *, shrink: bool = True) -> Report:
    """Compare ``count`` scenarios on each seed's host, until ``most_faults`` kinds of unexpected difference are found."""
    report = Report()
    for seed in seeds:
        host, dialogues = generate(seed, count)
        report.hosts += 1
        for dialogue, (theirs, ours) in zip(dialogues, ipvs.beside_ours(Play(host, dialogues)), strict=True):
            fault, reasons, steps = _compare(host, dialogue, theirs, ours)
            report.dialogues += 1
            report.steps += steps
            report.known.update(reasons)
            if fault is None or fault.kind in report.faults:
                continue
            if least := _shrunk(ipvs, fault) if shrink else fault:
                report.faults[fault.kind] = f"\nseed {seed}, {least}"
            else:
                report.known[f"not reproduced in a slow run: {fault.kind}"] += 1
            if len(report.faults) >= most_faults:
                return report
    return report


def _compare(host: Host, dialogue: Dialogue, theirs: Transcript, ours: Transcript) -> tuple[Difference | None, list[str], int]:
    """Return the first unexpected difference, the known differences before it, and the number of steps compared."""
    reasons = []
    for difference in differences(host, dialogue, theirs, ours):
        reason = reason_of(difference)
        if reason is None:
            return difference, reasons, difference.at
        reasons.append(reason.row)
        if reason.lasts:  # the connection tables differ from here on
            return None, reasons, difference.at
    return None, reasons, len(dialogue.steps)


def _shrunk(ipvs: Ipvs, fault: Difference) -> Difference | None:
    """Shrink a difference to the fewest steps and host traits. Return ``None`` if a slow run does not reproduce it."""

    def first_with_it(host: Host, dialogues: list[Dialogue]) -> Difference | None:
        played = zip(dialogues, ipvs.beside_ours(Play(host, dialogues, slowly=True)), strict=True)
        faults = (_compare(host, dialogue, *transcripts)[0] for dialogue, transcripts in played)
        return next((other for other in faults if other is not None and other.kind == fault.kind), None)

    least = first_with_it(fault.host, [replace(fault.dialogue, steps=fault.dialogue.steps[: fault.at + 1])])
    if least is None:
        return None
    while smaller := first_with_it(least.host, _simpler(least.dialogue)):
        least = smaller
    for trait in fault.host:
        least = first_with_it(tuple(name for name in least.host if name != trait), [least.dialogue]) or least
    return least


def _simpler(dialogue: Dialogue) -> list[Dialogue]:
    """Return variants of a scenario without one client, some consecutive steps, or persistence, shortest first."""
    steps = dialogue.steps
    fewer = {tuple(step for step in steps if step.client != client) for client in range(3)}
    fewer |= {steps[:at] + steps[at + size :] for size in (1, 4) for at in range(len(steps))}
    shorter = [replace(dialogue, steps=rest) for rest in sorted(fewer - {steps, ()}, key=lambda rest: (len(rest), str(rest)))]
    return shorter + [replace(dialogue, persistent=False)] * dialogue.persistent
