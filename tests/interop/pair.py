"""Two nodes with one VRRP instance, each running Relevo or keepalived, and a client."""

from __future__ import annotations

import contextlib
import fcntl
import os
import signal
import struct
from pathlib import Path
from typing import Any

from relevo.errors import ControlError
from relevo.host.network.addresses import AddressTable
from relevo.lab.namespaces import netlink
from tests.interop.either_daemon import program_of
from tests.support.network import FORWARDING, IFF_UP, SIOCSIFFLAGS
from tests.support.site import Node, Site

SUBNET = "192.168.6.0/24"
VIP, CLIENT = "192.168.6.240", "192.168.6.250"
VIPS6 = ("fe80::240", "2001:db8:6::240")
HOST_ADDRESS6 = "2001:db8:6::{}"
CLIENT_NUMBER, NODE_NUMBERS = 250, (251, 252)
DUPLICATE_ADDRESS_DETECTION = {"ipv6/conf/default/accept_dad": 1, "ipv6/conf/eth0/accept_dad": 1}
"""The kernel's default, with which both programs must cope when they create an interface or regain its carrier."""

CONF = """
vrrp_instance VI_1 {{
    state BACKUP
    interface eth0
    virtual_router_id 51
    priority {priority}
    version {version}
    advert_int {interval}
    {more}
    virtual_ipaddress {{
        {addresses}
    }}
}}
"""
AH = "authentication {\n        auth_type AH\n        auth_pass example\n    }"
HMAC = """auth_hmac {
        key 1 hex:000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f
        key 2 hex:202122232425262728292a2b2c2d2e2f303132333435363738393a3b3c3d3e3f
        active_key 2
    }"""
PASS = "authentication {\n        auth_type PASS\n        auth_pass example\n    }"


class VrrpNode(Node):
    vips: tuple[str, ...]
    """An IPv6 instance also has a link-local VIP."""

    def use(self, name: str) -> None:
        """Select "relevo" or "keepalived" for the next start."""
        self.program = program_of(name, "--vrrp", "--log-detail")

    def start(self, *arguments: str, **options: Any) -> None:
        """Start the daemon, and wait until Relevo responds."""
        super().start(*arguments, **options)
        if not self.runs_keepalived:
            self.wait_for(lambda snapshot: snapshot.pid)

    def edit(self, old: str, new: str) -> None:
        self.file.write_text(self.file.read_text().replace(old, new, 1))

    def has_vip(self, vip: str = "") -> bool:
        vips = {vip} if vip else set(self.vips)
        with self.host.inside(), contextlib.closing(AddressTable()) as table:
            return vips <= {each.set.address for each in table.addresses({})}

    def remove_vips(self) -> None:
        with self.host.inside(), contextlib.closing(AddressTable()) as table:
            for each in table.addresses({}):
                if each.set.address in self.vips:
                    table.remove(each.set)

    def refused(self) -> dict[str, int]:
        """Return the number of adverts that Relevo has rejected, by reason."""
        with contextlib.suppress(ControlError):
            return dict(self.snapshot().vrrp.instances[0].refused)
        return {}


class VrrpPair(Site):
    """``nodes[0]`` has the higher priority. ``more`` has further lines of the instance."""

    node_type = VrrpNode
    nodes: list[VrrpNode]

    def __init__(
        self,
        directory: Path,
        programs: tuple[str, str] = ("relevo", "relevo"),
        *,
        version: int,
        interval: float,
        more: str = "",
        unicast: bool = False,
        ipv6: bool = False,
    ) -> None:
        vips = VIPS6 if ipv6 else (VIP,)
        super().__init__(directory, nodes=0, subnet=SUBNET, vip=vips[-1], has_client=False)
        self.client = self.add_lan_host("client", CLIENT_NUMBER)
        for index, number in enumerate(NODE_NUMBERS, 1):
            address = HOST_ADDRESS6.format(number) if ipv6 else self.address(number)
            self.add_daemon(self.add_lan_host(f"lb{index}", number, FORWARDING), address)
        for node, name, priority in zip(self.nodes, programs, (150, 100), strict=True):
            node.use(name)
            node.vips = vips
            lines = more
            if unicast:
                lines += f"\nunicast_src_ip {node.address}\nunicast_peer {{\n{self.peer_of(node).address}\n}}"
            text = CONF.format(priority=priority, version=version, interval=interval, more=lines, addresses="\n".join(vips))
            node.file.write_text(text)
        if ipv6:
            self.client.ip(f"address add {HOST_ADDRESS6.format(CLIENT_NUMBER)}/64 dev eth0 nodad")
            for node in self.nodes:
                node.host.ip(f"address add {node.address}/64 dev eth0 nodad")
                node.host.set_sysctls(DUPLICATE_ADDRESS_DETECTION)

    def set_carrier(self, node: VrrpNode, is_present: bool) -> None:
        """This starts no program, so that a benchmark can time it."""
        with self.switch.socket() as sock:
            fcntl.ioctl(sock, SIOCSIFFLAGS, struct.pack("16sH22x", self.port_of(node.host).encode(), IFF_UP if is_present else 0))

    def crash(self, node: VrrpNode) -> None:
        """The host keeps its own addresses for ``revive``."""
        os.killpg(node.process.pid, signal.SIGSTOP)  # otherwise the daemon would react to the loss of its carrier
        self.set_carrier(node, False)
        node.kill()
        node.remove_vips()

    def revive(self, node: VrrpNode) -> None:
        """Start a node again without its macvlan interfaces, as after a reboot."""
        with node.host.inside(), netlink() as ip:
            for macvlan in ip.link_lookup(kind="macvlan"):
                ip.link("del", index=macvlan)
        self.set_carrier(node, True)
        node.host.wait_for_carrier("eth0")
        node.start()
