"""New connections per second through the eBPF data plane, compared with nftables DNAT and, if the kernel has it, IPVS.

Each TCP connection exchanges one byte and closes (TCP_CRR). The endpoints account for most of that time, as a direct link between
them without a director shows. Each UDP datagram is the first of its flow, and is sent without a socket if the kernel supports
that. The paths are measured alternately.
"""

from __future__ import annotations

import contextlib
import sys

from bench import datagrams
from bench.forwarding import enable_ip_forwarding
from bench.forwarding_paths import PATHS, Service, has_ipvs
from bench.measure import HEADER, Comparison, print_table, round_order, save
from bench.rig import SERVERS, VIP, RoutedNetwork
from bench.xdp_live_frames import compile_native
from relevo.model import Protocol

SECONDS = 3
CONCURRENCY = 32
DIRECT_LINK = ("10.9.0.1", "10.9.0.2")
DATAGRAMS = 200_000


def add_direct_link(rig: RoutedNetwork) -> None:
    """Connect the client directly to a server."""
    rig.hosts["client"].add_veth("x0", rig.hosts["server-1"], "x1")
    rig.hosts["client"].ip(f"address add {DIRECT_LINK[0]}/24 dev x0")
    rig.hosts["server-1"].ip(f"address add {DIRECT_LINK[1]}/24 dev x1")


def measure_crr(rig: RoutedNetwork, peers: list[str], rounds: int) -> dict[str, list[float]]:
    """Return connections per second for each path. Each has its own port, as a TIME_WAIT socket rejects another's timestamps."""
    add_direct_link(rig)
    program = str(compile_native("crr"))
    rates: dict[str, list[float]] = {path: [] for path in ("Relevo", *peers, "plain routing", "direct link")}
    ports = {path: 7000 + number for number, path in enumerate(rates)}
    for port in ports.values():
        rig.start("server-1", [program, "serve", str(port)])
    addresses = {"plain routing": SERVERS[0], "direct link": DIRECT_LINK[1]}
    for number in range(rounds):
        for path in round_order(rates, number):
            service = Service(Protocol.TCP, ports[path], SERVERS[:1], ports[path])
            with PATHS[path](rig, [service]) if path in PATHS else contextlib.nullcontext():
                argv = [program, "ask", addresses.get(path, VIP), str(ports[path]), str(SECONDS), str(CONCURRENCY)]
                rates[path].append(float(rig.run("client", argv, timeout=900)))
            print(f"  TCP_CRR, {path}: {rates[path][-1]:.0f}/s", file=sys.stderr, flush=True)
    return rates


def compare(name: str, rates: dict[str, list[float]], target: str) -> list[Comparison]:
    """Compare Relevo, which is the first path, with each of the others."""
    comparisons = []
    for peer in [*rates][1:]:
        comparison = Comparison(name, "/s", peer, target if peer in PATHS else "none")
        comparison.ours.values, comparison.theirs.values = rates["Relevo"], rates[peer]
        comparisons.append(comparison)
    return comparisons


def main(rounds: int = 7) -> None:
    peers = ["nftables", *(["IPVS"] if has_ipvs() else [])]
    rig = RoutedNetwork(big=False)
    try:
        enable_ip_forwarding(rig)
        comparisons = compare("TCP connections (CRR)", measure_crr(rig, peers, rounds), "≥ 1.2")
        try:
            comparisons += compare("UDP flows", datagrams.rates(rig, peers, rounds, DATAGRAMS, new_flows=True), "≥ 1.5")
        except OSError as error:
            print(
                f"connections: skipping UDP, because this kernel cannot send live frames from BPF test runs: {error.strerror}",
                file=sys.stderr,
            )
    finally:
        rig.close()
    print_table("New connections through the eBPF data plane", [c.row() for c in comparisons], HEADER)
    save("connections", comparisons)


if __name__ == "__main__":
    main()
