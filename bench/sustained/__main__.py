"""Sustained traffic from 100,000 client addresses through a synchronised pair, compared with nftables DNAT and IPVS.

Run it as root. IPVS is measured only if the kernel has it.
"""

from __future__ import annotations

import argparse

from bench.forwarding_paths import has_ipvs
from bench.sustained import addresses, load
from bench.sustained.pair import Pair

METHODS, PATHS = ("NAT", "DR", "TUN"), ("ebpf", "nftables", "ipvs")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--forwarding", nargs="+", choices=METHODS, default=METHODS)
    parser.add_argument("--path", nargs="+", choices=PATHS, default=PATHS)
    parser.add_argument("--rate", type=int, default=20_000, help="new connections per second")
    parser.add_argument("--seconds", type=float, default=300.0, help="duration of the steady load")
    parser.add_argument("--no-key", action="store_true", help="use unauthenticated sync on ebpf too")
    parser.add_argument("--addresses", action="store_true", help="only compare the time per packet with that for one address")
    options = parser.parse_args()
    for forwarding in options.forwarding:
        if options.addresses:
            addresses.run(forwarding)
            continue
        for path in options.path:
            print(f"{path}, {forwarding}", flush=True)
            if (path == "nftables" and forwarding != "NAT") or (path == "ipvs" and not has_ipvs()):
                print("  not available")
                continue
            with Pair(path, forwarding, key=not options.no_key) as pair:
                load.run(pair, options.rate, options.seconds)


if __name__ == "__main__":
    main()
