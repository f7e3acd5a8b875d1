"""The network topology diagram: the hosts on each network, with their addresses.

    192.0.2.x
    ━━━━━┯━━━━━━━━━━━━━━━━━┯━━━━━━━━━
    192.0.2.1         192.0.2.2
    lb1               192.0.2.80 (VI_1)

It is derived from the snapshot alone, and so shows only the hosts that this node forwards to or receives adverts from.
"""

from __future__ import annotations

from ipaddress import ip_address
from typing import Final

import msgspec

from relevo.observe.service_names import title
from relevo.observe.snapshot import InstanceSnapshot, Snapshot

BOX, GAP, ROW = 150, 20, 130
"""Width of a host (as in ``wiring.html``), space between two hosts, and height of a network with its hosts."""
MAX_LINES: Final = 4
"""Maximum lines below the title of a host."""
MAX_HOSTS: Final = 12
"""Maximum hosts drawn per network; the last box represents the remaining ones."""


class Host(msgspec.Struct):
    """A box with an address as its ``name``, and ``lines`` below that. ``kind`` is its CSS class; ``_lay_out`` sets x and y."""

    name: str
    lines: list[str]
    kind: str
    x: int = 0
    y: int = 0


class Network(msgspec.Struct):
    """A line with hosts below it."""

    name: str
    machines: list[Host] = []
    y: int = 0


class Topology(msgspec.Struct, frozen=True):
    """The drawing. The text below it explains each kind of ``forwarding`` in use, and names the ``gateways`` for NAT."""

    networks: list[Network]
    width: int
    height: int
    forwarding: list[str]
    gateways: list[str]


def topology(snapshot: Snapshot) -> Topology:
    """Lay out this node, the detected masters, the VIPs and the real servers."""
    by_name: dict[str, Network] = {}
    for host in (*_directors(snapshot), *_real_servers(snapshot)):
        name = _network_of(host.name)
        by_name.setdefault(name, Network(name)).machines.append(host)
    networks = list(by_name.values())
    for row, network in enumerate(networks):
        _lay_out(network, row)
    max_hosts = max((len(network.machines) for network in networks), default=1)
    is_proxied = snapshot.balancer.plane == "proxy"  # the proxy opens its own connections, regardless of ``lb_kind``
    return Topology(
        networks=networks,
        width=GAP + max_hosts * (BOX + GAP),
        height=GAP + len(networks) * ROW,
        forwarding=sorted({"proxy" if is_proxied else server.forwarding for server in snapshot.balancer.servers}),
        gateways=[address for router in snapshot.director.instances for address in _vips(router)] or ["?"],
    )


def _directors(snapshot: Snapshot) -> list[Host]:
    """Return a box for each address of this node, and for each other node that is master of an instance."""
    own: dict[str, Host] = {}
    masters: dict[str, Host] = {}
    for router in snapshot.director.instances:
        virtual = [f"{address} ({router.name})" for address in _vips(router)]
        if router.own_address:  # an interface in FAULT may have none
            here = own.setdefault(router.own_address, Host(router.own_address, [snapshot.router_id], "here"))
            here.lines += virtual if router.state == "MASTER" else [f"{router.name}: {router.state}"]
        if router.state != "MASTER" and router.master_address:
            master = masters.setdefault(router.master_address, Host(router.master_address, [], "director"))
            master.lines += virtual
    return [*own.values(), *masters.values()]


def _real_servers(snapshot: Snapshot) -> list[Host]:
    """Return a box for each address of a real server, with a line for each virtual server that it serves."""
    hosts: dict[str, Host] = {}
    for service in snapshot.balancer.services:
        _, _, without_protocol = title(service).rpartition(" ")
        for server in service.servers:
            if server.address not in hosts:
                hosts[server.address] = Host(server.address, [], "sorry" if server.sorry else "server")
            hosts[server.address].lines.append(without_protocol)
    return list(hosts.values())


def _vips(router: InstanceSnapshot) -> list[str]:
    return [address.partition("/")[0] for address in router.addresses]


def _network_of(address: str) -> str:
    """Name the network of an address. A /24 or /64 is assumed, because the netmasks of other hosts are unknown."""
    parsed = ip_address(address)
    if parsed.version == 4:
        return f"{address.rpartition('.')[0]}.x"
    return ":".join(parsed.exploded.split(":")[:4]) + "::x"


def _lay_out(network: Network, row: int) -> None:
    """Assign coordinates to a network and its hosts, and omit the hosts and lines that do not fit."""
    excess = len(network.machines) - MAX_HOSTS
    if excess > 0:
        network.machines[MAX_HOSTS - 1 :] = [Host(f"+ {excess + 1}", [], "server")]
    network.y = GAP + row * ROW
    for index, host in enumerate(network.machines):
        host.x, host.y = GAP + index * (BOX + GAP), network.y + GAP
        if len(host.lines) > MAX_LINES:
            host.lines[MAX_LINES - 1 :] = ["…"]
