"""Builds a site with Relevo or keepalived. Each action of a scenario is a method that takes the affected node."""

from __future__ import annotations

import contextlib
import fcntl
import os
import re
import signal
import socket
import struct
import subprocess
import sys
import threading
from pathlib import Path
from typing import Final

from relevo.cli.setup.configuration_text import KEY_FILE, configuration_text
from relevo.cli.setup.parameters import Parameters, parse_check
from tests.interop.recommended_differential import keepalived
from tests.interop.recommended_differential.clients import HTTP, REDIS, Clients
from tests.interop.recommended_differential.scenario import Layout, Role, Service
from tests.netns.provider_mock import ENDPOINT, SCRIPTS, Hetzner, number_of
from tests.releases.builds import built_release
from tests.support.daemon import LIMIT_S, RELEVO, count_servers_in_plane
from tests.support.network import IFF_UP, NO_ARP_FOR_LOOPBACK, SIOCSIFFLAGS, Host, kill_group
from tests.support.processes import find_program
from tests.support.site import KEEPALIVED, VIP, Node, Site
from tests.support.waiting import wait_until

PREVIOUS_RELEASE: Final = "e974e48"
GATEWAY: Final = "192.0.2.254"
SERVERS: Final = ("192.0.2.11", "192.0.2.12")
MAX_CONNECTIONS: Final = 100
PROVIDER_DELAY_S: Final = 2.0
SIOCBRADDIF: Final = 0x89A2
SIOCBRDELIF: Final = 0x89A3
HAS_STARTED: Final = r"Entering (BACKUP|FAULT)|VRRP_Script\(\w+\) failed"
"""keepalived logs no state on a node whose first check fails."""
HAPROXY: Final = f"""
global
  maxconn {MAX_CONNECTIONS}
  nbthread 1
  stats socket {{directory}}/haproxy.sock level admin
defaults
  mode http
  timeout connect 1s
  timeout client 1h
  timeout server 1h
frontend web
  bind :80
  monitor-uri /health
  monitor fail if {{{{ nbsrv(application) eq 0 }}}}
  http-request return status 503 if {{{{ nbsrv(application) eq 0 }}}}
  http-request return status 200 content-type text/plain string {{name}}
backend application
  server only 127.0.0.1:9
"""
DIRECT_ROUTING: Final = """
table netdev direct_routing {{
    chain ingress {{
        type filter hook ingress device eth0 priority 0
        ip daddr {vip} tcp dport 80 fib daddr type local ether saddr set {node} ether daddr set {server} fwd to eth0
    }}
}}
"""


