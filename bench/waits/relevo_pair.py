"""A pair of one build of Relevo: that of ``relevo init``, or a load balancer with heartbeats and connection sync."""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import Request

from tests.support.daemon import write_key
from tests.support.shared_files import SharedFileNode, start_sshd
from tests.support.site import CLIENT_NUMBER, VIP, Node, Site
from tests.support.waiting import wait_until

from bench.waits import subject
from bench.waits.builds import Build
from bench.waits.subject import SECOND_VIP, SLOW_LIMIT_S, Rows, VrrpPair, time_command, time_request, time_until
from bench.waits.workload import Workload
from relevo.model.snapshot import Snapshot

BALANCER = """global_defs {{
    directors {nodes}
    directors_key file:{key}
    data_plane {plane}
    lvs_sync_daemon eth0 inst VI_1
}}
vrrp_instance VI_1 {{
    interface eth0
    virtual_router_id {router_id}
    nopreempt
    virtual_ipaddress {{
        {vip}/24
    }}
}}
"""
WEB = "web {{\n    write_token {token}\n}}\n"
ANY_HEALTH = (0, 1, 3, 4, 5)
"""The exit statuses of the commands that report the health of a node or host."""
CACHE_S = 2.1
"""The web process has a new snapshot after this time."""


class RelevoSite(Site):
    node_type = SharedFileNode


