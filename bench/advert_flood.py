"""Advert floods from one CPU core of the client, compared with keepalived: false transitions, failover time, CPU, log rate.

The advert interval is 10 ms. Each flood consists of one kind of advert: an unknown VRID, a wrong checksum, or a valid advert with
a lower priority. Source addresses are spoofed at random.
"""

from __future__ import annotations

import itertools
import os
import random
import shutil
import signal
import socket
import struct
import sys
import time

from tests.interop.pair import VrrpPair
from tests.support.processes import process_tree

from bench.failover import ping_gap, temporary_pair
from bench.measure import cpu_s, print_table
from relevo.wire.ip import internet_checksum
from relevo.wire.vrrp import Advert, encode

GROUP = "224.0.0.18"
FRAMES = 4096
KINDS = ("none", "unknown", "invalid", "lower")
SECONDS = 8.0


def frames(kind: str) -> list[bytes]:
    """Return Ethernet frames with adverts of the given kind, from random source addresses."""
    result = []
    rng = random.Random(7)  # fixed seed: both programs get the same source addresses
    for _ in range(FRAMES):
        source = f"192.168.6.{rng.randrange(2, 240)}"
        vrid, priority = (77, 200) if kind == "unknown" else (51, 1)
        payload = encode(Advert(3, vrid, priority, 0.01, ("192.168.6.240",)), source, GROUP)
        if kind == "invalid":
            payload = payload[:6] + bytes((payload[6] ^ 0xFF, *payload[7:]))  # corrupt the checksum, which starts at byte 6
        head = struct.pack(
            "!BBHHHBBH4s4s", 0x45, 0xC0, 20 + len(payload), 1, 0, 255, 112, 0, *map(socket.inet_aton, (source, GROUP))
        )
        head = head[:10] + struct.pack("!H", internet_checksum(head)) + head[12:]
        result.append(bytes.fromhex("01005e000012") + bytes.fromhex("02aabbccddee0800") + head + payload)
    return result


class Flood:
    """A process on the client host that sends adverts as fast as one CPU core can."""

    def __init__(self, pair: VrrpPair, kind: str) -> None:
        self.kind = kind
        self._pid = 0
        self._reader, writer = os.pipe()
        if kind == "none":
            os.close(writer)
            return
        packets = frames(kind)
        with pair.client.inside():
            sock = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)
            sock.bind(("eth0", 0))
        self._pid = os.fork()
        if self._pid == 0:
            count = 0
            signals: list[int] = []
            signal.signal(signal.SIGTERM, lambda number, frame: signals.append(number))
            for packet in itertools.cycle(packets):
                try:
                    sock.send(packet)
                    count += 1
                except OSError:
                    continue
                finally:
                    if signals:
                        os.write(writer, struct.pack("Q", count))
                        os._exit(0)
        sock.close()
        os.close(writer)

    def stop(self) -> int:
        """Stop the flood and return the number of packets sent."""
        if self._pid:
            os.kill(self._pid, signal.SIGTERM)
            os.waitpid(self._pid, 0)
        data = os.read(self._reader, 8)
        os.close(self._reader)
        return struct.unpack("Q", data)[0] if data else 0


def director_cpu_s(pid: int) -> float:
    """Return the total CPU time of all processes of a director, given its main process, in seconds."""
    return sum(map(cpu_s, process_tree(pid)))


def measure(program: str, kind: str) -> list[str]:
    with temporary_pair(program, 0.01) as pair:
        high, _ = pair.nodes
        for node in pair.nodes:
            node.start()
        pair.wait_for_holder(high, 15)
        time.sleep(1.0)
        before = [(director_cpu_s(node.process.pid), node.log_file.stat().st_size) for node in pair.nodes]
        transitions_before = pair.logs().count("Entering")
        flood = Flood(pair, kind)
        time.sleep(SECONDS)
        after = [(director_cpu_s(node.process.pid), node.log_file.stat().st_size) for node in pair.nodes]
        false_transitions = pair.logs().count("Entering") - transitions_before
        gap = ping_gap(pair, lambda: pair.crash(high), 2.0)
        sent = flood.stop()
        cpu_percent = [100 * (later[0] - previous[0]) / SECONDS for previous, later in zip(before, after, strict=True)]
        log_rate = max((later[1] - previous[1]) / SECONDS for previous, later in zip(before, after, strict=True))
        rate = sent / (SECONDS + 2.2)
        return [
            program,
            kind,
            f"{rate:,.0f}/s",
            str(false_transitions),
            f"{gap * 1000:.1f} ms",
            f"{cpu_percent[0]:.0f} %, {cpu_percent[1]:.0f} %",
            f"{log_rate:,.0f} B/s",
        ]


def main(rounds: int = 1) -> None:
    keepalived = shutil.which("keepalived", path=os.environ["PATH"] + ":/usr/sbin") or ""
    rows = []
    for _ in range(rounds):
        for kind in KINDS:
            for program in ("relevo", *(["keepalived"] if keepalived else [])):
                print(f"  {kind}, {program}", file=sys.stderr)
                rows.append(measure(program, kind))
    print_table(
        "Advert floods",
        rows,
        ["program", "flood", "sent", "false transitions", "failover time", "CPU of master, backup", "log rate"],
    )


if __name__ == "__main__":
    main()
