"""Simultaneous failure of 10 000 real servers.

The benchmark measures when the data plane is updated, whether adverts keep their 10 ms interval in the meantime, and whether the
email alerts are still delivered if the whole daemon is killed immediately afterwards.
"""

from __future__ import annotations

import contextlib
import os
import re
import signal
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import threading
import time
from email import message_from_string
from pathlib import Path

from tests.support.waiting import wait_until

from bench.checks import BASE, PORT, serve
from bench.measure import print_table
from relevo.api import schema
from relevo.api.client import send_request
from relevo.errors import ControlError
from relevo.host import libc
from relevo.lab import servers
from relevo.lab.namespaces import NetworkNamespaces, bring_up, index_of, netlink
from relevo.lab.topology import Service
from relevo.model.snapshot import Snapshot
from relevo.planes.ebpf.layout import ServiceValue
from relevo.planes.ebpf.shared_arrays import MmapArray
from relevo.planes.ebpf.syscall import Map
from relevo.planes.registry import pin_directory

SERVERS, SERVICES = 10_000, 100
CHECK_INTERVAL_S = 5
ADVERT_INTERVAL_S = 0.01
MAIL_PORT = 2525
TIMEOUT_S = 90.0
GLOBALS = f"""
global_defs {{
    router_id RACK
    notification_email {{ admin@example.com }}
    notification_email_from relevo@example.com
    smtp_server 127.0.0.1 {MAIL_PORT}
}}
vrrp_instance VI {{
    interface eth0
    virtual_router_id 7
    version 3
    advert_int {ADVERT_INTERVAL_S}
    virtual_ipaddress {{
        10.9.0.1/32
    }}
}}
"""
SO_TIMESTAMPNS = 35
"""Linux socket option that the socket module does not define."""
VRRP = 112
"""IP protocol number."""


def configuration() -> str:
    lines = [GLOBALS]
    for service in range(SERVICES):
        lines.append(f"virtual_server 10.9.0.1 {1000 + service} {{\nprotocol TCP\nlb_kind NAT\ndelay_loop {CHECK_INTERVAL_S}")
        for number in range(service * SERVERS // SERVICES, (service + 1) * SERVERS // SERVICES):
            address = f"{BASE}.{number // 250}.{number % 250 + 1}"
            lines.append(f"real_server {address} {PORT} {{\nTCP_CHECK {{\nconnect_timeout 3\nretry 0\n}}\n}}")
        lines.append("}")
    return "\n".join(lines) + "\n"


class AdvertCapture:
    """Captures the adverts on the LAN. ``gaps_s`` holds the intervals between them, from kernel timestamps."""

    def __init__(self) -> None:
        self.gaps_s: list[float] = []
        self._sock = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(0x0800))
        self._sock.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMPNS, 1)
        self._sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)
        self._sock.settimeout(0.2)
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._listen, daemon=True)
        self._thread.start()

    def _listen(self) -> None:
        previous = 0.0
        while not self._stopped.is_set():
            try:
                data, extra, _, _ = self._sock.recvmsg(200, 64)
            except TimeoutError:
                continue
            if data[9] == VRRP:
                seconds, nanoseconds = struct.unpack("qq", extra[0][2])
                at = seconds + nanoseconds / 1e9
                self.gaps_s += [at - previous] if previous else []
                previous = at

    def stop(self) -> list[float]:
        """Stop the capture and return the sorted intervals."""
        self._stopped.set()
        self._thread.join()
        self._sock.close()
        return sorted(self.gaps_s)


class Rack:
    """A network namespace with the director, its real servers and its SMTP server."""

    def __init__(self, directory: Path, namespaces: NetworkNamespaces) -> None:
        self.directory, self._namespaces = directory, namespaces
        (directory / "conf").write_text(configuration())
        for name in ("lan", "here"):
            namespaces.create(name)
        with namespaces.inside("lan"), netlink() as ip:
            ip.link("add", ifname="eth1", kind="veth", peer={"ifname": "eth0", "net_ns_fd": namespaces.descriptor("here")})
            bring_up(ip, "eth1")
        with namespaces.inside("here"), netlink() as ip:
            bring_up(ip, "lo")
            ip.addr("add", index=index_of(ip, "eth0"), address="10.9.0.9", prefixlen=24)
            bring_up(ip, "eth0")
            ip.route("add", dst=f"{BASE}.0.0/16", oif=1, table=255, type="local", scope=254)
        self.daemon: subprocess.Popen[bytes] | None = None
        (directory / "mail").mkdir()

    def fork(self, work: object) -> int:
        with self._namespaces.inside("here"):
            pid = os.fork()
            if pid == 0:
                libc.die_with_parent()
                work()  # type: ignore[operator]
                os._exit(0)
        return pid

    def start(self) -> None:
        """Start the daemon in a new process group."""
        argv = [sys.executable, "-m", "relevo", "run", "-l", "-f", str(self.directory / "conf")]
        argv += ["--run-dir", str(self.directory / "run"), "--state-dir", str(self.directory / "state")]
        with self._namespaces.inside("here"), (self.directory / "log").open("ab") as log:
            self.daemon = subprocess.Popen(argv, stdout=log, stderr=log, start_new_session=True)

    def snapshot(self) -> Snapshot | None:
        with contextlib.suppress(ControlError):
            return send_request(self.directory / "run", schema.Status(), 20.0)
        return None

    def log(self) -> str:
        return (self.directory / "log").read_text(errors="replace")

    def emails(self) -> tuple[int, set[str]]:
        """Return the number of emails received, and the servers that they report as down."""
        records = servers.inbox_records(self.directory / "mail")
        subjects = [str(message_from_string(record["text"])["Subject"]) for record in records]
        bodies = [record["text"] for record in records]
        down = re.findall(r"Realserver (\S+) of virtual server \S+ - DOWN", "\n".join((*subjects, *bodies)))
        return len(records), set(down)


