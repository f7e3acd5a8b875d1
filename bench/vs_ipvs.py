"""The eBPF data plane compared with IPVS. Run as root on an otherwise idle host whose kernel supports both.

    python -m bench.vs_ipvs [--rounds N] [--instructions]

Use ``--instructions`` in a guest whose clock advances one nanosecond per instruction (QEMU's ``-icount shift=0`` with one CPU).
The cost that a path adds to plain routing is then exact, regardless of the load on the host.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
import sys

from bench import datagrams
from bench.forwarding import enable_ip_forwarding
from bench.forwarding_paths import PATHS, Service, has_ipvs
from bench.measure import round_order
from bench.rig import DIRECT_PORT, SERVERS, THIRD_PORT, VIP, RoutedNetwork
from relevo.model import Protocol

KINDS = {"keep": "keep-alive requests/s", "close": "requests/s, one connection per request"}
PORTS = {"IPVS": THIRD_PORT, "Relevo": 80}


def measure(rig: RoutedNetwork, rounds: int, seconds: int) -> dict[str, dict[str, list[float]]]:
    """Measure each kind of request on each path. Every path has one server, because plain routing has only one."""
    values: dict[str, dict[str, list[float]]] = {path: {kind: [] for kind in KINDS} for path in ("routing", *PORTS)}
    for number in range(rounds):
        for path in round_order(values, number):
            with contextlib.ExitStack() as stack:
                url = f"http://{SERVERS[0]}:{DIRECT_PORT}"
                if path in PORTS:
                    port = PORTS[path]
                    stack.enter_context(PATHS[path](rig, [Service(Protocol.TCP, port, SERVERS[:1], port)]))
                    url = f"http://{VIP}:{port}"
                for kind, rates in values[path].items():
                    rates.append(rig.requests_per_s(url, seconds, close=kind == "close"))
                    print(f"  {path} {kind}: {rates[-1]:.0f}/s", file=sys.stderr, flush=True)
    return values


def show_instructions(median: dict[str, dict[str, float]]) -> None:
    for kind in KINDS:
        cost = {path: 1e9 / median[path][kind] for path in median}  # 10⁹ instructions per guest second
        added = {path: cost[path] - cost["routing"] for path in PORTS}
        print(f"  instructions per request ({kind}): " + ", ".join(f"{path} {cost[path]:.0f}" for path in cost), end="")
        print(f"; added: IPVS {added['IPVS']:.0f}, Relevo {added['Relevo']:.0f}, ratio {added['Relevo'] / added['IPVS']:.3f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=3)
    parser.add_argument("--packets", type=int, default=200_000)
    parser.add_argument("--instructions", action="store_true")
    options = parser.parse_args()
    if os.geteuid() != 0 or not has_ipvs():
        sys.exit("this benchmark requires root and IPVS")
    rig = RoutedNetwork(big=False)
    try:
        enable_ip_forwarding(rig)
        rig.start_nginx()
        values = measure(rig, options.rounds, options.seconds)
        rates = {} if options.instructions else datagrams.rates(rig, ["IPVS"], options.rounds, options.packets, new_flows=False)
    finally:
        rig.close()
    median = {path: {kind: statistics.median(rounds) for kind, rounds in kinds.items()} for path, kinds in values.items()}
    print(f"\nkernel {os.uname().release}, medians of {options.rounds}, alternating")
    for kind, name in KINDS.items():
        print(f"  {name}: " + ", ".join(f"{path} {median[path][kind]:.0f}" for path in median), end="")
        print(f"; Relevo ÷ IPVS {median['Relevo'][kind] / median['IPVS'][kind]:.3f}")
    if options.instructions:
        show_instructions(median)
    if rates:
        small = {path: statistics.median(rounds) for path, rounds in rates.items()}
        print(f"  small UDP packets/s: {small}; ratio {small['Relevo'] / small['IPVS']:.2f}")


if __name__ == "__main__":
    main()