class ComparedSite(Site):
    """The nodes, their daemons, and the events that do not depend on the service."""

    protocol = HTTP

    def __init__(self, directory: Path, layout: Layout, relevo: Path | None) -> None:
        """``relevo`` is the directory that contains the package. Without one, the nodes run keepalived."""
        super().__init__(directory, layout.nodes)
        self.layout, self.relevo = layout, relevo
        ordered = self.nodes[::-1] if layout.master_has_highest_address else self.nodes
        self.roles = dict(zip(Role, ordered, strict=False))
        self.master, *self.backups = ordered
        self.services: dict[Node, subprocess.Popen[bytes]] = {}
        self.reported_problems: set[str] = set()
        self.clients: Clients

    def bring_up(self) -> None:
        """Start the services, the master and the backups, in this order."""
        if self.layout.has_gateway:
            self.connect(self.add_host("gateway"), "lan", f"{GATEWAY}/24")
            for node in self.nodes:
                node.host.ip(f"route add default via {GATEWAY}")
        self.start_services()
        for node in self.nodes:
            node.file.write_text(self.relevo_file(node) if self.relevo else self.keepalived_file(node))
        self.start_daemon(self.master)
        self.wait_for_holder(self.master)
        for node in self.backups:
            self.start_daemon(node)
        wait_until(lambda: all(map(self.has_started, self.backups)), LIMIT_S, self.logs, interval_s=0.1)

    def has_started(self, node: Node) -> bool:
        return bool(re.search(HAS_STARTED, node.log()))

    def start_clients(self, arrival_interval_s: float) -> None:
        self.clients = self.enter_context(Clients(self.client, self.protocol, arrival_interval_s))
        wait_until(self.clients.are_connected, LIMIT_S, self.logs)

    def node_with(self, role: Role) -> Node:
        return next(iter(self.holders()), self.master) if role is Role.HOLDER else self.roles[role]

    def takeovers(self) -> int:
        return sum(node.log().count("Entering MASTER STATE") for node in self.nodes) - 1

    def start_services(self) -> None:
        raise NotImplementedError

    def relevo_file(self, node: Node) -> str:
        raise NotImplementedError

    def keepalived_file(self, node: Node) -> str:
        raise NotImplementedError

    def init_file(self, node: Node, **service: object) -> str:
        """Return the file of ``relevo init``. All namespaces have the same host name, so each node gets a ``router_id``."""
        text = configuration_text(Parameters(VIP, 24, 51, tuple(each.address for each in self.nodes), **service))
        return text.replace(KEY_FILE, str(self.key)).replace("global_defs {", f"global_defs {{\nrouter_id {node.name}")

    # -- the network and the host --

    def drop_frames(self, node: Node) -> None:
        self._set_bridge_port(node, SIOCBRDELIF)

    def pass_frames(self, node: Node) -> None:
        self._set_bridge_port(node, SIOCBRADDIF)

    def drop_carrier(self, node: Node) -> None:
        self._switch_ioctl(SIOCSIFFLAGS, self.port_of(node.host), 0)

    def restore_carrier(self, node: Node) -> None:
        self._switch_ioctl(SIOCSIFFLAGS, self.port_of(node.host), IFF_UP)

    def _set_bridge_port(self, node: Node, request: int) -> None:
        with self.switch.inside():
            index = socket.if_nametoindex(self.port_of(node.host))
        self._switch_ioctl(request, "lan", index)

    def _switch_ioctl(self, request: int, interface: str, value: int) -> None:
        """Starting ip(8) on a busy host takes longer than the shortest events."""
        with self.switch.socket() as sock:
            fcntl.ioctl(sock, request, struct.pack("16si20x", interface.encode(), value))

    def isolate(self, node: Node) -> None:
        """Isolated nodes reach all hosts except each other."""
        self.switch.ip(f"link set {self.port_of(node.host)} type bridge_slave isolated on")

    def end_isolation(self, node: Node) -> None:
        self.switch.ip(f"link set {self.port_of(node.host)} type bridge_slave isolated off")

    def pause_host(self, node: Node) -> None:
        self._signal_programs(node, signal.SIGSTOP)
        self.drop_frames(node)

    def resume_host(self, node: Node) -> None:
        self.pass_frames(node)
        self._signal_programs(node, signal.SIGCONT)

    def _signal_programs(self, node: Node, number: int) -> None:
        for program in filter(None, (node.process, self.services.get(node))):
            os.killpg(program.pid, number)

    def saturate_cpus(self, _: Node) -> None:
        for _cpu in os.sched_getaffinity(0):
            self.client.start(["sh", "-c", "while :; do :; done"])

    # -- the daemon --

    def start_daemon(self, node: Node) -> None:
        if self.relevo is None:
            node.program = (*KEEPALIVED, "--vrrp")
        else:
            is_previous = node is self.roles.get(self.layout.previous_release)
            source = built_release(PREVIOUS_RELEASE) if is_previous else self.relevo
            node.program = ("env", "--unset=PYTHONDONTWRITEBYTECODE", f"PYTHONPATH={source}", *RELEVO)
        node.start()

    def stop_daemon(self, node: Node) -> None:
        node.stop()

    def restart_daemon(self, node: Node) -> None:
        node.stop()
        self.start_daemon(node)

    def fail_over(self, node: Node) -> None:
        """keepalived has no such command, so its operator restarts it."""
        if self.relevo:
            node.run("failover", "VI_1")
        else:
            self.restart_daemon(node)

    def begin_maintenance(self, node: Node) -> None:
        """keepalived has no such command, so its operator stops it."""
        if self.relevo:
            node.run("failover", "--keep")
        else:
            node.stop()

    def read_status(self, _: Node) -> None:
        if self.relevo:
            self.reported_problems = {kind for node in self.nodes for kind in node.problems() or ()}

    # -- a service on a node --

    def pause_service(self, node: Node) -> None:
        self.services[node].send_signal(signal.SIGSTOP)

    def resume_service(self, node: Node) -> None:
        self.services[node].send_signal(signal.SIGCONT)

    def kill_service(self, node: Node) -> None:
        kill_group(self.services[node])


