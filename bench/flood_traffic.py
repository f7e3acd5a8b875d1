"""Floods of every input that an untrusted sender can produce, from one CPU core, during traffic through the eBPF data plane.

The floods are lower-priority adverts, ARP claims for the VIP, forged connection sync messages with and without a key, control
socket requests, and spoofed SYNs. The case "nothing" gives the reference failover time. Each baseline run sends the same flood to
an interface that drops it, so that the sender's core is equally busy. The advert interval is 10 ms.

The backup shares the sender's core. In production it is a separate host, so its work must not slow down the master's traffic.
"""

from __future__ import annotations

import itertools
import os
import random
import re
import shutil
import signal
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace

import msgspec
from tests.netns.conftest import state_of, wait_for_state
from tests.support.forged_sync import SYNC_ID, forged_entry
from tests.support.processes import process_tree
from tests.support.waiting import wait_until

from bench.advert_flood import SECONDS, director_cpu_s, frames
from bench.failover import ping_gap
from bench.measure import print_table
from relevo.api import schema
from relevo.api.client import SOCKET_NAME
from relevo.daemon.config.compile_file import compile_file
from relevo.host import libc
from relevo.lab.backends import NamespaceBackend
from relevo.lab.client import Client
from relevo.lab.cluster import Cluster
from relevo.lab.namespaces import bring_up, index_of, netlink
from relevo.lab.topology import plan_topology
from relevo.model import Endpoint
from relevo.wire.arp import ETHERTYPE
from relevo.wire.ip import internet_checksum
from relevo.wire.sync import ipvs_sync

VIP = "192.168.6.240"
WEB = Endpoint(VIP, 80)
ROUNDS = 3
SENDER_CORE = min(os.sched_getaffinity(0))
FRAMES = 4096
SYNC_GROUP, SYNC_PORT = "224.0.0.81", 8848
GROUP_MAC = bytes.fromhex("01005e000051")
SENDER = bytes.fromhex("02aabbccddee")
CONF = """
global_defs {{
    router_id {name}
    data_plane ebpf
    lvs_sync_daemon eth0 VI_1
    {key}
}}
vrrp_instance VI_1 {{
    state BACKUP
    interface eth0
    virtual_router_id 51
    version 3
    priority {priority}
    advert_int 0.01
    virtual_ipaddress {{
        192.168.6.240/24
    }}
}}
virtual_server 192.168.6.240 80 {{
    delay_loop 2
    lb_algo rr
    lb_kind NAT
    protocol TCP
    real_server 192.168.6.4 80 {{
        TCP_CHECK {{
            connect_timeout 2
        }}
    }}
    real_server 192.168.6.5 80 {{
        TCP_CHECK {{
            connect_timeout 2
        }}
    }}
    sorry_server 192.168.6.2 80
}}
"""


def ethernet(source: str, destination: str, mac: bytes, protocol: int, payload: bytes) -> bytes:
    head = struct.pack("!BBHHHBBH", 0x45, 0, 20 + len(payload), 1, 0, 255, protocol, 0)
    head += socket.inet_aton(source) + socket.inet_aton(destination)
    return mac + SENDER + b"\x08\x00" + head[:10] + struct.pack("!H", internet_checksum(head)) + head[12:] + payload


def syns(mac: bytes) -> Iterator[bytes]:
    rng = random.Random(7)
    while True:
        source = f"10.77.{rng.randrange(128, 256)}.{rng.randrange(1, 255)}"
        port, number = rng.randrange(1024, 65536), rng.randrange(1 << 32)
        body = struct.pack("!HHIIBBHHH", port, 80, number, 0, 0x50, 2, 64240, 0, 0)
        pseudo = socket.inet_aton(source) + socket.inet_aton(VIP) + struct.pack("!BBH", 0, 6, len(body))
        body = body[:16] + struct.pack("!H", internet_checksum(pseudo + body)) + body[18:]
        yield ethernet(source, VIP, mac, 6, body)


def arp_claims(mac: bytes) -> Iterator[bytes]:
    """Yield unicast ARP replies to the director. Broadcast replies would redirect the clients' traffic for the VIP."""
    rng = random.Random(7)
    while True:
        sender_mac = b"\x02" + rng.randbytes(5)
        address = socket.inet_aton(VIP)
        yield mac + sender_mac + struct.pack("!HHHBBH", ETHERTYPE, 1, 0x0800, 6, 4, 2) + sender_mac + address + mac + address


