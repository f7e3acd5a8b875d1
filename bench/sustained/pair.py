"""Two nodes between a router and four servers. There is no bridge, because it would take the frames out of XDP.

::

                         ┌── front   node a   back ──┐
    clients ── router ───┤             │ sync        ├─── servers        The namespace ``outside`` has both ends.
                         └── front   node b   back ──┘
"""

from __future__ import annotations

import contextlib
import re
import socket
import tempfile
from pathlib import Path

from tests.support.daemon import LIMIT_S, Daemon, write_key
from tests.support.network import FORWARDING, Network
from tests.support.waiting import wait_until

from bench.sustained.traffic import Traffic
from bench.xdp_live_frames import Generator
from relevo.api import schema
from relevo.api.client import send_request
from relevo.errors import ControlError
from relevo.lab.namespaces import mount_private_bpffs
from relevo.model import Endpoint
from relevo.model.plane_state import SyncRole, SyncState
from relevo.model.service_table import Flow, TraceDecision
from relevo.model.snapshot import BalancerSnapshot
from relevo.planes.ebpf.loader.pins import remove_pins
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


class Pair(Network):
    """The network and the daemons. ``path`` is a data plane, or ``nftables``, which has no daemon and no backup."""

    def __init__(self, path: str, forwarding: str, *, key: bool = True) -> None:
        super().__init__()
        mount_private_bpffs()
        self.path, self.forwarding, self.has_key = path, forwarding, key and path == "ebpf"
        self.daemons: dict[str, Daemon] = {}
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="relevo-bench-")))
        self.directory.chmod(0o755)
        self._key = write_key(self.directory / "key")
        for name in ("outside", *NODES):
            self.add_host(name)
        with self.inside("outside"):
            self.traffic = self.enter_context(contextlib.closing(Traffic(VIP, has_replies=forwarding == "NAT")))
        self.hosts["a"].add_veth("sync", self.hosts["b"], "sync")
        for node in NODES:
            self._connect(node)
            self.callback(self.crash, node)

    # -- the network -----------------------------------------------------------------------------------------------------

    def _connect(self, node: str) -> None:
        self.hosts[node].ip(f"address add 10.3.0.{NODES[node]}/24 dev sync")
        for link, network, neighbours, program in (("front", 1, ROUTERS, "client_receive"), ("back", 2, SERVERS, "server")):
            address, peer = f"10.{network}.0.{NODES[node]}", f"{link}-{node}"
            self.hosts[node].ip(
                f"link add {link} up address {_mac(address).hex(':')} type veth peer {peer} netns {self.hosts['outside'].path}",
                f"address add {address}/24 dev {link}",
                *(f"neighbour add {each} lladdr {_mac(each).hex(':')} dev {link}" for each in neighbours),
            )
            self.hosts["outside"].ip(f"link set {peer} up")
            self.hosts[node].run(
                "tc", "qdisc", "add", "dev", link, "root", "pfifo"
            )  # otherwise TC bypasses the peer's XDP program
            with self.inside("outside"):
                self.traffic.generator.attach(program, socket.if_nametoindex(peer))
            if self.path != "ebpf":  # a veth receives frames from XDP only if it has an XDP program
                with self.inside(node):
                    self.enter_context(contextlib.closing(Generator())).attach("traffic_pass", socket.if_nametoindex(link))
        self.hosts[node].set_sysctls(FORWARDING)
        self.use_router(node, 0)

    def use_router(self, node: str, number: int) -> None:
        self.hosts[node].ip(f"route replace default via {ROUTERS[number]}")

    def xdp_share(self, link: str) -> float:
        """Return the share of the frames from a link that node ``a`` has forwarded in XDP, by the driver's counters."""
        counters = self.hosts["a"].run("ethtool", "-S", link)
        forwarded, total = (sum(map(int, re.findall(rf"rx_.*xdp_{name}: (\d+)", counters))) for name in ("redirect", "packets"))
        return forwarded / total

    # -- the nodes -------------------------------------------------------------------------------------------------------

    def start(self, node: str) -> None:
        if self.path == "nftables":
            targets = ", ".join(f"{number} : {address}" for number, address in enumerate(SERVERS))
            rule = f"ip daddr {VIP} tcp dport 80 dnat to numgen inc mod {len(SERVERS)} map {{ {targets} }}"
            self.hosts[node].run("nft", f"table ip bench {{ chain in {{ type nat hook prerouting priority dstnat; {rule}; }}; }}")
            return
        text = CONFIGURATION.format(plane=self.path, key=f"lvs_sync_key file:{self._key}" * self.has_key, vip=VIP)
        for port in (80, 81):  # one client address needs two ports for 100,000 connections
            servers = "".join(f"real_server {address} {port} {{\n}}\n" for address in SERVERS)
            text += f"virtual_server {VIP} {port} {{\nlb_algo rr\nlb_kind {self.forwarding}\nprotocol TCP\n{servers}}}\n"
        daemon = self.daemons[node] = Daemon(self.hosts[node], self.directory / node)
        daemon.file.write_text(text)
        daemon.start()

    def send_to(self, node: str) -> None:
        """Wait until a node is master, and direct the clients to it."""
        if self.daemons:
            wait_until(lambda: SyncRole.MASTER in self.sync(node).roles and self._serves(node), LIMIT_S, f"node {node} is master")
        self.traffic.send_through(f"front-{node}", _mac(f"10.1.0.{NODES[node]}"), _mac(ROUTERS[0]))

    def _serves(self, node: str) -> bool:
        return self.trace(node, Endpoint(ROUTERS[0], 1024)) is TraceDecision.SCHEDULER

    def trace(self, node: str, client: Endpoint) -> TraceDecision:
        return send_request(self.daemons[node].run_dir, schema.Trace(Flow(client, Endpoint(VIP, 80))), LIMIT_S).trace.by

    def crash(self, node: str) -> None:
        """Kill a node's daemon, and remove its eBPF data plane."""
        if daemon := self.daemons.pop(node, None):
            daemon.kill()
            remove_pins(pin_directory(daemon.run_dir))

    def balancer(self, node: str) -> BalancerSnapshot:
        try:
            return send_request(self.daemons[node].run_dir, schema.Status(), LIMIT_S).balancer
        except ControlError:  # it is starting
            assert self.daemons[node].is_running, self.daemons[node].log()
            return BalancerSnapshot()

    def sync(self, node: str) -> SyncState:
        return self.balancer(node).sync or SyncState()

    def is_in_sync(self, master: str, backup: str) -> bool:
        state = self.sync(backup)
        return bool(state.roles) and state.in_sync is not False and not self.sync(master).problem
