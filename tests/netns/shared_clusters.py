"""Clusters of the two-node NAT example that many tests share, one for each lab backend and data plane.

The hosts, their network and the servers persist. Each test gets new daemons, without the logs, files, emails and connections of
the previous test. The eBPF programs are reused, because loading them takes more CPU time than most tests.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
from pathlib import Path

from relevo.api import schema
from relevo.api.client import send_request
from relevo.daemon.config.compile_file import compile_file
from relevo.errors import ControlError
from relevo.lab.backends import Backend, LoopbackBackend, NamespaceBackend
from relevo.lab.cluster import Cluster
from relevo.lab.topology import Host, plan_topology

EXAMPLES = Path(__file__).parents[2] / "examples" / "two-node-nat"
FILES = (str(EXAMPLES / "master.conf"), str(EXAMPLES / "backup.conf"))
NETWORK = "ip -o link; ip -4 -o address; ip -4 route show table all; ip rule; nft list ruleset 2>/dev/null; true"
LIFETIME = "valid_lft"
"""In the output of ``NETWORK``, the rest of a line after this word changes over time."""


def build(stage: Backend, files: tuple[str, ...] = FILES, speed_up: float = 20.0) -> Cluster:
    return Cluster(plan_topology([(file, compile_file(file).configuration) for file in files]), stage, speed_up=speed_up)


class SharedCluster:
    """A shared cluster on one lab backend."""

    def __init__(self, stage: str) -> None:
        self.cluster = build(LoopbackBackend("as requested") if stage == "loopback" else NamespaceBackend())
        self.cluster.start_servers()
        self._network = self._network_state()

    def use(self, files: tuple[str, ...], speed_up: float) -> Cluster:
        """Assign these configuration files to the directors, which are not running yet, and return the cluster."""
        self.cluster.speed_up = speed_up
        for director, file in zip(self.cluster.topology.directors, files, strict=True):
            director.file, director.configuration = file, compile_file(file).configuration
        return self.cluster

    def reset(self) -> bool:
        """Stop the daemons and remove their files; return whether the hosts are back in their initial state."""
        topology = self.cluster.topology
        for director in reversed(topology.directors):  # stop the master last, to avoid a takeover
            with contextlib.suppress(ControlError):
                send_request(self.cluster.run_dir(director), schema.Connections(drop=True), 5.0)
                self._clear_access_lists(director)
            self.cluster.stop_director(director)
            self._remove_files(director)
        servers = {f"{host.name}:{service.port}" for host in topology.hosts() for service in host.services}
        return self.cluster.all_running() == servers and self._network_state() == self._network

    def _clear_access_lists(self, director: Host) -> None:
        """Clear the access lists. They persist in the reused maps, and prefixes from the API fuzzer may match the client."""
        run_dir = self.cluster.run_dir(director)
        if listed := send_request(run_dir, schema.Access(limit=100_000), 5.0).first:
            send_request(run_dir, schema.Access(forget=[listing.prefix for listing in listed]), 5.0)

    def _remove_files(self, director: Host) -> None:
        directory = self.cluster.directory
        self.cluster.log_file(director).unlink(missing_ok=True)
        shutil.rmtree(directory / f"{director.name}-state", ignore_errors=True)
        for inbox in directory.glob("*/inbox.jsonl"):
            inbox.unlink()

    def _network_state(self) -> list[str]:
        """Return the interfaces, addresses, routes and rules of every host, without values that change over time."""
        environment = os.environ | {"PATH": os.environ.get("PATH", "") + ":/usr/sbin:/sbin"}
        found = []
        for host in self.cluster.topology.hosts():
            with self.cluster.backend.inside(host):
                shown = subprocess.run(["sh", "-c", NETWORK], capture_output=True, text=True, env=environment, check=True).stdout
            found += [f"{host.name} {line.partition(LIFETIME)[0]}" for line in sorted(shown.splitlines())]
        return found