def sync_messages(_mac: bytes) -> Iterator[bytes]:
    rng = random.Random(7)
    while True:
        entries = [forged_entry(b"\x0a\x63" + rng.randbytes(2), rng.randrange(1024, 65536)) for _ in range(30)]
        for message in ipvs_sync.assemble(SYNC_ID, entries):
            udp = struct.pack("!HHHH", 40000, SYNC_PORT, 8 + len(message), 0) + message
            yield ethernet(f"192.168.6.{rng.randrange(100, 200)}", SYNC_GROUP, GROUP_MAC, 17, udp)


def adverts(_mac: bytes) -> Iterator[bytes]:
    return itertools.cycle(frames("lower"))


NOTHING, CONTROL = "nothing", "control requests"
KINDS: dict[str, tuple[Callable[[bytes], Iterator[bytes]] | None, bool]] = {
    NOTHING: (None, False),
    "adverts of lower priority": (adverts, False),
    "ARP claims": (arp_claims, False),
    "connection sync": (sync_messages, False),
    "synchronisation, key": (sync_messages, True),
    CONTROL: (None, False),
    "SYNs": (syns, False),
}
"""For each flood: its frame generator, if it sends frames, and whether the directors have a sync key."""


class FloodedCluster:
    """Two directors, two web servers and a client. The floods are sent from the sorry server's host."""

    def __init__(self, with_key: bool) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="relevo-bench-"))
        key = self.directory / "key"
        key.write_text("a key of thirty-two bytes or so.")
        key.chmod(0o600)
        files = []
        for name, priority in (("director-1", 150), ("director-2", 100)):
            line = f"lvs_sync_key file:{key}" if with_key else ""
            (self.directory / f"{name}.conf").write_text(CONF.format(name=name, priority=priority, key=line))
            files.append(str(self.directory / f"{name}.conf"))
        self.cluster = Cluster(plan_topology([(file, compile_file(file).configuration) for file in files]), NamespaceBackend())
        self.client = self.cluster.topology.client
        self.attacker = self.cluster.topology.server_at("192.168.6.2")
        self.master, self.backup = self.cluster.topology.directors
        self.cluster.start_servers()
        for director in self.cluster.topology.directors:
            self.cluster.start_director(director)
        wait_for_state(self.cluster, self.master, "MASTER")
        wait_for_state(self.cluster, self.backup, "BACKUP")
        client = Client(self.cluster.backend, self.client)
        wait_until(lambda: bool(client.identify_server(WEB)), 10, "the service responds")
        self._pin_to_cores()
        with self.cluster.backend.inside(self.attacker), netlink() as ip:
            ip.link("add", ifname="nowhere", kind="bridge")  # a bridge without ports drops all frames
            bring_up(ip, "nowhere")
        with self.cluster.backend.inside(self.client), netlink() as ip:  # replies to wrk must return through the director
            source = self.cluster.backend.client_address(0)
            ip.route("add", dst=f"{VIP}/32", oif=index_of(ip, "eth0"), prefsrc=source)
        with self.cluster.backend.inside(self.master), netlink() as ip:
            link = ip.get_links(index_of(ip, "eth0"))[0]
            self.mac = bytes.fromhex(str(link.get_attr("IFLA_ADDRESS")).replace(":", ""))

    def _pin_to_cores(self) -> None:
        """Pin the backup to the sender's core, and all other processes to the remaining cores."""
        others = os.sched_getaffinity(0) - {SENDER_CORE}
        if not others:
            return
        backup = process_tree(self.cluster.snapshot(self.backup).pid)
        for pid in process_tree(os.getpid()):
            os.sched_setaffinity(pid, {SENDER_CORE} if pid in backup else others)

    def close(self) -> None:
        self.cluster.close()
        shutil.rmtree(self.directory, ignore_errors=True)

    def requests_per_s(self, seconds: float) -> float:
        """Return the request rate that wrk achieves through the data plane."""
        wrk = shutil.which("wrk")
        assert wrk is not None, "wrk is not installed"
        with self.cluster.backend.inside(self.client):
            done = subprocess.run(
                [wrk, "-t1", "-c16", f"-d{seconds:.0f}", f"http://{VIP}:80/"], check=True, capture_output=True, text=True
            )
        rate = re.search(r"Requests/sec:\s*([\d.]+)", done.stdout)
        return float(rate.group(1)) if rate else 0.0

    def log_size(self) -> int:
        return max(self.cluster.log_file(host).stat().st_size for host in (self.master, self.backup))

    def transitions(self) -> int:
        return sum(self.cluster.log_text(host).count("Entering") for host in (self.master, self.backup))


