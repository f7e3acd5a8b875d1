"""Connections that are lost when a node without a peer is restarted with SIGTERM, under a load of new and held connections."""

from __future__ import annotations

import contextlib
import time
from collections import Counter

from tests.netns.master_change.rig import PartitionablePair, Setup

from bench.measure import Series

RATE, HELD = 200, 1000


def measure(forwarding: str, rounds: int) -> None:
    outages = Series()
    with contextlib.closing(PartitionablePair(Setup(forwarding=forwarding, key=False, sync=""))) as rig:
        rig.preempt_by_start()
        time.sleep(3)  # the data plane may start after VRRP
        with rig.loaded(RATE, HELD) as result:
            time.sleep(1)
            for _ in range(rounds):
                stopped_at = time.monotonic()
                rig.a.stop()
                rig.preempt_by_start()
                outages.values.append(time.monotonic() - stopped_at)
                time.sleep(outages.values[-1] + 1)  # TCP's next retransmission may take as long as the outage
    lost = Counter(loss.error for loss in result.losses if loss.connected)
    refused = Counter(loss.error for loss in result.losses if not loss.connected)
    print(f"{forwarding}, {rounds} restarts of {outages.text('s')}")
    print(
        f"  {result.held} of {HELD} held, {result.completed} new; lost: {dict(lost)}; not connected: {dict(refused)}", flush=True
    )


def main(rounds: int = 20) -> None:
    for forwarding in ("NAT", "DR"):
        measure(forwarding, rounds)
