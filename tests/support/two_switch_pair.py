"""Two nodes and two clients on two switches, with faults that can cause a split brain.

::

    client 1 ─┬─ switch 1 ── trunk ── switch 2 ─┬─ client 2
              a (priority 150)   ┄┄ link ┄┄┄    b (100)
"""

from __future__ import annotations

import contextlib
import os
import random
import signal
import socket
import struct
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from relevo.host.network.netlink import ROUTE, NetlinkSocket
from relevo.wire.netlink import ACKED_REQUEST, attribute, message
from tests.support.daemon import RELEVO
from tests.support.site import KEEPALIVED, Site
from tests.support.waiting import wait_until

VIP = "10.71.0.9"
POLL_INTERVAL_S = 0.01
PORTS = {"a": ("s1", 1), "b": ("s2", 2), "c1": ("s1", 51), "c2": ("s2", 52)}
FILE = """global_defs {{
    {directors}
}}
vrrp_instance V {{
    interface eth0
    virtual_router_id 51
    priority {priority}
    virtual_ipaddress {{
        10.71.0.9/24
    }}
}}
"""
RTM_SETLINK, IFLA_PROTINFO = 19, 12
DISABLED, FORWARDING = 0, 3
"""Bridge port states. The attached host keeps its carrier in both."""


@dataclass
class Observation:
    """The split-brain duration and, for each client, the sequence of nodes that replied and the longest gap."""

    split_brain_s: float = 0.0
    responders: dict[str, str] = field(default_factory=lambda: {"c1": "", "c2": ""})
    gap_s: dict[str, float] = field(default_factory=lambda: {"c1": 0.0, "c2": 0.0})

    @property
    def moves(self) -> int:
        return max(len(responders.removeprefix("a")) for responders in self.responders.values())


