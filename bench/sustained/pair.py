"""Two nodes between a router and four servers. There is no bridge, because it would take the frames out of XDP.

::

                         ┌── front   node a   back ──┐
    clients ── router ───┤             │ sync        ├─── servers        The namespace ``outside`` has both ends.
                         └── front   node b   back ──┘
"""

from __future__ import annotations

import contextlib
import os
import re
import signal
import socket
import subprocess
import tempfile
from pathlib import Path

from tests.netns.master_change.rig import END_WITH_PARENT, LIMIT_S, RELEVO
from tests.support.processes import process_tree
from tests.support.waiting import wait_until

from bench.sustained.traffic import Traffic
from bench.xdp_live_frames import Generator
from relevo.api import schema
from relevo.api.client import send_request
from relevo.errors import ControlError
from relevo.lab.namespaces import NetworkNamespaces, mount_private_bpffs
from relevo.model import Endpoint
from relevo.model.service_table import Flow, SyncRole, SyncState, TraceDecision
from relevo.observe.snapshot import BalancerSnapshot
from relevo.planes.ebpf.pins import remove_pins
from relevo.planes.registry import pin_directory

NODES = {"a": 1, "b": 2}
VIP = "10.1.0.240"
ROUTERS = ("10.1.0.100", "10.1.0.101")
SERVERS = tuple(f"10.2.0.{number}" for number in range(11, 15))
CONFIGURATION = """
global_defs {{
    data_plane {plane}
    ebpf_hooks xdp
    lvs_sync_daemon sync V
    {key}
}}
vrrp_instance V {{
    interface sync
    virtual_router_id 51
    nopreempt
    virtual_ipaddress {{
        {vip}/32 dev front
    }}
}}
"""


def _mac(address: str) -> bytes:
    return b"\2\0" + socket.inet_aton(address)


