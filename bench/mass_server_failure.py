"""Ten thousand real servers that die at once: when the plane has it, whether adverts every 10 ms keep their time meanwhile, and
what becomes of the mails when the whole daemon is killed right after.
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

from bench.checks import BASE, PORT, serve
from bench.measure import show
from relevo.api import schema
from relevo.api.client import ask
from relevo.errors import ControlError
from relevo.host import libc
from relevo.lab import servers
from relevo.lab.namespaces import NetworkNamespaces, bring_up, index_of, netlink
from relevo.observe.snapshot import Snapshot
from relevo.planes.ebpf.layout import ServiceValue
from relevo.planes.ebpf.mmap_array import Slots
from relevo.planes.ebpf.syscall import Map
from relevo.planes.registry import pin_folder

SERVERS, SERVICES = 10_000, 100
EVERY_S = 5
ADVERTS_S = 0.01
MAIL_PORT = 2525
LIMIT_S = 90.0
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
    advert_int {ADVERTS_S}
    virtual_ipaddress {{
        10.9.0.1/32
    }}
}}
"""
SO_TIMESTAMPNS = 35
"""Of Linux; the socket module has no name for it."""
VRRP = 112
"""Its number as a protocol of IP."""


def configuration() -> str:
    lines = [GLOBALS]
    for service in range(SERVICES):
        lines.append(f"virtual_server 10.9.0.1 {1000 + service} {{\nprotocol TCP\nlb_kind NAT\ndelay_loop {EVERY_S}")
        for number in range(service * SERVERS // SERVICES, (service + 1) * SERVERS // SERVICES):
            address = f"{BASE}.{number // 250}.{number % 250 + 1}"
            lines.append(f"real_server {address} {PORT} {{\nTCP_CHECK {{\nconnect_timeout 3\nretry 0\n}}\n}}")
        lines.append("}")
    return "\n".join(lines) + "\n"


class Adverts:
    """Listens to the adverts on the LAN; ``gaps_s`` are the times between them, by the kernel's clock."""

    def __init__(self) -> None:
        self.gaps_s: list[float] = []
        self._sock = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(0x0800))
        self._sock.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMPNS, 1)
        self._sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)
        self._sock.settimeout(0.2)
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._listen, daemon=True)
        self._thread.start()

    def _listen(self) -> None:
        former = 0.0
        while not self._over.is_set():
            try:
                data, extra, _, _ = self._sock.recvmsg(200, 64)
            except TimeoutError:
                continue
            if data[9] == VRRP:
                seconds, nanoseconds = struct.unpack("qq", extra[0][2])
                at = seconds + nanoseconds / 1e9
                self.gaps_s += [at - former] if former else []
                former = at

    def stop(self) -> list[float]:
        """Return the gaps."""
        self._over.set()
        self._thread.join()
        self._sock.close()
        return sorted(self.gaps_s)


class Rack:
    """The director, its servers and its mail server in a namespace."""

    def __init__(self, folder: Path, spaces: NetworkNamespaces) -> None:
        self.folder, self._spaces = folder, spaces
        (folder / "conf").write_text(configuration())
        for name in ("lan", "here"):
            spaces.make(name)
        with spaces.inside("lan"), netlink() as ip:
            ip.link("add", ifname="eth1", kind="veth", peer={"ifname": "eth0", "net_ns_fd": spaces.descriptor("here")})
            bring_up(ip, "eth1")
        with spaces.inside("here"), netlink() as ip:
            bring_up(ip, "lo")
            ip.addr("add", index=index_of(ip, "eth0"), address="10.9.0.9", prefixlen=24)
            bring_up(ip, "eth0")
            ip.route("add", dst=f"{BASE}.0.0/16", oif=1, table=255, type="local", scope=254)
        self.daemon: subprocess.Popen[bytes] | None = None
        (folder / "mail").mkdir()

    def fork(self, work: object) -> int:
        with self._spaces.inside("here"):
            pid = os.fork()
            if pid == 0:
                libc.die_with_parent()
                work()  # type: ignore[operator]
                os._exit(0)
        return pid

    def start(self) -> None:
        """Start the daemon, in a process group of its own."""
        argv = [sys.executable, "-m", "relevo", "run", "-l", "-f", str(self.folder / "conf")]
        argv += ["--run-dir", str(self.folder / "run"), "--state-dir", str(self.folder / "state")]
        with self._spaces.inside("here"), (self.folder / "log").open("ab") as log:
            self.daemon = subprocess.Popen(argv, stdout=log, stderr=log, start_new_session=True)

    def snapshot(self) -> Snapshot | None:
        with contextlib.suppress(ControlError):
            return ask(self.folder / "run", schema.Status(), 20.0)
        return None

    def log(self) -> str:
        return (self.folder / "log").read_text(errors="replace")

    def mails(self) -> tuple[int, set[str]]:
        """Return how many mails have come, and the servers that are down in them."""
        records = servers.inbox_records(self.folder / "mail")
        subjects = [str(message_from_string(record["text"])["Subject"]) for record in records]
        bodies = [record["text"] for record in records]
        down = re.findall(r"Realserver (\S+) of virtual server \S+ - DOWN", "\n".join((*subjects, *bodies)))
        return len(records), set(down)


