"""The counterparts: keepalived for VRRP and IPVS, and HAProxy for many servers on a host without IPVS."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import time
from functools import partial
from urllib.request import Request

from tests.support.network import PATH
from tests.support.processes import process_tree
from tests.support.site import KEEPALIVED, VIP, Node, Site
from tests.support.waiting import wait_until

from bench.waits import subject
from bench.waits.subject import SLOW_LIMIT_S, Rows, Subject, VrrpPair, time_command, time_request, time_until
from bench.waits.workload import Workload

INSTANCE = """global_defs {{
    script_user root
    enable_script_security
}}
{script}
vrrp_instance VI_1 {{
    interface eth0
    virtual_router_id {router_id}
    nopreempt
    virtual_ipaddress {{
        {vip}/24
    }}
{tracking}}}
"""
SCRIPT = """vrrp_script service {
    script "/usr/bin/curl -sf --noproxy * -m 2 -o /dev/null http://127.0.0.1/health"
    interval 2
    timeout 2
    fall 2
}"""
TRACKING = "    track_script {\n        service\n    }\n"
HAPROXY = """
global
  nbthread 1
  maxconn 1000
  stats socket {directory}/haproxy.sock level admin
defaults
  mode tcp
  timeout connect 1s
  timeout client 1h
  timeout server 1h
frontend statistics
  mode http
  bind 127.0.0.1:9165
  http-request use-service prometheus-exporter if {{ path /metrics }}
  stats uri /
"""
SETTLE_S = 2.5
"""keepalived's backup has then received an advert, and has a result of its script."""


class KeepalivedNode(Node):
    def start(self) -> None:
        super().start(env=os.environ | {"PATH": PATH, "TMPDIR": str(self.directory)})  # for the dump of SIGUSR1


class KeepalivedSite(Site):
    node_type = KeepalivedNode


class Keepalived(VrrpPair):
    site_type = KeepalivedSite

    def __init__(self, workload: Workload) -> None:
        super().__init__("keepalived", workload)
        for node in self.site.nodes:
            node.program = KEEPALIVED

    def configuration(self) -> str:
        script, tracking = ("", "") if self.workload.size.servers else (SCRIPT, TRACKING)
        text = INSTANCE.format(script=script, router_id=self.workload.router_id, vip=VIP, tracking=tracking)
        return text + self.workload.virtual_servers()

    def settle(self) -> None:
        backup = self.site.peer_of(self.master)
        wait_until(lambda: backup.state() == "BACKUP", SLOW_LIMIT_S, backup.log)
        time.sleep(SETTLE_S)

    def await_reload(self, node: Node) -> None:
        time.sleep(SETTLE_S)  # keepalived does not report the end

    def rows(self) -> Rows:
        host, file = self.master.host, self.master.file
        rows = {
            subject.HELP: partial(time_command, host, ["keepalived", "--help"]),
            subject.STATUS: self._time_dump,
            subject.CHECK: partial(time_command, host, ["keepalived", "-t", "-f", file]),
            subject.NEW_VIP: partial(self.time_new_vip, lambda node: node.process.send_signal(signal.SIGHUP)),
            subject.START: self.time_start,
            subject.STOP: self.time_stop,
            subject.FAILOVER: self.time_stop,  # it has no other way to move a VIP on request
        }
        if self.workload.size.servers:
            rows[subject.LISTING] = partial(time_command, host, ["ipvsadm", "-L", "-n"])
            rows[subject.CONNECTIONS] = partial(time_command, host, ["ipvsadm", "-L", "-n", "-c"])
        return rows

    def _time_dump(self) -> float:
        master = self.master
        dump = master.directory / "keepalived.data"
        dump.unlink(missing_ok=True)
        send = partial(time_command, master.host, ["sh", "-c", f"kill -USR1 {master.process.pid}"])
        return time_until(send, lambda: dump.exists() and "< Interfaces >" in dump.read_text(), "keepalived writes its dump")


class Haproxy(Subject):
    """It has the same servers and checks, but no connections."""

    def __init__(self, workload: Workload) -> None:
        super().__init__("HAProxy", workload, nodes=1)
        self._host = self.site.nodes[0].host
        self._file = self.directory / "haproxy.cfg"

    def start(self) -> None:
        self.workload.start_servers(self.site)
        text = HAPROXY.format(directory=self.directory)
        for port, weights in self.workload.weights.items():
            text += f"listen port{port}\n  bind :{port}\n  default-server check inter {self.workload.size.check_interval_s}s\n"
            text += "".join(f"  server {address} {address}:80 weight {weight}\n" for address, weight in weights.items())
        self._file.write_text(text)
        self._process = self._host.start(["haproxy", "-W", "-db", "-f", self._file], stderr=subprocess.DEVNULL)
        wait_until(self._worker, SLOW_LIMIT_S, "HAProxy responds")

    def pids(self) -> list[int]:
        return process_tree(self._process.pid)

    def _command(self, line: str) -> str:
        with socket.socket(socket.AF_UNIX) as sock:
            sock.connect(str(self.directory / "haproxy.sock"))
            sock.sendall(f"{line}\n".encode())
            return sock.makefile().read()

    def _worker(self) -> str:
        """Return the line with the PID of the worker that responds."""
        try:
            return next((line for line in self._command("show info").splitlines() if line.startswith("Pid:")), "")
        except OSError:
            return ""

    def rows(self) -> Rows:
        return {
            subject.HELP: partial(time_command, self._host, ["haproxy", "-v"]),
            subject.STATUS: lambda: time_until(partial(self._command, "show stat"), lambda: True, ""),
            subject.CHECK: partial(time_command, self._host, ["haproxy", "-c", "-f", self._file]),
            subject.RELOAD: self._time_reload,
            subject.DRAIN: self._time_drain,
        }

    def web_rows(self) -> Rows:
        paths = {subject.METRICS: "/metrics", subject.OVERVIEW: "/"}
        return {name: partial(time_request, self._host, Request(f"http://127.0.0.1:9165{path}")) for name, path in paths.items()}

    def _time_reload(self) -> float:
        previous = self._worker()
        reload = partial(self._process.send_signal, signal.SIGUSR2)
        seconds = time_until(reload, lambda: self._worker() not in ("", previous), "HAProxy has a new worker")
        time.sleep(0.5)  # its master ignores the signal until it has restarted itself
        return seconds

    def _time_drain(self) -> float:
        port, address = self.workload.any_server()
        return time_until(partial(self._command, f"set server port{port}/{address} state drain"), lambda: True, "")