class TwoSwitchPair(Site):
    """The network, with ``program`` on both nodes. ``heartbeats`` selects the heartbeat path: ``lan``, ``cable`` or none."""

    def __init__(self, program: str, heartbeats: str = "lan", extra_config: str = "", file: str = FILE) -> None:
        directory = tempfile.TemporaryDirectory(prefix="splits-")
        super().__init__(Path(directory.name), nodes=0, vip=VIP, has_client=False)
        self.enter_context(directory)
        self.directory.chmod(0o755)
        self._early_takeovers = 0
        self._build_network()
        command = RELEVO if program == "relevo" else (*KEEPALIVED, "--vrrp")
        self.daemons = {name: self.add_daemon(self.hosts[name], f"10.71.0.{PORTS[name][1]}", command) for name in "ab"}
        self.a, self.b = self.nodes
        net = "10.72.0" if heartbeats == "cable" else "10.71.0"
        directors = (
            f"directors {net}.1 {net}.2\ndirectors_key file:{self.key}\n{extra_config}"
            if heartbeats and program == "relevo"
            else ""
        )
        for node, priority in ((self.a, 150), (self.b, 100)):
            node.file.write_text(file.format(directors=directors, priority=priority))
            self.callback(node.kill)
        self.sockets, self.switches = {}, {}
        for name in PORTS:
            self.sockets[name] = self.enter_context(self.hosts[name].socket(kind=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
            self.sockets[name].bind(("", 80))
        for name in ("s1", "s2"):
            with self.inside(name):
                self.switches[name] = self.enter_context(contextlib.closing(NetlinkSocket(ROUTE)))

    def _build_network(self) -> None:
        """Each switch is a host, so that it has its own firewall rules."""
        hosts = {name: self.add_host(name) for name in (*PORTS, "s1", "s2")}
        hosts["s1"].add_veth("trunk", hosts["s2"], "trunk")
        for switch in ("s1", "s2"):
            hosts[switch].ip("link add br0 up type bridge mcast_snooping 0", "link set trunk master br0")
        for name, (switch, number) in PORTS.items():
            hosts[switch].add_veth(f"to-{name}", hosts[name], "eth0")
            hosts[switch].ip(f"link set to-{name} master br0")
            hosts[name].ip(f"address add 10.71.0.{number}/24 dev eth0")
        hosts["a"].add_veth("eth1", hosts["b"], "eth1")
        for number, name in enumerate("ab", 1):
            hosts[name].ip(f"address add 10.72.0.{number}/24 dev eth1")

    @contextlib.contextmanager
    def dropping(self, namespaces: str, match: str) -> Iterator[None]:
        """Drop matching packets: on a switch those that leave by the trunk, on a node the incoming ones."""
        for namespace in namespaces.split():
            family, hook, direction = (
                ("bridge", "forward", 'oifname "trunk"') if namespace in self.switches else ("inet", "input", "")
            )
            self.hosts[namespace].run(
                "nft", f"table {family} f {{ chain c {{ type filter hook {hook} priority 0; {direction} {match} drop; }}; }}"
            )
        yield
        for namespace in namespaces.split():
            self.hosts[namespace].run("nft", "flush ruleset")

    @contextlib.contextmanager
    def unplugged(self, name: str) -> Iterator[None]:
        self._set_port(name, DISABLED)
        yield
        self._set_port(name, FORWARDING)

    def _set_port(self, name: str, state: int) -> None:
        """Set the port state like ``bridge link set … state``, but without the delay of starting a program."""
        with self.inside(PORTS[name][0]):
            link = struct.pack("=BxHiII", socket.AF_BRIDGE, 0, socket.if_nametoindex(f"to-{name}"), 0, 0)
        self.switches[PORTS[name][0]].exchange(
            message(RTM_SETLINK, ACKED_REQUEST, 1, link + attribute(IFLA_PROTINFO, bytes((state,)))), 1
        )

    @contextlib.contextmanager
    def stalled(self, name: str) -> Iterator[None]:
        os.killpg(self.daemons[name].process.pid, signal.SIGSTOP)
        yield
        os.killpg(self.daemons[name].process.pid, signal.SIGCONT)

    @contextlib.contextmanager
    def paused(self, name: str) -> Iterator[None]:
        with self.stalled(name), self.unplugged(name):
            yield

    def takeovers(self) -> int:
        """Return b's takeovers since the pair settled. Earlier ones are excluded, because b may start first on a busy host."""
        return self.b.log().count("(V) Entering MASTER STATE") - self._early_takeovers

    def watch(self, seconds: float) -> Observation:
        observation, started = Observation(), time.monotonic()
        last_at, now = dict.fromkeys(observation.responders, started), started
        while now < started + seconds:
            for name in ("c1", "c2", "a", "b", "c1", "c2"):
                with contextlib.suppress(OSError):  # no datagram is pending, or no node holds the VIP
                    self._poll_socket(name, observation, last_at, now)
            time.sleep(POLL_INTERVAL_S)
            before, now = now, time.monotonic()
            observation.split_brain_s += (now - before) * (self.holders() == self.nodes)
            observation.gap_s = {name: max(gap_s, before - last_at[name]) for name, gap_s in observation.gap_s.items()}
        return observation

    def _poll_socket(self, name: str, observation: Observation, last_at: dict[str, float], now: float) -> None:
        sock = self.sockets[name]
        if name in observation.responders:
            sock.sendto(b"?", (VIP, 80))
        while True:
            data, source = sock.recvfrom(8)
            if name in observation.responders:
                last_at[name] = now
                observation.responders[name] += data.decode() * (not observation.responders[name].endswith(data.decode()))
            else:
                sock.sendto(name.encode(), source)

    def settle(self, wait_s: float = 6.0) -> None:
        """Wait until only a holds the VIP and, by default, until its second burst of gratuitous ARP is over."""
        wait_until(lambda: self.holders() == [self.a] and "Entering" in self.b.log(), 60, self.logs, interval_s=0.05)
        for client in ("c1", "c2"):
            self.hosts[client].ip("neighbour flush all")
        self.watch(wait_s + random.random())
        self._early_takeovers += self.takeovers()

    def __enter__(self) -> TwoSwitchPair:
        for node in self.nodes:
            node.start()
        return self


SHORTEST_DETECTION = "heartbeat_timeout 0.4"
YIELD = "witness 10.71.0.52\nno_quorum_policy yield"
VRRP = "ip protocol 112"
