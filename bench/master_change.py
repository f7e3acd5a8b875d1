"""Connections that are lost when the master changes, under a load of new and held connections.

``python -m bench.master_change --help`` lists the options for other setups. For the ``ipvs`` data plane on a host without IPVS,
``--user-mode`` runs the benchmark in a user-mode kernel.
"""

from __future__ import annotations

import argparse
import contextlib
import sys
import time
from collections import Counter
from collections.abc import Sequence

from tests.netns.master_change.load import Loss
from tests.netns.master_change.rig import UNSYNCED_S, PartitionablePair, Setup, is_cut_off
from tests.support.daemon import RELEVO
from tests.support.kernel import run_with_ipvs

CHANGES = ("failover", "restart", "priority", "partition")
"""A restart is a graceful stop of the master, followed by its start and preemption."""
BETWEEN_S = (0.5, 0.5, 3.5)
"""The pauses between changes, in turn. The long one lets the handover end, and the short ones make two of them overlap."""
PARTITION_S = (1.0, 4.0)
"""The lengths of partitions, in turn. Only in the longer one do the sync peers time out."""


def _summary(losses: Sequence[Loss]) -> str:
    kinds = Counter(f"{loss.error}{' (held)' * loss.held}" for loss in losses)
    return f"{len(losses)} lost" + "".join(f", {count} {kind}" for kind, count in kinds.items())


def measure(rig: PartitionablePair, change: str, rounds: int, rate: int, held: int) -> int:
    """Print the losses over ``rounds`` changes of one kind; return their number. Node ``a`` is master before and afterwards."""
    cuts: list[float] = []
    rounds += rounds % 2 if change in ("failover", "priority") else 0
    with rig.loaded(rate, held) as result:
        started = time.monotonic()
        for number in range(rounds):
            time.sleep(BETWEEN_S[-1 if change == "partition" else number % len(BETWEEN_S)])
            if change == "failover":
                rig.fail_over()
            elif change == "priority":
                rig.preempt_by_priority()
            elif change == "partition":
                cuts.append(rig.partition(PARTITION_S[number % len(PARTITION_S)]))
            else:
                rig.stop_master()
                rig.preempt_by_start()
        time.sleep(BETWEEN_S[0])
        elapsed = time.monotonic() - started
    losses = [loss for loss in result.losses if not is_cut_off(loss, cuts, UNSYNCED_S[rig.setup.plane])]
    opened = result.completed + sum(not loss.held for loss in result.losses)
    line = f"  {rounds} x {change}: {_summary(losses)}; {opened} new at {opened / elapsed:.0f}/s, {result.held} of {held} held"
    if cuts:
        line += f"; cut off before their first sync: {len(result.losses) - len(losses)}"
    print(line, flush=True)
    for loss in losses[:3]:
        opened_s, failed_s = loss.opened_at - started, loss.failed_at - started
        print(f"    {loss.client}:{loss.port} opened at {opened_s:.3f} s, failed at {failed_s:.3f} s")
    return len(losses)


def run(setup: Setup, changes: Sequence[str], rounds: int, rate: int, held: int) -> int:
    extras = [name for name in ("key", "directors", "vmac", "ipv6", "fwmark") if getattr(setup, name)]
    print(", ".join([setup.plane, setup.forwarding, *extras]), flush=True)
    with contextlib.closing(PartitionablePair(setup)) as rig:
        rig.start()
        return sum(measure(rig, change, -(-rounds // 2) if change == "partition" else rounds, rate, held) for change in changes)


def main(rounds: int) -> None:
    for forwarding in ("NAT", "DR"):
        run(Setup(forwarding=forwarding), CHANGES, rounds, 1000, 1000)


def _run_in_user_mode_kernel(arguments: list[str]) -> int:
    result = run_with_ipvs([sys.executable, "-m", "bench.master_change", *arguments])
    print(result.output, end="")
    return result.status


def _command_line() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("changes", nargs="*", metavar="CHANGE", help=f"any of {', '.join(CHANGES)}; default: all")
    parser.add_argument("--plane", choices=("ebpf", "ipvs"), default="ebpf")
    parser.add_argument("--forwarding", choices=("NAT", "DR"), default="NAT")
    for flag in ("--no-key", "--directors", "--vmac", "--ipv6", "--fwmark", "--user-mode"):
        parser.add_argument(flag, action="store_true")
    parser.add_argument("--rounds", type=int, default=20, help="changes of each kind; half as many partitions")
    parser.add_argument("--rate", type=int, default=1000, help="new connections per second")
    parser.add_argument("--held", type=int, default=1000)
    parser.add_argument("--advert-int", type=float, default=Setup.advert_s)
    parser.add_argument("--program", action="append", default=[], help="another relevo command for node a; repeat it for b")
    options = parser.parse_args()
    if unknown := set(options.changes) - set(CHANGES):
        parser.error(f"unknown change: {', '.join(unknown)}")
    if options.user_mode:
        return _run_in_user_mode_kernel([argument for argument in sys.argv[1:] if argument != "--user-mode"])
    first, second, *_ = [*((program,) for program in options.program), RELEVO, RELEVO]
    setup = Setup(
        plane=options.plane,
        forwarding=options.forwarding,
        key=options.plane == "ebpf" and not options.no_key,
        directors=options.directors,
        vmac=options.vmac,
        ipv6=options.ipv6,
        fwmark=options.fwmark,
        advert_s=options.advert_int,
        programs=(first, second),
    )
    return int(run(setup, options.changes or CHANGES, options.rounds, options.rate, options.held) > 0)


if __name__ == "__main__":
    sys.exit(_command_line())