def _start_haproxy(host: Host, directory: Path) -> subprocess.Popen[bytes]:
    file = directory / "haproxy.cfg"
    file.write_text(HAPROXY.format(directory=directory, name=host.name))
    return host.start(["haproxy", "-db", "-f", file], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


class HaproxySite(ComparedSite):
    def start_services(self) -> None:
        for node in self.nodes:
            self.start_service(node)

    def relevo_file(self, node: Node) -> str:
        return self.init_file(node, check=parse_check("http://127.0.0.1/health"))

    def keepalived_file(self, node: Node, vip: str = f"{VIP}/24", settings: str = "") -> str:
        check = f"{find_program('curl')} -sf --noproxy * -m {keepalived.CHECK_S:g} -o /dev/null http://127.0.0.1/health"
        return keepalived.configuration(vip, check, settings)

    def start_service(self, node: Node) -> None:
        self.services[node] = _start_haproxy(node.host, node.directory)

    def fail_service(self, node: Node) -> None:
        """Let HAProxy respond with 503, as when it has lost its backend."""
        self._set_backend(node, "disable")

    def repair_service(self, node: Node) -> None:
        self._set_backend(node, "enable")

    def _set_backend(self, node: Node, command: str) -> None:
        with socket.socket(socket.AF_UNIX) as sock:
            sock.settimeout(LIMIT_S)
            sock.connect(str(node.directory / "haproxy.sock"))
            sock.sendall(f"{command} server application/only\n".encode())
            assert sock.recv(4096) == b"\n"

    def overload(self, _: Node) -> None:
        """Let more active clients connect than one HAProxy accepts."""
        self.clients.add_load(MAX_CONNECTIONS)

    def end_overload(self, _: Node) -> None:
        self.clients.remove_load()


class SlowProvider(Hetzner):
    """Routes the client's packets to a node some time after its request, regardless of ARP."""

    def __init__(self, client: Host) -> None:
        super().__init__()
        self._client = client
        self.requests: list[threading.Timer] = []

    def assign(self, server: int) -> None:
        self.requests.append(threading.Timer(PROVIDER_DELAY_S, self._route, [server]))
        self.requests[-1].start()

    def _route(self, server: int) -> None:
        self._client.ip(f"route replace {VIP} via 192.0.2.{server}")
        self.server = server

    def server_close(self) -> None:
        super().server_close()
        for request in self.requests:
            request.cancel()
            request.join()


class ProviderSite(HaproxySite):
    def start_services(self) -> None:
        super().start_services()
        self.client.ip(f"route add unreachable {VIP}")
        with self.client.inside():
            provider = self.enter_context(SlowProvider(self.client))
        threading.Thread(target=provider.serve_forever, daemon=True).start()
        self.callback(provider.shutdown)
        (self.directory / "token").write_text("secret\n")

    def relevo_file(self, node: Node) -> str:
        scripts = "".join(f'{action}_script "{self._script(node, action)}"\n' for action in ("attach", "check"))
        settings = f"nopreempt\n{self._unicast(node)}address_provider {{\n{scripts}}}"
        text = super().relevo_file(node).replace("global_defs {", "global_defs {\nenable_script_security")
        return text.replace(f"{VIP}/24", f"{VIP}/32").replace("nopreempt", settings)

    def keepalived_file(self, node: Node) -> str:
        return super().keepalived_file(node, f"{VIP}/32", f'{self._unicast(node)}notify_master "{self._script(node, "attach")}"')

    def _unicast(self, node: Node) -> str:
        peers = "\n".join(each.address for each in self.nodes if each is not node)
        return f"unicast_src_ip {node.address}\nunicast_peer {{\n{peers}\n}}\n"

    def _script(self, node: Node, action: str) -> str:
        program = f"{find_program('env')} -i HCLOUD_ENDPOINT={ENDPOINT} {sys.executable} {SCRIPTS}/hetzner-address"
        return f"{program} {action} {self.directory}/token {number_of(node)} 7"


class RedisSite(ComparedSite):
    protocol = REDIS

    def start_services(self) -> None:
        self.start_service(self.master)
        for node in self.backups:
            self.start_service(node, "--replicaof", self.master.address, str(REDIS.port))
        for node in self.backups:
            wait_until(lambda node=node: "master_link_status:up" in self._redis(node, "INFO replication"), LIMIT_S, "replication")

    def relevo_file(self, node: Node) -> str:
        return self.init_file(node, check=parse_check("redis://127.0.0.1"), role="primary")

    def keepalived_file(self, node: Node) -> str:
        check = f"{find_program('sh')} -c 'redis-cli role | grep -qx master'"
        return keepalived.configuration(f"{VIP}/24", check)

    def start_service(self, node: Node, *options: str) -> None:
        """Start Redis without data, and by default as a primary. The name of its file identifies the node to the clients."""
        (node.directory / node.name).unlink(missing_ok=True)
        files = ("--save", "", "--dir", node.directory, "--dbfilename", node.name)
        argv = ["redis-server", *files, "--protected-mode", "no", "--repl-diskless-sync-delay", "0", *options]
        self.services[node] = node.host.start(argv, stdout=subprocess.DEVNULL)

    def promote(self, node: Node) -> None:
        assert self._redis(node, "REPLICAOF NO ONE") == "+OK\r\n"

    def demote(self, node: Node) -> None:
        assert self._redis(node, f"REPLICAOF {self.backups[0].address} {REDIS.port}") == "+OK\r\n"

    def _redis(self, node: Node, command: str) -> str:
        with node.host.socket() as sock, contextlib.suppress(ConnectionRefusedError):
            sock.settimeout(LIMIT_S)
            sock.connect(("127.0.0.1", REDIS.port))
            sock.sendall(f"{command}\r\n".encode())
            return sock.recv(4096).decode()
        return ""


class RealServerSite(ComparedSite):
    """Direct routing to two servers. Relevo uses ``ebpf``, because many test hosts have no IPVS.

    keepalived therefore only moves the VIP, and a stateless nftables rule on each node forwards to one server. With the same
    server on all nodes, every connection survives a move, as with perfect sync. With different servers, none does.
    """

    def start_services(self) -> None:
        servers = []
        for number, address in enumerate(SERVERS, 1):
            server = self.add_host(f"server{number}", NO_ARP_FOR_LOOPBACK)
            self.connect(server, "lan", f"{address}/24")
            server.ip(f"address add {VIP}/32 dev lo")
            (directory := self.directory / server.name).mkdir()
            _start_haproxy(server, directory)
            servers.append(server)
        if self.relevo is None:
            for node in self.nodes:
                server = servers[0] if self._is_synced() or node is self.master else servers[1]
                rules = DIRECT_ROUTING.format(vip=VIP, node=_mac_address(node.host), server=_mac_address(server))
                node.host.run("nft", "-f", "-", stdin=rules)

    def relevo_file(self, node: Node) -> str:
        text = self.init_file(node, servers=SERVERS, server_port=HTTP.port)
        if not self._is_synced():
            text = re.sub(r"lvs_sync_daemon .*", "", text)
        return text.replace("global_defs {", "global_defs {\ndata_plane ebpf")

    def keepalived_file(self, node: Node) -> str:
        return keepalived.configuration(f"{VIP}/24")

    def has_started(self, node: Node) -> bool:
        return super().has_started(node) and (self.relevo is None or count_servers_in_plane(node.run_dir) == len(SERVERS))

    def _is_synced(self) -> bool:
        return self.layout.service is Service.SYNCED_SERVERS


def _mac_address(host: Host) -> str:
    return host.ip("link show dev eth0").partition("link/ether")[2].split()[0]


SITES: Final = {
    Service.HAPROXY: HaproxySite,
    Service.PROVIDER: ProviderSite,
    Service.REDIS: RedisSite,
    Service.SERVERS: RealServerSite,
    Service.SYNCED_SERVERS: RealServerSite,
}
