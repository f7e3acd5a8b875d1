"""CPU time of health checks: 10 000 servers with TCP_CHECK and 2 000 with HTTP_GET, compared with another revision.

The servers are addresses in one namespace, served by one process that accepts connections and optionally returns a page. The
balancer process is measured, with the ``memory`` data plane. Set ``RELEVO_BESIDE`` to the ``src`` directory of the other revision
of Relevo.
"""

from __future__ import annotations

import os
import re
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.support.processes import wait_for_child

from bench.measure import cpu_s, print_table
from relevo.host import libc
from relevo.lab.namespaces import NetworkNamespaces, bring_up, netlink

BASE, PORT = "10.8", 80
INTERVAL_S = 5
WARM_UP_S, MEASURED_S = 15.0, 20.0
"""Three rounds of checks as a warm-up, then four measured rounds."""
PAGE = b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\nhello"
KINDS = {"TCP_CHECK": (10_000, ""), "HTTP_GET": (2_000, "url {\npath /\nstatus_code 200\n}\n")}
SOURCE = str(Path(__file__).parents[1] / "src")


def configuration(kind: str, count: int, body: str) -> str:
    lines = ["global_defs {\ndata_plane memory\n}"]
    for service in range(count // 100):
        lines.append(f"virtual_server 192.0.2.{service % 250 + 1} {1000 + service} {{\nprotocol TCP\ndelay_loop {INTERVAL_S}")
        for number in range(service * 100, service * 100 + 100):
            address = f"{BASE}.{number // 250}.{number % 250 + 1}"
            lines.append(f"real_server {address} {PORT} {{\n{kind} {{\nconnect_timeout 3\n{body}}}\n}}")
        lines.append("}")
    return "\n".join(lines) + "\n"


def serve(respond: bool) -> None:
    """Accept connections until killed. If ``respond`` is true, also respond to one request on each."""
    libc.die_with_parent()
    listener = socket.create_server(("0.0.0.0", PORT), backlog=4096)
    while True:
        connection, _ = listener.accept()
        with connection:
            if respond:
                connection.recv(4096)
                connection.sendall(PAGE)


def measure(source: str, kind: str, count: int, body: str) -> tuple[float, int]:
    """Return the CPU time in ms per second, and the number of servers that are up."""
    namespaces = NetworkNamespaces()
    with tempfile.TemporaryDirectory(prefix="r-") as temporary:
        directory = Path(temporary)
        (directory / "conf").write_text(configuration(kind, count, body))
        namespaces.create("here")
        try:
            with namespaces.inside("here"), netlink() as ip:
                bring_up(ip, "lo")
                # A route in the "local" table makes all 65 536 addresses local without adding each to an interface.
                ip.route("add", dst=f"{BASE}.0.0/16", oif=1, table=255, type="local", scope=254)
                pid = os.fork()
                if pid == 0:
                    serve(kind == "HTTP_GET")
                argv = [sys.executable, "-m", "relevo", "run", "-l", "-f", str(directory / "conf")]
                argv += ["--run-dir", str(directory / "run"), "--state-dir", str(directory / "state")]
                with (directory / "log").open("w") as log:
                    daemon = subprocess.Popen(argv, env={**os.environ, "PYTHONPATH": source}, stdout=log, stderr=log)
            try:
                balancer = wait_for_child(daemon.pid, "balancer", 60)
                time.sleep(WARM_UP_S)
                before = cpu_s(balancer)
                time.sleep(MEASURED_S)
                used = cpu_s(balancer) - before
                text = subprocess.run(
                    [sys.executable, "-m", "relevo", "status", "-j", "--run-dir", str(directory / "run")],
                    env={**os.environ, "PYTHONPATH": source}, capture_output=True, text=True, check=True,
                ).stdout  # fmt: skip
                up = len(re.findall(r'"last_result": ?"(?:ok|status 200)"', text))
            finally:
                daemon.terminate()
                daemon.wait(60)
                os.kill(pid, signal.SIGKILL)
                os.waitpid(pid, 0)
        finally:
            namespaces.close()
    return 1000 * used / MEASURED_S, up


def main(rounds: int = 3) -> None:
    other_source = os.environ.get("RELEVO_BESIDE", "")
    rows = []
    for kind, (count, body) in KINDS.items():
        ours: list[float] = []
        theirs: list[float] = []
        up = 0
        for _ in range(rounds):
            used, up = measure(SOURCE, kind, count, body)
            ours.append(used)
            print(f"    {kind}: {used:.0f} ms/s, {up} up", file=sys.stderr)
            if other_source:
                used, _ = measure(other_source, kind, count, body)
                theirs.append(used)
                print(f"    {kind}: {used:.0f} ms/s with the other revision", file=sys.stderr)
        other = f"{statistics.median(theirs):.0f} ms/s" if theirs else "-"
        ratio = f"{statistics.median(ours) / statistics.median(theirs):.3f}" if theirs else "-"
        rows.append([kind, f"{count} every {INTERVAL_S} s", str(up), f"{statistics.median(ours):.0f} ms/s", other, ratio, "0.4"])
    header = ["check", "servers", "passed", "CPU time", "other revision", "ratio", "target"]
    print_table("Health checks", rows, header)


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else 3)
