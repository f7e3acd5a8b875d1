"""The wiring of the cluster as a drawing: which machine hangs on which network, with which address.

     192.0.2.x
    ━━━━━┯━━━━━━━━━━━━━━━━━┯━━━━━━━━━
     192.0.2.1         192.0.2.2
     lb1               192.0.2.80 (VI_1)

It is derived from the snapshot alone, and so shows only the machines that this node forwards to, or hears adverts of.
"""

from __future__ import annotations

from ipaddress import ip_address
from typing import Final

import msgspec

from relevo.observe.names import title
from relevo.observe.snapshot import Snapshot

BOX, GAP, ROW = 150, 20, 130
"""Width of a machine (as in ``wiring.html``), space between two, and height of a network with its machines."""
MAX_LINES: Final = 4
"""Lines below the title for which a machine has room."""
MAX_MACHINES: Final = 12
"""Machines of a network that are drawn; the last box stands for the others."""


class Machine(msgspec.Struct):
    """A box: its title and lines, and its place."""

    name: str
    lines: list[str]
    kind: str
    x: int = 0
    y: int = 0


class Network(msgspec.Struct):
    """A line with machines below it."""

    name: str
    machines: list[Machine] = []
    y: int = 0


class Wiring(msgspec.Struct, frozen=True):
    """The drawing, and how real servers must be set up, by kind of forwarding."""

    networks: list[Network]
    width: int
    height: int
    forwarding: list[str]
    gateways: list[str]


def wiring(snapshot: Snapshot) -> Wiring:
    """Draw what the snapshot knows: this node, the masters it hears, the virtual addresses and the real servers."""
    networks: dict[str, Network] = {}
    _directors(snapshot, networks)
    servers: dict[str, Machine] = {}  # one machine may serve several virtual servers
    for service in snapshot.balancer.services:
        for server in service.servers:
            machine = servers.get(server.address)
            if machine is None:
                machine = servers[server.address] = Machine(server.address, [], "sorry" if server.sorry else "server")
                _network(networks, server.address).machines.append(machine)
            machine.lines.append(title(service).rpartition(" ")[2])
    for number, network in enumerate(networks.values()):
        _place(network, number)
    widest = max((len(network.machines) for network in networks.values()), default=1)
    virtual = [address.partition("/")[0] for router in snapshot.director.instances for address in router.addresses]
    is_proxied = snapshot.balancer.plane == "proxy"  # it opens connections of its own, whatever ``lb_kind`` says
    kinds = {"proxy" if is_proxied else server.forwarding for server in snapshot.balancer.servers}
    return Wiring(list(networks.values()), GAP + widest * (BOX + GAP), GAP + ROW * len(networks), sorted(kinds), virtual or ["?"])


def _directors(snapshot: Snapshot, networks: dict[str, Network]) -> None:
    """Add this node, and others that are master of something."""
    others: dict[str, list[str]] = {}
    own: dict[str, list[str]] = {}
    for router in snapshot.director.instances:
        virtual = [f"{address.partition('/')[0]} ({router.name})" for address in router.addresses]
        lines = virtual if router.state == "MASTER" else [f"{router.name}: {router.state}"]
        own.setdefault(router.own_address, []).extend(lines)
        if router.state != "MASTER" and router.master_address:
            others.setdefault(router.master_address, []).extend(virtual)
    for address, lines in own.items():
        if address:  # an interface in FAULT may have none
            _network(networks, address).machines.append(Machine(address, [snapshot.router_id, *lines], "here"))
    for address, lines in others.items():
        _network(networks, address).machines.append(Machine(address, lines, "director"))


def _network(networks: dict[str, Network], address: str) -> Network:
    """Return the network of an address, taken to be as large as most: the daemon is not told the masks of others."""
    parsed = ip_address(address)
    name = f"{address.rpartition('.')[0]}.x" if parsed.version == 4 else ":".join(parsed.exploded.split(":")[:4]) + "::x"
    return networks.setdefault(name, Network(name))


def _place(network: Network, number: int) -> None:
    left_out = len(network.machines) - MAX_MACHINES
    if left_out > 0:
        network.machines[MAX_MACHINES - 1 :] = [Machine(f"+ {left_out + 1}", [], "server")]
    network.y = GAP + number * ROW
    for place, machine in enumerate(network.machines):
        machine.x, machine.y = GAP + place * (BOX + GAP), network.y + GAP
        if len(machine.lines) > MAX_LINES:
            machine.lines[MAX_LINES - 1 :] = ["…"]
