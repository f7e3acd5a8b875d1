"""The machines, configuration files and clients of one running deployment.

clients 198.51.100.0/24 ── router .254 ── front ── nodes, and usually the servers
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Final, Protocol

from tests.deployments.clients import Client, SessionKind
from tests.deployments.machine import Machine
from tests.deployments.protocols import Connection
from tests.deployments.rules import Harm
from tests.deployments.servers import Database, Server
from tests.support.daemon import LIMIT_S
from tests.support.site import Node, Site
from tests.support.waiting import wait_until

CLIENTS: Final = "198.51.100"
CHECK_TIMERS: Final = {"connect_timeout": 3, "retry": 1, "delay_before_retry": 1}
"""The timers of all deployments. A busy user-mode kernel can meet this timeout."""
MASTER_DOWN_S: Final = 3.7
"""Three adverts and the skew time. All deployments use the default ``advert_int``."""


class Bystander(Protocol):
    """Traffic or a program that is not Relevo's."""

    name: str

    def begin(self) -> None:
        """Begin the observation. The nodes have elected a master."""

    def examine(self) -> list[Harm]:
        """Return what has happened since the last call. It is called at the end of every step."""


class MachineNode(Node):
    """Relevo on a machine, which has a new network namespace after each boot. Each start writes ``text`` to the file."""

    is_relevo = True

    def __init__(self, machine: Machine, directory: Path, vip: str, text: str) -> None:
        super().__init__(machine.host, directory, machine.address, vip)
        self.name = machine.name
        self.machine = machine
        self.text = text

    def start(self) -> None:
        self.host = self.machine.host
        self.run_dir = self.directory / f"run-{self.machine.boots}"  # it also identifies the eBPF pins
        self.write(self.text)
        super().start()

    def write(self, text: str) -> None:
        self.file.write_text(text)


