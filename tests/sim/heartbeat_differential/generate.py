"""Generates scenarios: a network, a configuration and faults. A seed gives the same result on every host.

Each LAN has two switches and a trunk. Node a is on switch 0, the other nodes are on switch 1, and each switch has a client.
Repeating a value in a ``rng.choice`` increases its probability. Adding a random draw changes the result of every seed.
"""

from __future__ import annotations

import enum
from random import Random

import msgspec

from relevo.sim.fault_events import DAEMON_FAULTS, Event, Fault
from tests.sim.rig import block, sync_group

PRIORITIES = {"a": 150, "b": 100, "c": 50}
FENCE_S, SCRIPT_TIMEOUT_S = 1.0, 3.0


class MoreFaults(enum.StrEnum):
    """The faults that ``relevo simulate`` does not inject."""

    STALL = "stall"
    """The daemon does not run, but its kernel does."""
    TRUNK = "trunk"
    ISOLATED_PORTS = "isolated_ports"
    """The nodes cannot reach each other, but each reaches all other hosts."""
    QUEUE_OUT = "queue_out"
    QUEUE_IN = "queue_in"
    """A queue delays the node's packets by ``amount`` seconds."""
    HEARTBEATS_BLOCKED = "heartbeats_blocked"
    GATEWAY_DOWN = "gateway_down"
    OWN_ADDRESS = "own_address"
    """The node's own address is removed from a link."""


class Scenario(msgspec.Struct):
    nodes: str
    layout: str  # the instances: "one", "opposite" (two with different masters), "two LANs" or "group" (over two LANs)
    advert_int: float
    nopreempt: bool
    peers: str  # "multicast", "unicast", "routed" (in different subnets) or "no ARP"
    dedicated_link: bool  # for the heartbeats
    gateways: tuple[int, ...]  # the switches of the first LAN that have a router; all routers have the same address
    default_route: str  # "gateway", "wrong" or "none"
    arp_proxies: tuple[int, ...]  # the switches that reply to ARP requests for the nodes
    known_clients: tuple[str, ...]  # the nodes that have the clients in their neighbour table
    witness: str  # "gateway", "wrong" or "none"
    yields: bool
    fence: str  # "works", "fails", "hangs" or "none"
    events: tuple[Event, ...] = ()
    is_tolerant: bool = False  # the default detection time, instead of the shortest

    @property
    def links(self) -> tuple[str, ...]:
        return ("eth0", "eth1") if self.layout in ("two LANs", "group") else ("eth0",)

    @property
    def instances(self) -> dict[str, tuple[str, str]]:
        """The link and the VIP of each instance."""
        second = {} if self.layout == "one" else {"W": (self.links[-1], f"10.{len(self.links) - 1}.0.201")}
        return {"V": ("eth0", "10.0.0.200"), **second}

    @property
    def master_down_s(self) -> float:
        """The longest master-down time (RFC 9568 §6.1)."""
        return 4 * self.advert_int

    @property
    def detection_s(self) -> float:
        shortest_s = 0.4 * max(1.0, self.advert_int)
        return max(shortest_s, 2.6 * self.advert_int + 0.2) if self.is_tolerant else shortest_s

    def priority(self, node: str, instance: str) -> int:
        swapped = self.layout == "opposite" and instance == "W"
        return PRIORITIES[{"a": "b", "b": "a"}.get(node, node) if swapped else node]

    def address(self, node: str, link: str) -> str:
        number = self.nodes.index(node) + 1
        if link == "cable":
            return f"10.9.0.{number}"
        return f"10.{link[-1]}.{number if self.peers == 'routed' and node != 'a' else 0}.{number}"

    def heartbeat_address(self, node: str) -> str:
        return self.address(node, "cable" if self.dedicated_link else "eth0")

    def file(self, node: str, *, heartbeats: bool) -> str:
        settings = []
        if heartbeats:
            settings = [f"directors {' '.join(map(self.heartbeat_address, self.nodes))}"]  # no key: signing only costs time
            settings += {"gateway": ["witness 10.0.0.254"], "wrong": ["witness 10.0.0.253"], "none": []}[self.witness]
            settings += [f"heartbeat_timeout {self.detection_s:g}"] * (not self.is_tolerant)
            settings += ["no_quorum_policy yield"] * self.yields
            settings += ["fence_script /bin/true", f"script_timeout {SCRIPT_TIMEOUT_S}"] * (self.fence != "none")
        blocks = [block("global_defs", *settings), block("track_file check", "file /run/check", "init_file 0")]
        if self.layout == "group":
            blocks.append(sync_group())
        for number, (name, (link, vip)) in enumerate(self.instances.items(), 1):
            lines = [f"interface {link}", f"virtual_router_id {number}", f"priority {self.priority(node, name)}", "version 3"]
            lines += [f"advert_int {self.advert_int}", "nopreempt" * self.nopreempt, block("virtual_ipaddress", vip)]
            lines.append(block("track_file", f"check weight {0 if self.layout == 'group' else -70}"))
            # Which of two masters sends its delayed announcement last is chance, and would hide or fake differences.
            lines += ["garp_master_delay 0", "garp_lower_prio_delay 0"]
            if self.peers != "multicast":
                lines.append(block("unicast_peer", *(self.address(peer, link) for peer in self.nodes if peer != node)))
            blocks.append(block(f"vrrp_instance {name}", *lines))
        return "\n".join(blocks)


