"""Clusters of the article that stand while many tests use them, one for each stage and data plane.

The machines, their network and the servers stay. Every test gets new daemons, without the logs, files, mails and connections of
the last one; the eBPF programs, whose loading costs more processor time than most tests, are adopted.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
from pathlib import Path

from relevo.api import schema
from relevo.api.client import ask
from relevo.daemon.config.configuration import compile_file
from relevo.errors import ControlError
from relevo.lab.backends import Loopback, Namespaces, Stage
from relevo.lab.cluster import Cluster
from relevo.lab.topology import Host, plan

EXAMPLES = Path(__file__).parents[2] / "examples" / "two-node-nat"
FILES = (str(EXAMPLES / "master.conf"), str(EXAMPLES / "backup.conf"))
NETWORK = "ip -o link; ip -4 -o address; ip -4 route show table all; ip rule; nft list ruleset 2>/dev/null; true"
LEFT = "valid_lft"
"""What follows this word in a line of ``NETWORK`` differs from one moment to the next."""


def build(stage: Stage, files: tuple[str, ...] = FILES, speed_up: float = 20.0) -> Cluster:
    return Cluster(plan([(file, compile_file(file).configuration) for file in files]), stage, speed_up=speed_up)


class Standing:
    """A cluster on one stage."""

    def __init__(self, stage: str) -> None:
        self.cluster = build(Loopback("as asked") if stage == "loopback" else Namespaces())
        self.cluster.start_servers()
        self._network = self._look()

    def use(self, files: tuple[str, ...], speed_up: float) -> Cluster:
        """Return the cluster with these files for its directors, which do not run yet."""
        self.cluster.speed_up = speed_up
        for director, file in zip(self.cluster.topology.directors, files, strict=True):
            director.file, director.configuration = file, compile_file(file).configuration
        return self.cluster

    def put_back(self) -> bool:
        """End the daemons and remove what they left; return whether the machines are as they were before."""
        topology = self.cluster.topology
        for director in reversed(topology.directors):  # the master last: nobody takes over from it
            with contextlib.suppress(ControlError):
                ask(self.cluster.run_dir(director), schema.Connections(drop=True), 5.0)
                self._empty_lists(director)
            self.cluster.stop_director(director)
            self._forget(director)
        servers = {f"{host.name}:{service.port}" for host in topology.hosts() for service in host.services}
        return self.cluster.all_running() == servers and self._look() == self._network

    def _empty_lists(self, director: Host) -> None:
        """Denied prefixes stay in the adopted maps, and those that the API's fuzzer makes up may have the client in them."""
        run_dir = self.cluster.run_dir(director)
        if listed := ask(run_dir, schema.Access(limit=100_000), 5.0).first:
            ask(run_dir, schema.Access(forget=[listing.prefix for listing in listed]), 5.0)

    def _forget(self, director: Host) -> None:
        folder = self.cluster.folder
        self.cluster.log_file(director).unlink(missing_ok=True)
        shutil.rmtree(folder / f"{director.name}-state", ignore_errors=True)
        for inbox in folder.glob("*/inbox.jsonl"):
            inbox.unlink()

    def _look(self) -> list[str]:
        """Return interfaces, addresses, routes and rules of every machine, without what changes by itself."""
        environment = os.environ | {"PATH": os.environ.get("PATH", "") + ":/usr/sbin:/sbin"}
        found = []
        for host in self.cluster.topology.hosts():
            with self.cluster.stage.inside(host):
                shown = subprocess.run(["sh", "-c", NETWORK], capture_output=True, text=True, env=environment, check=True).stdout
            found += [f"{host.name} {line.partition(LEFT)[0]}" for line in sorted(shown.splitlines())]
        return found