class DeploymentSite(Site):
    """A deployment fills the lists. ``clients[0]``, ``sessions`` and ``servers`` belong to the service that the events change."""

    nodes: list[MachineNode]

    def __init__(self, directory: Path, plane: str, vip: str, node_type: type[MachineNode] = MachineNode) -> None:
        super().__init__(directory, nodes=0, subnet=f"{vip.rpartition('.')[0]}.0/24", vip=vip, has_client=False)
        self.node_type = node_type
        self.plane = plane
        self.servers: list[Server] = []
        self.clients: list[Client] = []
        self.sessions: Sequence[SessionKind] = ()
        self.bystanders: list[Bystander] = []
        self.writer: Database | None = None
        """The database that has the current data. A client that reaches another one is not served."""
        self.firewall_rules: Mapping[str, Mapping[str, str]] = {}
        """The rules of the options ``firewall`` and ``docker``, each by the command that loads them."""
        self.has_repairs = True
        self.delay_loop_s = 2
        self.round_s = 0.8
        """The interval at which each client opens new connections."""
        self.has_source_nat = plane == "proxy"
        """Whether the servers see a node's own address, which does not move at a failover."""
        self.needs_wide_reset_filter = False
        """Whether the site uses one-arm NAT or a firewall mark, which the reset filter of ``ipvs`` covers only on request."""
        self.only_routes = False
        """Whether the nodes are routers, which have no state that a failover could lose."""
        self.router = Machine(self, "router", {"front": self.address(254), "uplink": "203.0.113.1"})
        self.router.configure(f"sysctl -w net.ipv4.ip_forward=1; ip route add {CLIENTS}.0/24 via 203.0.113.2")
        self.remote = Machine(self, "clients", {"uplink": "203.0.113.2"})
        self.remote.configure(f"ip route add default via 203.0.113.1; ip route add local {CLIENTS}.0/24 dev lo")

    def add_machine(self, name: str, gateway: str = "", **addresses: str) -> Machine:
        machine = Machine(self, name, addresses)
        machine.configure(f"ip route add default via {gateway or self.router.address}")
        return machine

    def add_balancer(self, text: str, **addresses: str) -> Machine:
        machine = self.add_machine(f"lb{len(self.nodes) + 1}", **addresses)
        machine.configure("sysctl -w net.ipv4.ip_forward=1")
        machine.configure("for name in all default eth0; do sysctl -w net.ipv4.conf.$name.send_redirects=0; done")
        self.install(machine, text)
        return machine

    def install(self, machine: Machine, text: str) -> None:
        if "global_defs" not in text:
            text = f"global_defs {{\n}}\n{text}"
        self.nodes.append(self.node_type(machine, self.directory / machine.name, self.vip, text))

    def add_remote_clients(self, name: str, protocol: type[Connection], port: int, address: str = "") -> None:
        addresses = itertools.cycle(f"{CLIENTS}.{number}" for number in range(10, 250))
        self.clients.append(Client(name, self.remote, protocol, (address or self.vip, port), addresses, is_majority=True))

    def write_secret(self, name: str, text: str) -> Path:
        path = self.directory / name
        path.touch(0o600)
        path.write_text(text)
        return path

    def configure_nodes(self, script: str) -> None:
        for node in self.nodes:
            node.machine.configure(script)

    # -- the configuration files ---------------------------------------------------------------------------------------

    def has(self, keyword: str) -> bool:
        return re.search(rf"^ *{keyword}\b", self.nodes[0].text, re.MULTILINE) is not None

    def replace(self, old: str, new: str) -> None:
        for node in self.nodes:
            assert old in node.text, f"the documented configuration does not contain {old!r}"
            node.text = node.text.replace(old, new)

    def unset(self, keyword: str) -> None:
        for node in self.nodes:
            node.text = re.sub(rf"(?m)^ *{keyword}\b.*\n", "", node.text)

    def set(self, block: str, keyword: str, value: object = "") -> None:
        """Set a keyword in all blocks of a kind, and remove it from all other places."""
        self.unset(keyword)
        for node in self.nodes:
            node.text = re.sub(rf"(?m)^{block}\b.*{{$", rf"\g<0>\n    {keyword} {value}", node.text)

    @property
    def instance(self) -> str:
        return re.search(r"vrrp_instance (\w+)", self.nodes[0].text)[1]

    @property
    def refusal_s(self) -> float:
        """The time to detect a server that refuses connections."""
        return self.delay_loop_s + CHECK_TIMERS["delay_before_retry"]

    @property
    def silence_s(self) -> float:
        """The time to detect a server that does not respond."""
        return self.refusal_s + 2 * CHECK_TIMERS["connect_timeout"]

    @property
    def rise_s(self) -> float:
        """The time to detect a server that works again."""
        rise = re.search(r"^ *rise (\d+)", self.nodes[0].text, re.MULTILINE)
        return self.delay_loop_s * (int(rise[1]) if rise else 1)

    # -- the running cluster -------------------------------------------------------------------------------------------

    def start(self) -> None:
        self.unset("advert_int")
        has_plane = self.has("virtual_server") and self.node_type.is_relevo
        if has_plane:
            self.set("global_defs", "data_plane", self.plane)
        self.set("virtual_server", "delay_loop", self.delay_loop_s)
        for keyword, value in CHECK_TIMERS.items():
            self.set("virtual_server", keyword, value)
        for node in self.nodes:
            node.machine.programs.append(node)
        self.start_nodes()
        if has_plane:
            assert {node.snapshot().balancer.plane for node in self.nodes} == {self.plane}

    def start_nodes(self) -> None:
        for node in self.nodes:
            node.start()
            if self.has("nopreempt"):  # the order of the starts decides the election
                self.nodes[0].wait_for_state("MASTER")
        self.wait_for_election()

    def master(self) -> Node:
        (master,) = (node for node in self.nodes if node.state() == "MASTER")
        return master

    def wait_for_election(self) -> None:
        """Wait until all nodes run, and no preemption is pending."""

        def is_decided() -> bool:
            assert all(node.is_running for node in self.nodes), "a daemon has exited"
            states = [node.state() for node in self.nodes]
            if self.has("nopreempt"):
                states.sort(reverse=True)
            return states[0] == "MASTER" and set(states[1:]) == {"FAULT" if self.follows_writer else "BACKUP"}

        wait_until(is_decided, LIMIT_S, "the nodes have elected a master", interval_s=0.5)

    def on_all_nodes(self, *words: str) -> None:
        for node in reversed(self.nodes):
            node.run(*words)

    def reload(self) -> None:
        for node in self.nodes:
            node.write(node.text)
        self.on_all_nodes("reload")

    @property
    def serving(self) -> Sequence[Server]:
        """The servers that receive clients when nothing has failed."""
        return [self.writer] if self.writer else self.servers

    @property
    def follows_writer(self) -> bool:
        """Whether the VIP is on the node whose own database is the primary."""
        return self.writer is not None and not self.has("virtual_server")

    @property
    def all_servers(self) -> Collection[str]:
        return [server.address for server in self.servers]

    @property
    def loses_opening_connections(self) -> bool:
        """Whether a connection that opens during a change of the master can be lost, according to the guide "Connection sync"."""
        return self.plane == "ipvs" and self.needs_wide_reset_filter and not self.has("directors")

    @property
    def lost_at_failover(self) -> Collection[str]:
        """The servers whose connections end with a change of the master, according to the guide "Connection sync"."""
        if self.only_routes:
            return ()
        if not self.node_type.is_relevo:  # keepalived loses the newest connections even with sync
            return self.all_servers
        if self.has_source_nat or not self.has("lvs_sync_daemon"):
            return self.all_servers
        return ()