def generate(seed: int) -> Scenario:
    rng = Random(f"differential {seed}")
    peers = rng.choice(("multicast",) * 5 + ("unicast", "routed", "no ARP"))
    has_lan = peers in ("multicast", "unicast")
    nodes = rng.choice(("ab",) * 5 + ("abc",))
    scenario = Scenario(
        nodes=nodes,
        layout=rng.choice(("one", "one", "one", "opposite", "two LANs", "group", "group")),
        advert_int=rng.choice((1, 1, 1, 1, 0.1, 0.1, 3)),
        nopreempt=rng.random() < 0.3,
        peers=peers,
        dedicated_link=rng.random() < 0.55,
        gateways=rng.choice(((0,), (1,), (1,), (0, 1))),
        default_route=rng.choice(("gateway", "gateway", "gateway", "wrong", "none")) if has_lan else "none",
        arp_proxies=rng.choice(((), (), (), (1,), (0, 1))) if has_lan else (),
        known_clients=rng.choice(((), ("a",), ("a",), tuple(nodes))) if has_lan else (),
        witness=rng.choice(("none",) * 4 + ("gateway", "gateway", "wrong")) if has_lan else "none",
        yields=rng.random() < 0.1,
        fence=rng.choice(("none",) * 14 + ("works", "works", "works", "fails", "hangs")),
    )
    if rng.random() < 0.3:  # a well-kept network, in which heartbeats have the most evidence and so decide the most
        scenario.peers, scenario.default_route, scenario.known_clients = "multicast", "gateway", tuple(nodes)
        scenario.dedicated_link, scenario.gateways = True, (1,)
    events: list[Event] = []
    at = rng.uniform(0, scenario.advert_int)
    for _ in range(rng.choice((1, 1, 1, 2, 2, 3))):
        drawn = _fault(rng, scenario, round(at, 3))
        if not any(_conflict(event, other) for event in drawn for other in events):
            events += drawn
        at += rng.uniform(0, 2 * scenario.master_down_s)
    scenario.events = tuple(sorted(events, key=lambda event: event.at))
    return scenario


_KINDS = (
    *(Fault.CUT, MoreFaults.TRUNK) * 3,
    *(Fault.CRASH, Fault.FILTER, Fault.CHECK_FAILS, Fault.HAND_OVER, MoreFaults.QUEUE_OUT, MoreFaults.HEARTBEATS_BLOCKED) * 2,
    *(Fault.KILL, Fault.STOP, Fault.PAUSE, Fault.RELOAD, Fault.LINK_DOWN, Fault.CUT_IN, Fault.CUT_OUT, Fault.LOSS),
    *(MoreFaults.STALL, MoreFaults.ISOLATED_PORTS, MoreFaults.QUEUE_IN, MoreFaults.GATEWAY_DOWN, MoreFaults.OWN_ADDRESS),
)


def _fault(rng: Random, scenario: Scenario, at: float) -> list[Event]:
    """Return the events of one fault, which may repeat, and may affect several links."""
    kind, node, down_s = rng.choice(_KINDS), rng.choice("a" + scenario.nodes), scenario.master_down_s
    lasts_s = round(rng.choice((rng.uniform(0.1, 1.0), rng.uniform(0.2, 1.2) * down_s, rng.uniform(2, 3) * down_s + 2)), 3)
    subjects, amount = [rng.choice(("eth0", *scenario.links))], 0.0
    if kind in (*DAEMON_FAULTS, MoreFaults.STALL, MoreFaults.HEARTBEATS_BLOCKED):
        subjects = [""]
    elif kind is Fault.CHECK_FAILS:
        subjects = ["file check"]
    elif kind is not MoreFaults.GATEWAY_DOWN:
        cable = ["cable"] * (scenario.dedicated_link and kind is not MoreFaults.OWN_ADDRESS)
        subjects = rng.choice((subjects, subjects, list(scenario.links), [*scenario.links, *cable], cable or subjects))
    if kind is MoreFaults.TRUNK and rng.random() < 0.5:  # the LANs are VLANs on one trunk
        subjects = list(scenario.links)
    if kind in (MoreFaults.TRUNK, MoreFaults.ISOLATED_PORTS, MoreFaults.GATEWAY_DOWN):
        node = "a"  # these faults belong to no node, and must not overlap themselves
    elif kind in (MoreFaults.QUEUE_OUT, MoreFaults.QUEUE_IN):
        amount = rng.choice((0.15, 0.22, 0.3, 0.3, 0.5, 1.0))
    elif kind is Fault.LOSS:
        amount = rng.choice((0.1, 0.3))
    period_s = lasts_s + rng.uniform(0.2, 2) * down_s
    starts = [round(at + number * period_s, 3) for number in range(rng.choice((1, 1, 1, 2, 2, 3)))]
    return [Event(start, kind, node, lasts_s, subject, amount) for start in starts for subject in subjects]


def _conflict(one: Event, other: Event) -> bool:
    """Whether the repair of one event would also end the other."""
    of_daemon = {one.fault, other.fault} <= {*DAEMON_FAULTS, MoreFaults.STALL}
    same_kind = of_daemon or (one.fault, one.subject) == (other.fault, other.subject)
    return one.node == other.node and same_kind and one.at <= other.at + other.lasts_s and other.at <= one.at + one.lasts_s
