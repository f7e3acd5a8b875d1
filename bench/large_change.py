"""Time to remove a failed server from one service while a reload makes a large change to other services.

A client connects to a service with two servers every 5 ms. During the reload, the check of one server fails repeatedly, while the
server itself still responds. The result is the longest time from a failure until that server gets no more clients. Set
``RELEVO_BESIDE`` to the ``src`` directory of another revision of Relevo to measure that too.
"""

from __future__ import annotations

import contextlib
import os
import re
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

from bench.measure import print_table
from bench.rig import SERVERS, VIP, RoutedNetwork

PORT, CHECK_PORT = 80, 81
CHECK_INTERVAL_S = 0.1
CLIENT_INTERVAL_S = 0.005
CLIENT_TIMEOUT_S = 0.15
"""Short, because a connection that is open while its server is removed gets no response."""
IN_A_ROW = 4
"""With round robin, this many consecutive clients at the first server show that the second one has been removed."""
TIMEOUT_S = 60.0
SOURCE = str(Path(__file__).parents[1] / "src")


def services(count: int, servers: int, scheduler: str, first_port: int) -> str:
    """Return services without checks on another address. ``first_port`` is the servers' port in the first service."""
    lines = []
    for number in range(count):
        lines.append(f"virtual_server 10.1.0.241 {1000 + number} {{\nprotocol TCP\nlb_kind NAT\nlb_algo {scheduler}")
        lines += [f"real_server 10.8.{index // 250}.{index % 250 + 1} {first_port + number} {{\n}}" for index in range(servers)]
        lines.append("}")
    return "\n".join(lines) + "\n"


CHANGES = {
    "nothing": ("", ""),
    "adds 60 `mh` services": ("", services(60, 4, "mh", 1000)),
    "replaces the servers of 60 `mh` services": (services(60, 4, "mh", 1000), services(60, 4, "mh", 2000)),
    "adds 3,000 `sh` services": ("", services(3000, 2, "sh", 1000)),
    "adds one `mh` service with 4,000 servers": ("", services(1, 4000, "mh", 1000)),
    "adds four `wrr` services with 4,000 servers each": ("", services(4, 4000, "wrr", 1000)),
}
"""The other services before and after each reload."""


def configuration(plane: str, others: str) -> str:
    check = f"TCP_CHECK {{\nconnect_port {CHECK_PORT}\nconnect_timeout 30\nretry 0\n}}"
    servers = "".join(f"real_server {address} {PORT} {{\n{check}\n}}\n" for address in SERVERS)
    settings = f"protocol TCP\nlb_kind NAT\nlb_algo rr\ndelay_loop {CHECK_INTERVAL_S}"
    return f"global_defs {{\ndata_plane {plane}\n}}\nvirtual_server {VIP} {PORT} {{\n{settings}\n{servers}}}\n{others}"


def listen(rig: RoutedNetwork, number: int, port: int) -> socket.socket:
    """Start a server that sends its number to each client. ``shutdown`` of the returned socket stops it."""
    with rig.inside(f"server-{number}"):
        listener = socket.create_server((SERVERS[number - 1], port), backlog=1024)

    def serve() -> None:
        with listener, contextlib.suppress(OSError):
            while True:
                with listener.accept()[0] as connection, contextlib.suppress(OSError):
                    connection.sendall(b"%d" % number)

    threading.Thread(target=serve, daemon=True).start()
    return listener


def wait_for_replies(rig: RoutedNetwork, expected: bytes) -> float:
    """Connect until consecutive clients have reached the servers ``expected``; return the seconds until the first of them."""
    started = time.monotonic()
    replies, times = b"", []
    while not replies.endswith(expected) and time.monotonic() - started < TIMEOUT_S:
        time.sleep(CLIENT_INTERVAL_S)
        try:
            with rig.inside("client"), socket.create_connection((VIP, PORT), CLIENT_TIMEOUT_S) as connection:
                replies += connection.recv(1) or b"-"
        except OSError:
            replies += b"-"
        times.append(time.monotonic() - started)
    return times[-len(expected)] if replies.endswith(expected) else TIMEOUT_S


def longest_removal_s(rig: RoutedNetwork, is_running: Callable[[], bool]) -> float:
    """Let the second server pass and fail its check while ``is_running``, and once more. Return the longest delay of either."""
    delays = []
    for is_last in iter(lambda: not is_running(), None):
        check = listen(rig, 2, CHECK_PORT)
        delays.append(wait_for_replies(rig, b"2"))
        check.shutdown(socket.SHUT_RDWR)
        delays.append(wait_for_replies(rig, b"1" * IN_A_ROW))
        if is_last or TIMEOUT_S in delays:
            break
    return max(delays)


def measure(source: str, plane: str, before: str, after: str) -> str:
    """Run one reload with the revision in ``source``, and describe the result."""
    rig = RoutedNetwork(big=False)
    file, log, run = rig.directory / "conf", rig.directory / "log", ["--run-dir", str(rig.directory / "run")]
    relevo = ["env", f"PYTHONPATH={source}", sys.executable, "-m", "relevo"]
    listeners = [listen(rig, 1, PORT), listen(rig, 2, PORT), listen(rig, 1, CHECK_PORT)]
    file.write_text(configuration(plane, before))
    with rig.inside("director"), log.open("w") as output:
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        argv = [*relevo, "run", "-l", "-f", str(file), *run, "--state-dir", str(rig.directory / "state")]
        daemon = subprocess.Popen(argv, stdout=output, stderr=output)
    try:
        wait_for_replies(rig, b"1" * IN_A_ROW)
        subprocess.run([*relevo, "reload", *run], capture_output=True, check=False)  # returns when the table is complete
        file.write_text(configuration(plane, after))
        logged = len(log.read_text())
        reload = rig.start("director", [*relevo, "reload", *run])
        delay_s = longest_removal_s(rig, lambda: reload.poll() is None)
        failed = re.search("has failed|is not responding|no response|no space", log.read_text()[logged:])
        return (f"over {TIMEOUT_S:g} s" if delay_s == TIMEOUT_S else f"{delay_s:.2f} s") + (f" ({failed[0]})" if failed else "")
    finally:
        subprocess.run([*relevo, "stop", *run], capture_output=True, check=False)
        daemon.terminate()
        daemon.wait()
        for listener in listeners:
            listener.shutdown(socket.SHUT_RDWR)
        rig.close()


def main() -> None:
    sources = {"": SOURCE, **({", other revision": other} if (other := os.environ.get("RELEVO_BESIDE")) else {})}
    columns = [(plane, label) for plane in ("ebpf", "proxy") for label in sources]
    rows = [[name, *(measure(sources[label], plane, *change) for plane, label in columns)] for name, change in CHANGES.items()]
    title = f"Longest delay until a server leaves or rejoins another service (delay_loop {CHECK_INTERVAL_S})"
    print_table(title, rows, ["the reload", *map("".join, columns)])


if __name__ == "__main__":
    main()
