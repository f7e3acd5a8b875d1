"""DNS query rate and CPU time of 1 000 virtual servers that each discover their real servers through DNS."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.support.knot import KNOT

from bench.measure import cpu_s, print_table
from relevo.api import schema
from relevo.api.client import send_request
from relevo.errors import ControlError
from relevo.lab.namespaces import bring_up, netlink

COUNT = 1000
TTL_S = 30
SECONDS = 60
PORT = 5353
SERVICE = """
virtual_server 10.{high}.{low}.1 80 {{
    protocol TCP
    discover dns web-{number}.example server 127.0.0.1 {port}
    real_server * 80 {{
    }}
}}
"""


def sent_datagrams() -> int:
    """Return the number of UDP datagrams sent in this network namespace. Half of them are queries."""
    names, values = (line.split() for line in Path("/proc/self/net/snmp").read_text().splitlines() if line.startswith("Udp:"))
    return int(values[names.index("OutDatagrams")])


def processes(run_dir: Path) -> dict[str, int]:
    """Return the PID of each role once every service has its real server, and an empty dict until then."""
    try:
        snapshot = send_request(run_dir, schema.Status(), 10.0)
    except ControlError:
        return {}
    if sum(bool(service.servers) for service in snapshot.balancer.services) < COUNT:
        return {}
    return {"supervisor": snapshot.pid, **{worker.role: worker.pid for worker in snapshot.workers}}


def measure(directory: Path) -> None:
    knotd = shutil.which("knotd", path=f"{os.environ['PATH']}:/usr/sbin")
    if knotd is None:
        print("discovery: knot is not installed", file=sys.stderr)
        return
    names = "".join(f"web-{number} {TTL_S} A 10.200.{number // 250}.{number % 250 + 1}\n" for number in range(COUNT))
    (directory / "zone").write_text(
        f"$ORIGIN example.\n@ {TTL_S} SOA ns host 1 1 1 1 {TTL_S}\n@ 1 NS ns\nns 1 A 127.0.0.1\n{names}"
    )
    (directory / "knot.conf").write_text(KNOT.format(port=PORT, directory=directory))
    services = (SERVICE.format(high=100 + n // 250, low=n % 250, number=n, port=PORT) for n in range(COUNT))
    (directory / "conf").write_text("global_defs {\n    data_plane memory\n}\n" + "".join(services))
    argv = [sys.executable, "-m", "relevo", "run", "-l", "-f", str(directory / "conf")]
    argv += ["--run-dir", str(directory / "run"), "--state-dir", str(directory / "state")]
    with (directory / "log").open("w") as log:
        server = subprocess.Popen([knotd, "-c", str(directory / "knot.conf")], stdout=log)
        started = time.monotonic()
        daemon = subprocess.Popen(argv, stdout=log, stderr=log)
        try:
            while not (pids := processes(directory / "run")):
                time.sleep(0.2)
                if time.monotonic() > started + 120 or daemon.poll() is not None:
                    raise SystemExit((directory / "log").read_text()[-2000:])
            ready_s = time.monotonic() - started
            time.sleep(5)  # skip the initial burst of queries
            sent, before = sent_datagrams(), {role: cpu_s(pid) for role, pid in pids.items()}
            time.sleep(SECONDS)
            query_rate = (sent_datagrams() - sent) / 2 / SECONDS
            used = {role: 1000 * (cpu_s(pid) - before[role]) / SECONDS for role, pid in pids.items()}
        finally:
            daemon.terminate()
            daemon.wait(60)
            server.terminate()
            server.wait(10)
    rows = [["time until all servers are discovered", f"{ready_s:.1f} s"], ["DNS queries", f"{query_rate:.0f}/s"]]
    rows += [[f"CPU time, {role}", f"{value:.1f} ms/s"] for role, value in used.items()]
    print_table(f"{COUNT} services with DNS discovery, TTL {TTL_S} s", rows, ["metric", "Relevo"])


def main() -> None:
    """Run the benchmark in a new network namespace, so that no other process adds to the datagram count."""
    if "inside" not in sys.argv:
        subprocess.run(["unshare", "--net", sys.executable, "-m", "bench.discovery", "inside"], check=True)
        return
    with netlink() as ip:
        bring_up(ip, "lo")
    with tempfile.TemporaryDirectory(prefix="relevo-bench-") as temporary:
        measure(Path(temporary))


if __name__ == "__main__":
    main()