class RelevoPair(VrrpPair):
    site_type = RelevoSite

    def __init__(self, build: Build, workload: Workload, plane: str) -> None:
        super().__init__(build.name, workload)
        self._build = build
        self._plane = plane
        self._token = write_key(self.directory / "token")
        self._reloads: list[subprocess.Popen[str]] = []
        for node in self.site.nodes:
            node.program = (*node.with_own_files, build.command)

    def file_of(self, node: Node) -> Path:
        return node.own_file()

    def configuration(self) -> str:
        nodes, workload = [node.address for node in self.site.nodes], self.workload
        if not workload.size.servers:
            return self._build.init_file(self.site.key, VIP, workload.router_id, nodes)
        text = BALANCER.format(nodes=" ".join(nodes), key=self.site.key, plane=self._plane, router_id=workload.router_id, vip=VIP)
        return text + workload.virtual_servers()

    def start(self) -> None:
        start_sshd(self.site, path=Path(self._build.command).parent)
        super().start()
        if expected := self.workload.size.connections:
            count = int(self.master.run("connections", "--count"))
            assert count == expected, f"{self.name} has {count} of {expected} connections"

    def settle(self) -> None:
        def is_ready(snapshot: Snapshot) -> bool:
            has_servers = sum(server.in_plane for server in snapshot.balancer.servers) == self.workload.size.servers
            return has_servers and all(
                each.state == "MASTER" or each.takeover_by == "heartbeats" for each in snapshot.vrrp.instances
            )

        for node in (self.master, self.site.peer_of(self.master)):
            wait_until(partial(self._holds, node, is_ready), SLOW_LIMIT_S, node.log, interval_s=0.5)
        time.sleep(1)  # the hellos then have these states

    @staticmethod
    def _holds(node: Node, condition: Callable[[Snapshot], bool]) -> bool:
        return node.state() in ("MASTER", "BACKUP") and condition(node.snapshot())

    # -- commands ----------------------------------------------------------------------------------------------

    def run(self, *words: str | Path, statuses: tuple[int, ...] = (0,)) -> float:
        """Time a command on the master."""
        master = self.master
        argv = ["env", f"RELEVO_RUN_DIR={master.run_dir}", self._build.command, *words]
        return time_command(master.host, argv, statuses)

    def rows(self) -> Rows:
        file, recording = self.file_of(self.site.nodes[0]), self.directory / "recording"
        rows = {subject.HELP: partial(self.run, "--help")}
        for words in ("status", "status --json", "cluster status", "doctor"):
            rows[words] = partial(self.run, *words.split(), statuses=ANY_HEALTH)
        for words in ("events", "events --all-nodes", "explain VI_1", "explain nopreempt", "plan"):
            rows[words] = partial(self.run, *words.split(), statuses=ANY_HEALTH)
        for command in ("check", "config", "fmt"):
            rows[command] = partial(self.run, command, file, statuses=ANY_HEALTH)
        rows["diff"] = partial(self.run, "diff", file, file)
        rows["pair"] = partial(self.run, "pair", file, file, statuses=ANY_HEALTH)
        rows["record"] = partial(self.run, "record", "--force", recording)
        rows["replay"] = partial(self.run, "replay", recording, statuses=ANY_HEALTH)
        rows |= (
            self._balancer_rows()
            if self.workload.size.servers
            else {"digest": partial(self.run, "digest", "http://127.0.0.1/health")}
        )
        return rows | {
            subject.RELOAD: partial(self.run, "reload"),
            subject.NEW_VIP: partial(self.time_new_vip, lambda node: self._reloads.append(node.begin_reload())),
            "reload --all-nodes --copy, new VIP": self._time_cluster_reload,
            subject.FAILOVER: self._time_failover,
            subject.STOP: self.time_stop,
            subject.START: self.time_start,
        }

    def _balancer_rows(self) -> Rows:
        port, _ = self.workload.any_server()
        rows = {}
        for words in ("sync status", "connections", "connections --count", subject.CONNECTIONS, subject.LISTING):
            rows[words] = partial(self.run, *words.split(), statuses=ANY_HEALTH)
        rows["trace"] = partial(self.run, "trace", self.site.address(CLIENT_NUMBER), f"{VIP}:{port}")
        rows["explain SERVER"] = lambda: self.run("explain", self.workload.any_server()[1], statuses=ANY_HEALTH)
        rows[subject.DRAIN] = self._time_drain
        if self._plane == "ebpf":
            rows["access deny"] = self._time_denial
        return rows

    def _time_drain(self) -> float:
        port, address = self.workload.any_server()
        words = ("server", f"{VIP}:{port}", f"{address}:{port}")
        seconds = self.run(*words, "drain")
        self.run(*words, "ready")
        return seconds

    def _time_denial(self) -> float:
        seconds = self.run("access", "deny", "198.51.100.0/24")
        self.run("access", "forget", "198.51.100.0/24")
        return seconds

    def await_reload(self, node: Node) -> None:
        self._reloads.pop().communicate(timeout=SLOW_LIMIT_S)

    def _time_cluster_reload(self) -> float:
        master = self.master
        self.file_of(master).write_text(self.with_second_vip())
        seconds = time_until(
            partial(master.reload, "--all-nodes", "--copy", "--force"),  # 0.4.0 takes the restored file of the peer for an edit
            partial(master.has_vip, SECOND_VIP),
            "the VIP is up",
        )
        master.reload("--all-nodes", "--rollback", "--yes")
        for node in self.site.nodes:
            self.file_of(node).write_text(self.text)
        self.settle()
        return seconds

    def _time_failover(self) -> float:
        master, commands = self.master, []
        argv = [self._build.command, "failover", "VI_1", "--run-dir", master.run_dir]
        begin = partial(master.host.start, argv, stdout=subprocess.DEVNULL)
        seconds = time_until(lambda: commands.append(begin()), self.site.peer_of(master).has_vip, "the peer has the VIP")
        commands[0].wait(SLOW_LIMIT_S)
        master.command("failover", "VI_1", "--back")
        self.settle()
        return seconds

    def reload_and_query(self) -> None:
        """Change a setting, and request the status."""
        file = self.file_of(self.master)
        text = file.read_text()
        file.write_text(self.text if text != self.text else text.replace("nopreempt", "nopreempt\ngarp_master_repeat 4"))
        self.run("reload")
        self.run("status", "--json")

    def query_everything(self) -> None:
        """Return to the original file, and run each command once, except those that move the VIP."""
        self.file_of(self.master).write_text(self.text)
        self.run("reload")
        for name, row in self.rows().items():
            if name not in (subject.FAILOVER, subject.STOP, subject.START):
                row()

    # -- the web process ---------------------------------------------------------------------------------------

    def web_rows(self) -> Rows:
        master = self.master
        for node in self.site.nodes:
            self.file_of(node).write_text(self.text + WEB.format(token=self._token))
            node.reload()
        wait_until(lambda: ":9165 " in master.host.run("ss", "-ltn"), SLOW_LIMIT_S, master.log)
        rows = {"GET /metrics, new snapshot": self._time_uncached_metrics, subject.METRICS: partial(self._request, "/metrics")}
        pages = dict.fromkeys(("/", "/problems", "/cluster", "/events"), "") | {"/search": "q=VI_1"}
        routes = dict.fromkeys(("/health", "/summary", "/services", "/servers", "/status", "/events", "/plan"), "")
        changes: dict[str, dict[str, object]] = {"/reload": {}}
        if self.workload.size.servers:
            port, address = self.workload.any_server()
            service, server = f"TCP {VIP}:{port}", f"{address}:{port}"
            pages |= {"/service": urlencode({"name": service}), "/server": urlencode({"service": service, "name": server})}
            pages["/connections"] = ""
            routes |= dict.fromkeys(("/rates", "/connections", "/sync"), "")
            routes["/trace"] = urlencode({"client": self.site.address(CLIENT_NUMBER), "virtual": VIP, "virtual_port": port})
            changes["/server"] = {"service": service, "server": server, "mode": "ready"}
            changes["/connections/drop"] = {"client": "198.51.100.1"}
        rows |= {f"page {path}": partial(self._request, f"{path}?{query}") for path, query in pages.items()}
        rows |= {f"GET /api/v1{path}": partial(self._request, f"/api/v1{path}?{query}") for path, query in routes.items()}
        return rows | {f"POST /api/v1{path}": partial(self._request, f"/api/v1{path}", body) for path, body in changes.items()}

    def _request(self, path: str, body: dict[str, object] | None = None) -> float:
        headers = {"Authorization": f"Bearer {self._token.read_text()}", "Content-Type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        return time_request(self.master.host, Request(f"http://127.0.0.1:9165{path}", data, headers))

    def _time_uncached_metrics(self) -> float:
        time.sleep(CACHE_S)
        return self._request("/metrics")