def servers_in_plane(run: Path) -> int:
    """Return the number of servers in the eBPF maps. The maps are read directly, as a status request would take a second."""
    services = Map.open(str(pin_directory(run) / "maps" / "services"))
    try:
        return sum(service.server_list & 0xFFFFFFFF for _, service in MmapArray(services, ServiceValue).copies())
    finally:
        services.close()


def main() -> None:
    """Run the benchmark once and print the results."""
    namespaces = NetworkNamespaces()
    with tempfile.TemporaryDirectory(prefix="r-") as temporary:
        rack = Rack(Path(temporary), namespaces)
        try:
            rows = measure(rack, namespaces)
        finally:
            if rack.daemon is not None:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(rack.daemon.pid, signal.SIGKILL)
                rack.daemon.wait()
            namespaces.close()
    print_table(f"{SERVERS} servers of {SERVICES} services fail at once", rows, ["metric", "measured", "target"])


def measure(rack: Rack, namespaces: NetworkNamespaces) -> list[list[str]]:
    """Fail all servers, kill the daemon, and restart it."""
    rack.fork(lambda: servers.serve(Service("inbox", MAIL_PORT), "inbox", "127.0.0.1", rack.directory / "mail"))
    alive = rack.fork(lambda: serve(False))
    rack.start()
    wait_until(lambda: _all_checked(rack.snapshot()), TIMEOUT_S, "every server has been checked", interval_s=1.0)
    with namespaces.inside("lan"):
        baseline = AdvertCapture()
        time.sleep(5.0)
        before = baseline.stop()
        adverts = AdvertCapture()
    os.kill(alive, signal.SIGKILL)
    os.waitpid(alive, 0)
    started = time.monotonic()
    wait_until(lambda: rack.log().count("Removing service") >= SERVERS, TIMEOUT_S, "every server has failed", interval_s=0.05)
    detected = time.monotonic() - started
    wait_until(lambda: servers_in_plane(rack.directory / "run") == 0, TIMEOUT_S, "the data plane is updated", interval_s=0.01)
    applied = time.monotonic() - started
    during = adverts.stop()
    assert rack.daemon is not None
    os.killpg(rack.daemon.pid, signal.SIGKILL)
    rack.daemon.wait()
    count, down = rack.emails()
    rack.fork(lambda: serve(False))
    rack.start()
    with contextlib.suppress(SystemExit):  # on a timeout, the table shows how many are missing
        wait_until(lambda: len(rack.emails()[1]) >= SERVERS, TIMEOUT_S, "all emails have arrived", interval_s=1.0)
    mails, reported = rack.emails()
    return [
        ["time until all servers are down", f"{detected:.1f} s", ""],
        ["time until the data plane is updated", f"{applied:.1f} s", f"{CHECK_INTERVAL_S + 1} s"],
        ["advert interval before the failure, median and maximum", _format_gaps(before), ""],
        ["advert interval during the failure", _format_gaps(during), f"{3 * ADVERT_INTERVAL_S * 1000:.0f} ms"],
        ["emails received before the daemon was killed", f"{count}, covering {len(down)} servers", ""],
        ["emails received in total", f"{mails}, covering {len(reported)} servers", f"{SERVERS} servers"],
    ]


def _all_checked(snapshot: Snapshot | None) -> bool:
    checked = [server for service in snapshot.balancer.services for server in service.servers] if snapshot else []
    return len(checked) == SERVERS and all(check.last_at is not None for server in checked for check in server.checks)


def _format_gaps(gaps_s: list[float]) -> str:
    return f"{statistics.median(gaps_s) * 1000:.1f} and {gaps_s[-1] * 1000:.1f} ms"


if __name__ == "__main__":
    main()