class Flood:
    """A process that sends as fast as one CPU core can: to the LAN or, with ``baseline``, to an interface that drops frames."""

    def __init__(self, rig: FloodedCluster, kind: str, baseline: bool) -> None:
        make, _ = KINDS[kind]
        self._reader, writer = os.pipe()
        if kind == NOTHING:
            send = lambda count: time.sleep(0.01)  # noqa: E731
        elif make is None:
            send = _control_request_sender(rig, baseline)
        else:
            packets = list(itertools.islice(make(rig.mac), FRAMES))
            with rig.cluster.backend.inside(rig.attacker):
                sock = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)
                sock.bind(("nowhere" if baseline else "eth0", 0))
            send = lambda count: sock.send(packets[count % FRAMES])  # noqa: E731
        self._pid = os.fork()
        if self._pid == 0:
            libc.die_with_parent()
            os.sched_setaffinity(0, {SENDER_CORE})
            signals: list[int] = []
            signal.signal(signal.SIGTERM, lambda number, frame: signals.append(number))
            count = 0
            while not signals:
                try:
                    send(count)
                    count += 1
                except OSError:
                    continue
            os.write(writer, struct.pack("Q", count))
            os._exit(0)
        os.close(writer)

    def stop(self) -> int:
        """Stop the flood and return the number of messages sent."""
        os.kill(self._pid, signal.SIGTERM)
        os.waitpid(self._pid, 0)
        (count,) = struct.unpack("Q", os.read(self._reader, 8))
        os.close(self._reader)
        return int(count)


def _control_request_sender(rig: FloodedCluster, baseline: bool) -> Callable[[int], object]:
    """Return a function that sends one request to the master's control socket and closes without reading the reply."""
    path = str(rig.cluster.run_dir(rig.master) / SOCKET_NAME)
    request = msgspec.json.encode(schema.Status()) + b"\n"

    def send_request(_count: int) -> None:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
            sock.settimeout(0.2)
            if not baseline:
                sock.connect(path)
                sock.send(request)

    return send_request


def measure(kind: str) -> list[str]:
    rig = FloodedCluster(KINDS[kind][1])
    try:
        rates: dict[bool, list[float]] = {True: [], False: []}
        seconds = SECONDS / 2
        sent, busy, logged = [], [], []
        transitions_before = rig.transitions()
        for number in range(ROUNDS):
            for baseline in (True, False) if number % 2 else (False, True):
                before = [director_cpu_s(rig.cluster.pid(host.name)) for host in (rig.master, rig.backup)], rig.log_size()
                flood = Flood(rig, kind, baseline)
                rates[baseline].append(rig.requests_per_s(seconds))
                count = flood.stop()
                print(
                    f"    {rates[baseline][-1]:,.0f} requests/s, {count:,} sent{' (baseline)' if baseline else ''}",
                    file=sys.stderr,
                )
                if not baseline:
                    sent.append(count / seconds)
                    after = [director_cpu_s(rig.cluster.pid(host.name)) for host in (rig.master, rig.backup)], rig.log_size()
                    busy.append([100 * (b - a) / seconds for a, b in zip(before[0], after[0], strict=True)])
                    logged.append((after[1] - before[1]) / seconds)
        false_transitions = rig.transitions() - transitions_before
        assert state_of(rig.cluster, rig.master) == "MASTER"
        flood = Flood(rig, kind, False)
        time.sleep(0.5)
        pinged = SimpleNamespace(cluster=rig.cluster, client=rig.client, addresses=(VIP,))
        gap = ping_gap(pinged, lambda: rig.cluster.crash_director(rig.master), 2.0)
        flood.stop()
        ratio = statistics.median(rates[False]) / statistics.median(rates[True])
        cpu = [statistics.median(shares) for shares in zip(*busy, strict=True)]
        return [
            kind,
            f"{statistics.median(sent):,.0f}/s",
            str(false_transitions),
            f"{gap * 1000:.1f} ms",
            f"{cpu[0]:.0f} %, {cpu[1]:.0f} %",
            f"{statistics.median(logged):,.0f} B/s",
            f"{statistics.median(rates[False]):,.0f}/s",
            f"{ratio:.3f}",
        ]
    finally:
        rig.close()


def main(kinds: list[str] | None = None) -> None:
    rows = []
    for kind in kinds or KINDS:
        print(f"  {kind}", file=sys.stderr)
        rows.append(measure(kind))
    header = ["flood", "sent", "false transitions", "failover", "CPU of master, backup", "log rate", "requests", "÷ baseline"]
    print_table("Floods during traffic through the eBPF data plane", rows, header)


if __name__ == "__main__":
    main(sys.argv[1:])
