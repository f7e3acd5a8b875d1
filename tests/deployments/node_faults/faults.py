"""The faults of the node, the real servers and the network. Some stop all clients, some are repaired, and some are harmless.

A fault is a shell command and its inverse. Names in braces are the keys of ``Scenario.addresses``. Faults that keep the
clients' packets away from the node are missing, because the node cannot distinguish them from an idle service.
"""

from __future__ import annotations

import sys
from typing import Final, NamedTuple

NODE, SERVERS, RETURN_PATH = "this node", "the servers or the path to them", "the path from this node to the clients"
"""The parties that a message can blame."""


class Fault(NamedTuple):
    name: str
    host: str
    """``node``, ``router``, or ``server`` or ``switch`` for a command that runs once for each affected server."""
    apply: str
    revert: str
    cause: str = ""
    """A pattern for the text of a problem that names this cause. It is used for statistics, not for the verdict."""
    methods: tuple[str, ...] = ("NAT", "DR", "proxy")
    needs_daemon: bool = False
    """Whether the fault changes something that the daemon creates, so that it cannot exist before the start."""


def firewall(name: str, host: str, hook: str, rule: str, cause: str = "", methods: str = "NAT DR proxy") -> Fault:
    table = f"table inet fault {{{{ chain rules {{{{ type filter hook {hook} priority 0; {rule}; }}}}; }}}}"
    return Fault(name, host, f"nft '{table}'", "nft delete table inet fault", cause, tuple(methods.split()))


def sysctl(name: str, setting: str, value: int, cause: str = "") -> Fault:
    return Fault(name, "node", f"echo {value} >/proc/sys/net/{setting}", f"echo {1 - value} >/proc/sys/net/{setting}", cause)


def on_daemon(name: str, command: str, cause: str = "", methods: str = "NAT DR proxy") -> Fault:
    return Fault(name, "node", command, "true", cause, tuple(methods.split()), needs_daemon=True)


FIREWALL, CLIENT_ROUTE, RETURN_ROUTE = "firewall", r"route (\w+ )*to (the |its )?clients?|route of the replies", "return route"
UNREACHABLE: Final = "timed out|timeout|unreachable|no route|ARP|neighbour|does not respond"
RESTORE_ROUTE: Final = "ip route replace default via {gateway}"
WRONG_MAC: Final = "lladdr 02:00:00:00:00:99 nud permanent"
REMOVE_PINS: Final = "mv /sys/fs/bpf/relevo /sys/fs/bpf/removed; rm -r /sys/fs/bpf/removed"
"""The directory is renamed first, because the daemon may restore pins while ``rm`` runs, which makes ``rm`` fail."""