class Pair(contextlib.ExitStack):
    """The network and the daemons. ``path`` is a data plane, or ``nftables``, which has no daemon and no backup."""

    def __init__(self, path: str, forwarding: str, *, key: bool = True) -> None:
        super().__init__()
        mount_private_bpffs()
        self.path, self.forwarding, self.has_key = path, forwarding, key and path == "ebpf"
        self.daemons: dict[str, subprocess.Popen[bytes]] = {}
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="relevo-bench-")))
        self.directory.chmod(0o755)
        self._namespaces = self.enter_context(contextlib.closing(NetworkNamespaces()))
        for name in ("outside", *NODES):
            self._namespaces.create(name)
        with self._namespaces.inside("outside"):
            self.traffic = self.enter_context(contextlib.closing(Traffic(VIP, has_replies=forwarding == "NAT")))
        self._ip("a", f"link add sync type veth peer name sync netns {self._path_of('b')}")
        for node in NODES:
            self._connect(node)
            self.callback(self.crash, node)

    # -- the network -----------------------------------------------------------------------------------------------------

    def run(self, namespace: str, *argv: str, script: str = "") -> str:
        with self._namespaces.inside(namespace):
            return subprocess.check_output(argv, input=script, text=True, timeout=LIMIT_S)

    def _ip(self, namespace: str, *commands: str) -> None:
        self.run(namespace, "ip", "-batch", "-", script="\n".join(commands))

    def _path_of(self, namespace: str) -> str:
        return f"/proc/{os.getpid()}/fd/{self._namespaces.descriptor(namespace)}"

    def _connect(self, node: str) -> None:
        self._ip(node, "link set lo up", "link set sync up", f"address add 10.3.0.{NODES[node]}/24 dev sync")
        for link, network, neighbours, program in (("front", 1, ROUTERS, "client_receive"), ("back", 2, SERVERS, "server")):
            address, peer = f"10.{network}.0.{NODES[node]}", f"{link}-{node}"
            self._ip(
                node,
                f"link add {link} up address {_mac(address).hex(':')} type veth peer {peer} netns {self._path_of('outside')}",
                f"address add {address}/24 dev {link}",
                *(f"neighbour add {each} lladdr {_mac(each).hex(':')} dev {link}" for each in neighbours),
            )
            self._ip("outside", f"link set {peer} up")
            self.run(node, "tc", "qdisc", "add", "dev", link, "root", "pfifo")  # otherwise TC bypasses the peer's XDP program
            with self._namespaces.inside("outside"):
                self.traffic.generator.attach(program, socket.if_nametoindex(peer))
            if self.path != "ebpf":  # a veth receives frames from XDP only if it has an XDP program
                with self._namespaces.inside(node):
                    self.enter_context(contextlib.closing(Generator())).attach("traffic_pass", socket.if_nametoindex(link))
        self.run(node, "sysctl", "net.ipv4.ip_forward=1")
        self.use_router(node, 0)

    def use_router(self, node: str, number: int) -> None:
        self._ip(node, f"route replace default via {ROUTERS[number]}")

    def xdp_share(self, link: str) -> float:
        """Return the share of the frames from a link that node ``a`` has forwarded in XDP, by the driver's counters."""
        counters = self.run("a", "ethtool", "-S", link)
        forwarded, total = (sum(map(int, re.findall(rf"rx_.*xdp_{name}: (\d+)", counters))) for name in ("redirect", "packets"))
        return forwarded / total

    # -- the nodes -------------------------------------------------------------------------------------------------------

    def start(self, node: str) -> None:
        if self.path == "nftables":
            targets = ", ".join(f"{number} : {address}" for number, address in enumerate(SERVERS))
            rule = f"ip daddr {VIP} tcp dport 80 dnat to numgen inc mod {len(SERVERS)} map {{ {targets} }}"
            self.run(node, "nft", f"table ip bench {{ chain in {{ type nat hook prerouting priority dstnat; {rule}; }}; }}")
            return
        key, base = self.directory / "key", self.directory / node
        key.touch(0o600)
        key.write_text("a sync key for this benchmark and nothing else")
        text = CONFIGURATION.format(plane=self.path, key=f"lvs_sync_key file:{key}" * self.has_key, vip=VIP)
        for port in (80, 81):  # one client address needs two ports for 100,000 connections
            servers = "".join(f"real_server {address} {port} {{\n}}\n" for address in SERVERS)
            text += f"virtual_server {VIP} {port} {{\nlb_algo rr\nlb_kind {self.forwarding}\nprotocol TCP\n{servers}}}\n"
        Path(f"{base}.conf").write_text(text)
        options = ["-f", f"{base}.conf", "--run-dir", str(base), "--state-dir", f"{base}.state", "-l"]
        with self._namespaces.inside(node), open(f"{base}.log", "ab") as log:
            self.daemons[node] = subprocess.Popen([*END_WITH_PARENT, *RELEVO, "run", *options], stdout=log, stderr=log)

    def send_to(self, node: str) -> None:
        """Wait until a node is master, and direct the clients to it."""
        if self.daemons:
            wait_until(lambda: SyncRole.MASTER in self.sync(node).roles and self._serves(node), LIMIT_S, f"node {node} is master")
        self.traffic.send_through(f"front-{node}", _mac(f"10.1.0.{NODES[node]}"), _mac(ROUTERS[0]))

    def _serves(self, node: str) -> bool:
        return self.trace(node, Endpoint(ROUTERS[0], 1024)) is TraceDecision.SCHEDULER

    def trace(self, node: str, client: Endpoint) -> TraceDecision:
        return send_request(self.directory / node, schema.Trace(Flow(client, Endpoint(VIP, 80))), LIMIT_S).trace.by

    def crash(self, node: str) -> None:
        """Kill a node's daemon, and remove its eBPF data plane."""
        if daemon := self.daemons.pop(node, None):
            for pid in process_tree(daemon.pid):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            daemon.wait()
            remove_pins(pin_directory(self.directory / node))

    def balancer(self, node: str) -> BalancerSnapshot:
        try:
            return send_request(self.directory / node, schema.Status(), LIMIT_S).balancer
        except ControlError:  # it is starting
            assert self.daemons[node].poll() is None, (self.directory / f"{node}.log").read_text()
            return BalancerSnapshot()

    def sync(self, node: str) -> SyncState:
        return self.balancer(node).sync or SyncState()

    def is_in_sync(self, master: str, backup: str) -> bool:
        state = self.sync(backup)
        return bool(state.roles) and state.in_sync is not False and not self.sync(master).problem
