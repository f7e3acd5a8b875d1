"""python -m tests.deployments.node_faults.stray_traffic forged|scan SOURCE VIP: send SYNs that no client sends."""

import random
import socket
import sys
import time

from relevo.model import Endpoint
from relevo.wire import tcp

DURATION_S, PAUSE_S = 15.0, 0.02


def main(kind: str, source: str, vip: str) -> None:
    family = socket.AF_INET6 if ":" in vip else socket.AF_INET
    rng, ends = random.Random(kind), time.monotonic() + DURATION_S
    with socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_RAW) as raw:
        while time.monotonic() < ends:
            destination = Endpoint(vip, 80 if kind == "forged" else rng.randrange(70, 90))
            syn = tcp.Segment(Endpoint(source, rng.randrange(1024, 65536)), destination, tcp.SYN, rng.getrandbits(32))
            raw.sendto(tcp.encode(syn, 64), (vip, 0))
            time.sleep(PAUSE_S)


if __name__ == "__main__":
    main(*sys.argv[1:])