FAULTS: Final = (
    Fault("no route to the clients", "node", "ip route del default via {gateway}", RESTORE_ROUTE, CLIENT_ROUTE),
    Fault("blackhole route to the clients", "node", "ip route add blackhole {clients}", "ip route del {clients}", CLIENT_ROUTE),
    Fault("unreachable route to the servers", "node", "ip route add unreachable {pool}", "ip route del {pool}", UNREACHABLE),
    Fault("no address in the servers' network", "node", "ip address del {inside}/{length} dev inside",
          "ip address add {inside}/{length} dev inside", f"{UNREACHABLE}|address"),
    Fault("wrong MAC address of the router", "node", f"ip neighbour replace {{gateway}} dev outside {WRONG_MAC}",
          "ip neighbour del {gateway} dev outside", f"{CLIENT_ROUTE}|router|gateway"),
    Fault("wrong MAC address of a server", "node", f"ip neighbour replace {{server}} dev inside {WRONG_MAC}",
          "ip neighbour del {server} dev inside", UNREACHABLE),
    Fault("flushed neighbours", "node", "ip neighbour flush all", "true"),
    Fault("small MTU towards the clients", "node", "ip link set outside mtu 1300", "ip link set outside mtu 1500", "MTU"),
    Fault("small MTU towards the servers", "node", "ip link set inside mtu 1300", "ip link set inside mtu 1500", "MTU"),
    sysctl("strict rp_filter", "ipv4/conf/all/rp_filter", 1),
    Fault("strict rp_filter with asymmetric routes", "node",
          "echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter; ip route add {clients} via {router}",
          "ip route del {clients}", "rp_filter"),
    sysctl("IP forwarding turned off", "{forwarding}", 0, "forward"),
    firewall("firewall drops the VIP", "node", "input", "{ip} daddr {vip} drop", FIREWALL),
    firewall("firewall resets the VIP", "node", "input", "{ip} daddr {vip} tcp dport 80 reject with tcp reset", FIREWALL),
    firewall("firewall drops the clients before routing", "node", "prerouting", "{ip} saddr {clients} drop", FIREWALL),
    firewall("firewall drops forwarded packets", "node", "forward", "drop", FIREWALL),
    firewall("firewall drops output to the clients", "node", "output", "{ip} daddr {clients} drop", FIREWALL),
    firewall("firewall drops another port", "node", "input", "tcp dport 23 drop"),
    firewall("firewall bans some clients", "node", "input", "{ip} saddr {banned} drop"),
    on_daemon("VIP removed", "ip address del {vip}/{host_length} dev outside"),
    on_daemon("pinned links removed", "find /sys/fs/bpf -path '*/links/*' -delete", "data plane", "NAT DR"),
    on_daemon("all pins removed", REMOVE_PINS, "data plane", "NAT DR"),
    on_daemon("qdisc removed", "tc qdisc del dev outside clsact 2>/dev/null || true", "data plane", "NAT DR"),
    on_daemon("worker stopped", "kill -STOP {worker}", "not responding"),
    Fault("server without a default route", "server", "ip route del default via {gateway}", RESTORE_ROUTE, RETURN_ROUTE),
    Fault("server with a dead gateway", "server", "ip route replace default via {unused}", RESTORE_ROUTE, RETURN_ROUTE),
    Fault("server bypasses the node", "server", "ip route replace default via {router}", RESTORE_ROUTE, RETURN_ROUTE, ("NAT",)),
    Fault("server without the VIP", "server", "ip address del {vip} dev lo", "ip address add {vip} dev lo", "VIP", ("DR",)),
    Fault("server with a new MAC address", "server", "ip link set inside address 02:00:00:00:01:{number}", "true", UNREACHABLE),
    Fault("server with a small MTU", "server", "ip link set inside mtu 1300", "ip link set inside mtu 1500", "MTU"),
    firewall("server drops the clients", "server", "input", "{ip} saddr {clients} drop", "not to the clients", "NAT DR"),
    firewall("server refuses connections", "server", "input", "tcp dport 80 reject with tcp reset", "refus"),
    firewall("server accepts only clients and checks", "server", "input",
             "{ip} saddr {inside} {ip} daddr {server} accept; {ip} saddr != {clients} tcp dport 80 drop"),
    Fault("switch port of a server is down", "switch", "ip link set {port} down", "ip link set {port} up", UNREACHABLE),
    Fault("dead gateway to the clients", "node", "ip route replace default via {unused_outside}", RESTORE_ROUTE, "next hop",
          ("NAT", "proxy")),
    # Only TCP: without the VIP's neighbour advertisements, the router would send no packet to the node.
    firewall("router drops the replies", "router", "input", "{ip} saddr {vip} meta l4proto tcp drop", CLIENT_ROUTE, "NAT proxy"),
)  # fmt: skip

STRAY_TRAFFIC: Final = f"{sys.executable} -m tests.deployments.node_faults.stray_traffic"
NO_FAULTS: Final = (
    Fault("nothing", "node", "true", "true"),
    Fault("forged SYNs", "router", f"{STRAY_TRAFFIC} forged {{forged}} {{vip}}", "true", needs_daemon=True),
    Fault("port scan", "router", f"{STRAY_TRAFFIC} scan {{scanner}} {{vip}}", "true", needs_daemon=True),
    on_daemon("reload", "kill -HUP {daemon}"),
)
"""The events of a healthy site, after which it must have no problem at all."""

PARTIES: Final = {
    "no route to the clients": {NODE, RETURN_PATH},
    "blackhole route to the clients": {NODE, RETURN_PATH},
    "wrong MAC address of the router": {NODE, RETURN_PATH},
    "dead gateway to the clients": {NODE, RETURN_PATH},
    "router drops the replies": {RETURN_PATH},
    "unreachable route to the servers": {NODE, SERVERS},
    "wrong MAC address of a server": {NODE, SERVERS},
    "strict rp_filter with asymmetric routes": {NODE},
    "IP forwarding turned off": {NODE},
    "firewall drops the VIP": {NODE},
    "firewall resets the VIP": {NODE},
    "firewall drops the clients before routing": {NODE},
    "firewall drops forwarded packets": {NODE},
    "firewall drops output to the clients": {NODE},
    "server without a default route": {SERVERS},
    "server with a dead gateway": {SERVERS},
    "server bypasses the node": {SERVERS},
    "server without the VIP": {SERVERS},
    "server drops the clients": {SERVERS},
    "server refuses connections": {SERVERS},
    "switch port of a server is down": {SERVERS},
}
"""The faults that can stop all clients, with the parties that a message may blame. A route is part of the node and of a path."""
HARMLESS: Final = {
    "ebpf NAT": ("wrong MAC address of the router", "IP forwarding turned off", "firewall drops forwarded packets",
                 "firewall drops output to the clients"),
    "ebpf DR": ("no route to the clients", "blackhole route to the clients", "wrong MAC address of the router",
                "IP forwarding turned off", "firewall drops forwarded packets", "firewall drops output to the clients"),
    "ipvs DR": ("no route to the clients", "blackhole route to the clients", "wrong MAC address of the router",
                "IP forwarding turned off"),
    "proxy proxy": ("IP forwarding turned off", "firewall drops forwarded packets", "server without a default route",
                    "server with a dead gateway"),
}  # fmt: skip
"""Those of them that the packets of a data plane and a method do not meet."""
