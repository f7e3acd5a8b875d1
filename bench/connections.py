"""New connections per second through the eBPF data plane, compared with nftables DNAT and, if the kernel has it, IPVS.

Each TCP connection exchanges one byte and closes (TCP_CRR). The endpoints account for most of that time, as a direct link between
them without a director shows. Each UDP datagram is the first of its flow, and is sent without a socket if the kernel supports
that. The paths are measured alternately.
"""

from __future__ import annotations

import contextlib
import sys

from bench import datagrams
from bench.forwarding import allow_forwarding
from bench.forwarding_paths import WAYS, Service, has_ipvs
from bench.measure import HEADER, Comparison, in_turn, save, show
from bench.rig import SERVERS, VIP, Rig
from bench.xdp_live_frames import native
from relevo.lab.namespaces import bring_up, index_of, netlink
from relevo.model import Protocol

SECONDS = 3
AT_ONCE = 32
CABLE = ("10.9.0.1", "10.9.0.2")
DATAGRAMS = 200_000


def lay_cable(rig: Rig) -> None:
    """Connect the client directly to a server."""
    with rig.inside("client"), netlink() as ip:
        ip.link("add", ifname="x0", kind="veth", peer={"ifname": "x1", "net_ns_fd": rig.space("server-1")})
    for space, name, address in (("client", "x0", CABLE[0]), ("server-1", "x1", CABLE[1])):
        with rig.inside(space), netlink() as ip:
            ip.addr("add", index=index_of(ip, name), address=address, prefixlen=24)
            bring_up(ip, name)


def exchanges(rig: Rig, peers: list[str], rounds: int) -> dict[str, list[float]]:
    """Return connections per second for each path. Each has its own port, as a TIME_WAIT socket rejects another's timestamps."""
    lay_cable(rig)
    program = str(native("crr"))
    rates: dict[str, list[float]] = {way: [] for way in ("Relevo", *peers, "plain routing", "direct link")}
    ports = {way: 7000 + number for number, way in enumerate(rates)}
    for port in ports.values():
        rig.start("server-1", [program, "serve", str(port)])
    addresses = {"plain routing": SERVERS[0], "direct link": CABLE[1]}
    for number in range(rounds):
        for way in in_turn(rates, number):
            service = Service(Protocol.TCP, ports[way], SERVERS[:1], ports[way])
            with WAYS[way](rig, [service]) if way in WAYS else contextlib.nullcontext():
                argv = [program, "ask", addresses.get(way, VIP), str(ports[way]), str(SECONDS), str(AT_ONCE)]
                rates[way].append(float(rig.ask("client", argv, timeout=900)))
            print(f"  TCP_CRR, {way}: {rates[way][-1]:.0f}/s", file=sys.stderr, flush=True)
    return rates


def compared(name: str, rates: dict[str, list[float]], bar: str) -> list[Comparison]:
    """Compare Relevo, which is the first path, with each of the others."""
    comparisons = []
    for peer in [*rates][1:]:
        comparison = Comparison(name, "/s", peer, bar if peer in WAYS else "none")
        comparison.ours.values, comparison.theirs.values = rates["Relevo"], rates[peer]
        comparisons.append(comparison)
    return comparisons


def main(rounds: int = 7) -> None:
    peers = ["nftables", *(["IPVS"] if has_ipvs() else [])]
    rig = Rig(big=False)
    try:
        allow_forwarding(rig)
        comparisons = compared("TCP connections (CRR)", exchanges(rig, peers, rounds), "≥ 1.2")
        try:
            comparisons += compared("UDP flows", datagrams.rates(rig, peers, rounds, DATAGRAMS, fresh=True), "≥ 1.5")
        except OSError as error:
            print(
                f"connections: skipping UDP, because this kernel cannot send live frames from BPF test runs: {error.strerror}",
                file=sys.stderr,
            )
    finally:
        rig.close()
    show("New connections through the eBPF data plane", [c.row() for c in comparisons], HEADER)
    save("connections", comparisons)


if __name__ == "__main__":
    main()