def wait(what: str, condition: object, pause_s: float = 0.2) -> float:
    """Wait for ``condition``; return the seconds."""
    begun = time.monotonic()
    while not condition():  # type: ignore[operator]
        if time.monotonic() - begun > LIMIT_S:
            raise SystemExit(f"not within {LIMIT_S:g} s: {what}")
        time.sleep(pause_s)
    return time.monotonic() - begun


def in_plane(run: Path) -> int:
    """Return how many servers the programs choose from. It is read where they read it: a status of so many takes a second."""
    services = Map.open(str(pin_folder(run) / "maps" / "services"))
    try:
        return sum(service.server_list & 0xFFFFFFFF for _, service in Slots(services, ServiceValue).copies())
    finally:
        services.close()


def main() -> None:
    """Run once, and print what was measured."""
    spaces = NetworkNamespaces()
    with tempfile.TemporaryDirectory(prefix="r-") as made:
        rack = Rack(Path(made), spaces)
        try:
            rows = measure(rack, spaces)
        finally:
            if rack.daemon is not None:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(rack.daemon.pid, signal.SIGKILL)
                rack.daemon.wait()
            spaces.close()
    show(f"{SERVERS} servers of {SERVICES} services die at once", rows, ["what", "measured", "bar"])


def measure(rack: Rack, spaces: NetworkNamespaces) -> list[list[str]]:
    """Let all servers die, kill the daemon, and start it again."""
    rack.fork(lambda: servers.serve("inbox", "inbox", "127.0.0.1", MAIL_PORT, rack.folder / "mail"))
    alive = rack.fork(lambda: serve(False))
    rack.start()
    wait("every server was checked", lambda: _all_checked(rack.snapshot()), 1.0)
    with spaces.inside("lan"):
        usual = Adverts()
        time.sleep(5.0)
        before = usual.stop()
        adverts = Adverts()
    os.kill(alive, signal.SIGKILL)
    os.waitpid(alive, 0)
    begun = time.monotonic()
    wait("every server has failed", lambda: rack.log().count("Removing service") >= SERVERS, 0.05)
    noticed = time.monotonic() - begun
    wait("the plane has it", lambda: in_plane(rack.folder / "run") == 0, 0.01)
    applied = time.monotonic() - begun
    during = adverts.stop()
    assert rack.daemon is not None
    os.killpg(rack.daemon.pid, signal.SIGKILL)
    rack.daemon.wait()
    count, down = rack.mails()
    rack.fork(lambda: serve(False))
    rack.start()
    with contextlib.suppress(SystemExit):  # the table says how many are missing
        wait("every mail has come", lambda: len(rack.mails()[1]) >= SERVERS, 1.0)
    mails, reported = rack.mails()
    return [
        ["every server is out of service after", f"{noticed:.1f} s", ""],
        ["and out of the plane after", f"{applied:.1f} s", f"{EVERY_S + 1} s"],
        ["time between adverts before, median and longest", _times(before), ""],
        ["and meanwhile", _times(during), f"{3 * ADVERTS_S * 1000:.0f} ms"],
        ["mails when the daemon was killed", f"{count}, about {len(down)} servers", ""],
        ["mails in the end", f"{mails}, about {len(reported)} servers", f"{SERVERS} servers"],
    ]


def _all_checked(snapshot: Snapshot | None) -> bool:
    checked = [server for service in snapshot.balancer.services for server in service.servers] if snapshot else []
    return len(checked) == SERVERS and all(check.last_at is not None for server in checked for check in server.checks)


def _times(gaps_s: list[float]) -> str:
    return f"{statistics.median(gaps_s) * 1000:.1f} and {gaps_s[-1] * 1000:.1f} ms"


if __name__ == "__main__":
    main()
