"""What the subjects have in common: hosts, timers, and the rows that every VRRP daemon has."""

from __future__ import annotations

import contextlib
import math
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Container, Sequence
from pathlib import Path

from tests.support.daemon import LIMIT_S
from tests.support.network import Host
from tests.support.processes import process_tree
from tests.support.site import VIP, Node, Site
from tests.support.waiting import wait_until

from bench.waits.workload import Workload

Rows = dict[str, Callable[[], float]]
"""The function of a row makes one measurement, and returns seconds."""
POLL_S = 0.002
SLOW_LIMIT_S = 10 * LIMIT_S
SECOND_VIP = "192.0.2.81"
HAPROXY = """
defaults
  mode http
  timeout client 10s
frontend web
  bind :80
  monitor-uri /health
"""

# The rows that have a counterpart.
HELP, STATUS, CHECK, CONNECTIONS, LISTING = "--help", "status", "check", "connections --all", "ipvsadm -L -n"
RELOAD, NEW_VIP, DRAIN = "reload, unchanged", "reload, until a new VIP is up", "server drain"
START, STOP, FAILOVER = "start, until BACKUP", "stop, until the peer has the VIP", "failover, until the peer has the VIP"
METRICS, OVERVIEW = "GET /metrics", "page /"


def time_command(host: Host, argv: Sequence[str | Path], statuses: Container[int] = (0,)) -> float:
    with host.inside():
        started_at = time.perf_counter()
        done = subprocess.run(argv, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, check=False)
        seconds = time.perf_counter() - started_at
    if b"No such option" in done.stderr:  # an earlier build
        return math.nan
    assert done.returncode in statuses, f"{argv}: status {done.returncode}: {done.stderr.decode()[-2000:]}"
    return seconds


def time_until(action: Callable[[], object], condition: Callable[[], bool], description: str) -> float:
    started_at = time.perf_counter()
    action()
    wait_until(condition, SLOW_LIMIT_S, description, interval_s=POLL_S)
    return time.perf_counter() - started_at


def time_request(host: Host, request: urllib.request.Request) -> float:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with host.inside():
        started_at = time.perf_counter()
        with opener.open(request, timeout=LIMIT_S) as response:
            response.read()
        return time.perf_counter() - started_at


class Subject(contextlib.ExitStack):
    """A program that is running with a workload."""

    site_type = Site

    def __init__(self, name: str, workload: Workload, nodes: int) -> None:
        super().__init__()
        self.name = name
        self.workload = workload
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="waits-")))
        self.directory.chmod(0o755)
        self.site = self.enter_context(self.site_type(self.directory, nodes, forwarding=True))

    def start(self) -> None:
        """Start the program, and wait until it is idle."""
        raise NotImplementedError

    def pids(self) -> list[int]:
        """Return the processes of the node that has the clients."""
        raise NotImplementedError

    def rows(self) -> Rows:
        raise NotImplementedError

    def web_rows(self) -> Rows:
        """These come last, because a web process would count in the memory."""
        return {}


class VrrpPair(Subject):
    def __init__(self, name: str, workload: Workload) -> None:
        super().__init__(name, workload, nodes=2)
        self.text = ""

    @property
    def master(self) -> Node:
        return self.site.wait_for_holder(limit_s=SLOW_LIMIT_S)

    def file_of(self, node: Node) -> Path:
        return node.file

    def configuration(self) -> str:
        raise NotImplementedError

    def settle(self) -> None:
        """Wait until the backup is ready to take over."""
        raise NotImplementedError

    def start(self) -> None:
        if self.workload.size.servers:
            self.workload.start_servers(self.site)
        else:
            (self.directory / "haproxy.cfg").write_text(HAPROXY)
            for node in self.site.nodes:
                node.host.start(["haproxy", "-db", "-f", self.directory / "haproxy.cfg"], stderr=subprocess.DEVNULL)
        self.text = self.configuration()
        for node in self.site.nodes:
            self.file_of(node).write_text(self.text)
            node.start()
        self.settle()
        self.workload.open_connections(self.site)

    def pids(self) -> list[int]:
        return process_tree(self.master.process.pid)

    def with_second_vip(self) -> str:
        return self.text.replace(f"{VIP}/24\n", f"{VIP}/24\n        {SECOND_VIP}/24\n")

    def time_new_vip(self, reload: Callable[[Node], object]) -> float:
        master = self.master
        self.file_of(master).write_text(self.with_second_vip())
        seconds = time_until(lambda: reload(master), lambda: master.has_vip(SECOND_VIP), "the new VIP is up")
        self.await_reload(master)
        self.file_of(master).write_text(self.text)
        time_until(lambda: reload(master), lambda: not master.has_vip(SECOND_VIP), "the new VIP is gone")
        self.await_reload(master)
        return seconds

    def await_reload(self, node: Node) -> None:
        """Wait until the rest of a reload has ended."""

    def time_start(self) -> float:
        backup = self.site.peer_of(self.master)
        backup.stop(SLOW_LIMIT_S)
        seconds = time_until(backup.start, lambda: "Entering BACKUP STATE" in backup.log_since_start(), "the node is BACKUP")
        self.settle()
        return seconds

    def time_stop(self) -> float:
        master = self.master
        seconds = time_until(master.process.terminate, self.site.peer_of(master).has_vip, "the peer has the VIP")
        master.process.wait(SLOW_LIMIT_S)
        master.start()
        self.settle()
        return seconds
