"""Run the benchmarks and print their results. ``make bench`` runs all; ``make bench BENCH="--only proxy --quick"`` runs one."""

from __future__ import annotations

import argparse
import os
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))  # this file runs as a script, and some benchmarks import from tests/

from bench import (
    advert_flood,
    capacity,
    checks,
    connection_log,
    connections,
    cpu_contention,
    daemon_kill,
    discovery,
    ecmp,
    failover,
    flood_traffic,
    footprint,
    forged_syns,
    forwarding,
    instances,
    large_change,
    local_service,
    lone_restart,
    mass_server_failure,
    master_change,
    port_ranges,
    proxy,
    saturated_link,
    server_failure,
    split_brain,
    synchronisation,
    syslog_loss,
    waiting_clients,
    web,
    xdp_packet_cost,
)
from bench import compile as compile_bench
from bench.waits import __main__ as waits

BENCHMARKS = {
    "compile": lambda quick: compile_bench.main(3 if quick else 7),
    "forwarding": lambda quick: forwarding.main(3 if quick else 7),
    "connections": lambda quick: connections.main(3 if quick else 7),
    "connection-log": lambda quick: connection_log.main(20_000 if quick else 100_000),
    "cost": lambda quick: xdp_packet_cost.main(),
    "survival": lambda quick: daemon_kill.main(),
    "proxy": lambda quick: proxy.main(3 if quick else 7),
    "failover": lambda quick: failover.main(3 if quick else 5, (0.1, 0.01) if quick else failover.INTERVALS),
    "failover-ipv6": lambda quick: failover.main(3 if quick else 5, (0.1, 0.01) if quick else failover.INTERVALS, ipv6=True),
    "failover-loaded": lambda quick: failover.main(3 if quick else 5, (0.01,), loaded=True),
    "splits": lambda quick: split_brain.main(*((60.0, 5) if quick else (600.0, 30))),
    "local-service": lambda quick: local_service.main(rounds=3, minutes=1) if quick else local_service.main(),
    "waiting-clients": lambda quick: waiting_clients.main(rounds=1 if quick else 5),
    "saturated": lambda quick: saturated_link.main(60.0 if quick else saturated_link.DURATION_S),
    "busy": lambda quick: cpu_contention.main(60.0 if quick else cpu_contention.SECONDS),
    "queries": lambda quick: capacity.queries(20 if quick else 60),
    "held": lambda quick: capacity.held(),
    "flood": lambda quick: advert_flood.main(),
    "flood-traffic": lambda quick: flood_traffic.main(),
    "connection sync": lambda quick: synchronisation.main(*((100, 10_000) if quick else (1000, 100_000))),
    "master-change": lambda quick: master_change.main(4 if quick else 20),
    "restart": lambda quick: lone_restart.main(4 if quick else 20),
    "checks": lambda quick: checks.main(1 if quick else 3),
    "server-failure": lambda quick: server_failure.main(3 if quick else 20),
    "syslog-loss": lambda quick: syslog_loss.main(3 if quick else 12),
    "forged-syns": lambda quick: forged_syns.main(60 if quick else forged_syns.SECONDS),
    "rack": lambda quick: mass_server_failure.main(),
    "ranges": lambda quick: port_ranges.main(3 if quick else 5),
    "large-change": lambda quick: large_change.main(),
    "instances": lambda quick: instances.main(1 if quick else 3),
    "discovery": lambda quick: discovery.main(),
    "directors": lambda quick: ecmp.main(1_000_000 if quick else ecmp.FLOWS),
    "web": lambda quick: web.main(3 if quick else 7),
    "waits": lambda quick: waits.main(["--size", "pair", "--rounds", "3", "--reloads", "10"] if quick else []),
    "footprint": lambda quick: footprint.main(5 if quick else 11),
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=BENCHMARKS, action="append", help="run only this benchmark; may be repeated")
    parser.add_argument("--quick", action="store_true", help="run fewer rounds")
    options = parser.parse_args()
    if os.geteuid() != 0:
        print("bench: creating network namespaces requires root; only 'compile' will run", file=sys.stderr)
    for name, run in BENCHMARKS.items():
        if (not options.only or name in options.only) and (os.geteuid() == 0 or name == "compile"):
            print(f"{name} …", file=sys.stderr)
            run(options.quick)


if __name__ == "__main__":
    main()
