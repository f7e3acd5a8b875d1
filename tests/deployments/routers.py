"""A pair of routers without virtual servers. Their two networks are VLANs of a bond, in a VRF.

clients ── router ── front (VLAN 10, macvlans) ── the pair ── back (VLAN 20, an ipvlan) ── a server
"""

from __future__ import annotations

import itertools
from typing import Final

from tests.deployments.clients import Client
from tests.deployments.machine import Machine, mac_address
from tests.deployments.protocols import Http
from tests.deployments.servers import DualStackNginx
from tests.deployments.site import DeploymentSite
from tests.support.network import Network

VLANS: Final = {"front": 10, "back": 20}
TRUNK: Final = "trunk"
BOND_PORTS: Final = ("eth0", "eth1")
BACK_VIP: Final = "10.0.0.254"
FRONT_6, BACK_6, UPLINK_6 = "2001:db8:10:", "2001:db8:20:", "2001:db8:30:"
"""The prefixes of the IPv6 networks."""


class BondedMachine(Machine):
    """The ports of its bond are in the trunk. It has one VLAN for each of its addresses, and all are in the VRF "blue"."""

    def _connect(self) -> None:
        for interface in BOND_PORTS:
            self._network.add_port(self.host.path, TRUNK, interface)
        self.host.ip(
            "link add blue up type vrf table 2",
            f"link add bond0 address {mac_address(self.address)} type bond mode active-backup miimon 100",
            *(f"link set {interface} master bond0" for interface in BOND_PORTS),
            "link set bond0 up",
        )
        self.host.wait_for_carrier("bond0")
        for lan, address in self._links.values():
            self.host.ip(
                f"link add {lan} link bond0 master blue up type vlan id {VLANS[lan]}", f"address add {address}/24 dev {lan}"
            )

    def ports(self) -> dict[str, str]:
        """Return the switch port of each port of the bond."""
        return {interface: self._network.port_of(self.host, interface) for interface in BOND_PORTS}


def add_router_pair(site: DeploymentSite) -> None:
    server = site.add_machine("web", BACK_VIP, back="10.0.0.1")
    server.configure(f"ip address add {BACK_6}:1/64 dev eth0; ip route add default via {BACK_6}:254")
    site.servers.append(DualStackNginx(server))
    _add_trunk(site)
    for number in (1, 2):
        machine = BondedMachine(site, f"lb{number}", {"front": site.address(number), "back": f"10.0.0.25{number}"})
        machine.configure(f"""
            sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
            ip address add {FRONT_6}:{number}/64 dev front
            ip address add {BACK_6}:25{number}/64 dev back
            ip route add default via {site.router.address} vrf blue
            ip route add default via {FRONT_6}:254 vrf blue
        """)
        site.install(machine, _configuration(site, number))
    site.router.configure(f"""
        sysctl -w net.ipv6.conf.all.forwarding=1
        ip address add {FRONT_6}:254/64 dev eth0
        ip address add {UPLINK_6}:1/64 dev eth1
        ip route add 10.0.0.0/24 via {site.vip}
        ip route add {BACK_6}:/64 via {FRONT_6}:80
    """)
    site.remote.configure(f"ip address add {UPLINK_6}:2/64 dev eth0; ip route add default via {UPLINK_6}:1")
    site.add_remote_clients("routed clients", Http, 80, server.address)
    site.clients.append(Client("IPv6 clients", site.remote, Http, (f"{BACK_6}:1", 80), itertools.repeat(f"{UPLINK_6}:2")))
    site.only_routes = True


def _add_trunk(network: Network) -> None:
    network.add_lan(TRUNK)
    for lan, vlan in VLANS.items():
        network.switch.ip(f"link add {TRUNK}.{vlan} link {TRUNK} master {lan} up type vlan id {vlan}")


def _configuration(site: DeploymentSite, number: int) -> str:
    """An interface can have macvlans or ipvlans, but not both. keepalived 2.2.7 crashes if it reloads an ipvlan for IPv6."""
    instances = {
        "front4": ("front", "use_vmac", f"{site.vip}/24"),
        "front6": ("front", "use_vmac", f"{FRONT_6}:80/64"),
        "back4": ("back", f"use_ipvlan 10.0.0.24{number}/32", f"{BACK_VIP}/24"),
        "back6": ("back", "", f"{BACK_6}:254/64"),
    }
    text = f"vrrp_sync_group all {{\n    group {{ {' '.join(instances)} }}\n}}\n"
    for router_id, (name, (interface, link, vip)) in enumerate(instances.items(), 51):
        lines = [f"interface {interface}", f"virtual_router_id {router_id}", f"priority {200 - 50 * number}", link]
        lines.append(f"virtual_ipaddress {{ {vip} }}")
        text += f"vrrp_instance {name} {{\n" + "".join(f"    {line}\n" for line in lines) + "}\n"
    return text
