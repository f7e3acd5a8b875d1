"""Time to walk KEEPALIVED-MIB's table of 1 000 real servers through snmpd, compared with keepalived.

    python bench/snmp_walk.py [--servers N] [--rounds N] [--client snmpwalk|snmpbulkwalk]

Run as root on a kernel with IPVS, which keepalived's virtual servers need. Each program runs with the same file behind its own
snmpd, and the walks alternate. A service has 100 servers, because keepalived's lookups get slower in larger services.
"""

from __future__ import annotations

import argparse
import contextlib
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

from tests.interop.net_snmp import CHECK, SnmpHost, too_many_servers

from bench.measure import HEADER, Comparison, print_table, round_order
from relevo.lab.namespaces import NetworkNamespaces, bring_up, netlink

SERVERS_PER_SERVICE = 100


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--servers", type=int, default=1000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--client", choices=("snmpwalk", "snmpbulkwalk"), default="snmpwalk")
    options = parser.parse_args()
    services = options.servers // SERVERS_PER_SERVICE
    text = "global_defs {\nenable_snmp_checker\nsnmp_socket SOCKET\n}\n" + too_many_servers(services, SERVERS_PER_SERVICE)
    comparison = Comparison(f"{options.client} of {options.servers} real servers", "s", "keepalived", "≤ 2.0")
    series = {"relevo": comparison.ours, "keepalived": comparison.theirs}
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="r-")))
        namespaces = stack.enter_context(contextlib.closing(NetworkNamespaces()))
        hosts = {name: stack.enter_context(contextlib.closing(SnmpHost(directory / name))) for name in series}
        for name, host in hosts.items():
            namespaces.create(name)
            with namespaces.inside(name), netlink() as ip:
                bring_up(ip, "lo")
                host.start_snmpd()
                host.start_daemon(name, text)
                host.wait_for(f"{CHECK}.4.1.6.{services}.{SERVERS_PER_SERVICE}", "INTEGER: 1")  # the last server is alive
        lines: dict[str, int] = {}
        for number in range(options.rounds):
            for name in round_order(series, number):
                with namespaces.inside(name):
                    started = time.monotonic()
                    walk = hosts[name].client(options.client, f"{CHECK}.4")
                    series[name].values.append(time.monotonic() - started)
                walk.check_returncode()
                lines[name] = walk.stdout.count("\n")
                print(f"    {name}: {series[name].values[-1]:.2f} s", file=sys.stderr)
    assert lines["relevo"] >= lines["keepalived"], f"Relevo returned fewer variables than keepalived: {lines}"
    # An older keepalived has fewer columns, so the times are compared for the same number of variables.
    comparison.ours.values[:] = [seconds * lines["keepalived"] / lines["relevo"] for seconds in comparison.ours.values]
    print_table(f"SNMP walk of {lines['keepalived']} variables", [comparison.row()], HEADER)


if __name__ == "__main__":
    main()
