"""CPU time of 10 000 TCP_CHECKs, compared with keepalived. Run as root on a kernel with IPVS, which keepalived's checks need.

    python bench/checks_ipvs.py [--servers N] [--every S] [--rounds N]

The programs run one after the other with the same file. Only the process that runs the health checks is measured.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests.support.processes import wait_for_child

sys.path.insert(0, str(Path(__file__).parents[1]))

from tests.support.processes import find_program

from bench import checks
from bench.measure import HEADER, Comparison, cpu_s, print_table
from relevo.lab.namespaces import NetworkNamespaces, bring_up, netlink

MEASURED_S = 20.0
COMMANDS = {
    "relevo": [
        sys.executable,
        "-m",
        "relevo",
        "run",
        "-l",
        "-f",
        "{file}",
        "--run-dir",
        "{directory}/run",
        "--state-dir",
        "{directory}/s",
    ],
    "keepalived": ["keepalived", "-C", "-n", "-f", "{file}", "-p", "{directory}/pid", "-c", "{directory}/pid.c"],
}
CHECKERS = {"relevo": "balancer", "keepalived": "keepalived"}
"""Substring of the name of the health-check process. keepalived's has the same name as its parent."""


def measure(name: str, text: str, interval_s: float) -> float:
    """Return the CPU time in ms per second."""
    namespaces = NetworkNamespaces()
    with tempfile.TemporaryDirectory(prefix="r-") as temporary:
        directory = Path(temporary)
        (directory / "conf").write_text(text)
        namespaces.create("here")
        try:
            with namespaces.inside("here"), netlink() as ip:
                bring_up(ip, "lo")
                ip.route("add", dst=f"{checks.BASE}.0.0/16", oif=1, table=255, type="local", scope=254)
                server = os.fork()
                if server == 0:
                    checks.serve(False)
                argv = [part.format(file=directory / "conf", directory=directory) for part in COMMANDS[name]]
                argv[0] = find_program(argv[0]) if name == "keepalived" else argv[0]
                daemon = subprocess.Popen(argv, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            try:
                checker = wait_for_child(daemon.pid, CHECKERS[name], 120)
                time.sleep(10 + 2 * interval_s)
                before, started = cpu_s(checker), time.monotonic()
                time.sleep(MEASURED_S)
                return 1000 * (cpu_s(checker) - before) / (time.monotonic() - started)
            finally:
                daemon.terminate()
                daemon.wait(120)
                os.kill(server, signal.SIGKILL)
                os.waitpid(server, 0)
        finally:
            namespaces.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--servers", type=int, default=10_000)
    parser.add_argument("--every", type=float, default=5.0, help="check interval in seconds")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    text = checks.configuration("TCP_CHECK", options.servers, "").replace("data_plane memory", "")
    text = text.replace(f"delay_loop {checks.INTERVAL_S}", f"delay_loop {options.every:g}")
    comparison = Comparison(f"{options.servers} TCP_CHECKs every {options.every:g} s", "ms/s", "keepalived", "≤ 2.0")
    for _ in range(options.rounds):
        for name, series in (("relevo", comparison.ours), ("keepalived", comparison.theirs)):
            series.values.append(measure(name, text, options.every))
            print(f"    {name}: {series.values[-1]:.0f} ms/s", file=sys.stderr)
    print_table("Health checks on a kernel with IPVS", [comparison.row()], HEADER)


if __name__ == "__main__":
    main()
