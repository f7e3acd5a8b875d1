"""Two nodes, each with a client and two real servers on its own side of a network that can be partitioned.

::

    client-a ──┬── front-a ═════ front-b ──┬── client-b        10.72.0.0/24, VIP .9; with DR also the servers
             node a                      node b
    servers  ──┴── back-a  ═════ back-b  ──┴── servers         10.71.0.0/24, gateway VIP .9; not with DR

Each client uses the service whose servers are on its side, so both sides keep working during a partition. The clients have a
route to the servers, so that they can reset a server whose reply was not translated. With ``one_arm``, the NAT servers
are in the front network, and the clients have addresses of another subnet there, so that their resets bypass the nodes.
"""

from __future__ import annotations

import contextlib
import shutil
import socket
import struct
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from relevo.api import schema
from relevo.model import ServerMode
from tests.netns.master_change.load import Load, Loss, Result, Target
from tests.support.daemon import LIMIT_S, RELEVO
from tests.support.network import FORWARDING, NO_ARP_FOR_LOOPBACK
from tests.support.site import Node, Site
from tests.support.waiting import wait_until

SIDES: Final = {"a": 1, "b": 2}
PRIORITIES: Final = {"a": 150, "b": 100}
FRONT, BACK, OUTSIDE = 72, 71, 73
UNSYNCED_S: Final = {"ebpf": 1.7, "ipvs": 4.7}
"""The age up to which a connection may not be synced: its first request is due after 1.5 s, and IPVS buffers for up to 3 s."""
FILLER_PORTS: Final = (5000, 5001, 5002)
TRANSFER_LIMIT_S: Final = schema.LISTING_TIMEOUT_S + LIMIT_S
MARK_RULES: Final = """table inet marks {
    chain prerouting {
        type filter hook prerouting priority mangle
        fib daddr type local meta mark set tcp dport map { 81 : 81, 82 : 82 }
    }
}"""
CLOSED_ENTRY_S: Final = 125.0
"""A backup keeps a closed IPVS entry for two minutes after the sync message, which the master may have buffered."""


@dataclass(frozen=True, kw_only=True)
class Setup:
    plane: str = "ebpf"
    forwarding: str = "NAT"
    key: bool = True
    directors: bool = False
    vmac: bool = False
    one_arm: bool = False
    ipv6: bool = False
    fwmark: bool = False
    advert_s: float = 0.2
    filler: int = 0
    """The number of UDP flows with which ``fill_table`` enlarges the connection table."""
    sync: str = "lvs_sync_daemon front V"
    programs: tuple[tuple[str, ...], tuple[str, ...]] = (RELEVO, RELEVO)
    """The commands of the two nodes, for a comparison with another release or with ``KEEPALIVED``."""


class PartitionablePair(Site):
    """The network, the load generator and the daemons. Node ``a`` has the higher priority, and is master after ``start``."""

    def __init__(self, setup: Setup) -> None:
        self.setup = setup
        directory = Path(tempfile.mkdtemp(prefix="relevo-master-change-"))
        super().__init__(directory, nodes=0, vip=self._address(FRONT, 9), has_client=False)
        self.callback(shutil.rmtree, directory, ignore_errors=True)
        self.callback(self.stop_nodes)
        directory.chmod(0o755)
        self._networks = {"front": FRONT} if setup.forwarding == "DR" or setup.one_arm else {"front": FRONT, "back": BACK}
        self._build_network()
        self.a, self.b = (
            self.add_daemon(self.hosts[side], self._address(FRONT, SIDES[side]), program)
            for side, program in zip(SIDES, setup.programs, strict=True)
        )
        listeners = [(f"server-{side}{number}", _port(side)) for side in SIDES for number in (1, 2)]
        self.load = Load(self, listeners, [Target(f"client-{side}", self.vip, _port(side)) for side in SIDES])
        self.callback(self.load.close)

    # -- the network -----------------------------------------------------------------------------------------------------

    def _address(self, network: int, host: int) -> str:
        return f"fd00:{network}::{host}" if self.setup.ipv6 else f"10.{network}.0.{host}"

    def _prefixed(self, network: int, host: int) -> str:
        return self._address(network, host) + ("/64" if self.setup.ipv6 else "/24")

    def _server(self, side: str, number: int) -> tuple[int, int]:
        return BACK if "back" in self._networks else FRONT, 10 * SIDES[side] + number

    def _add_to_side(self, name: str, side: str, addresses: dict[str, str], sysctls: dict[str, int], *commands: str) -> None:
        host = self.add_host(name, sysctls)
        for lan, address in addresses.items():
            self.connect(host, f"{lan}-{side}", address, interface=lan)
        host.ip(*commands)

    def _build_network(self) -> None:
        forwarding = FORWARDING | ({"ipv6/conf/all/forwarding": 1} if self.setup.ipv6 else {})
        if self.setup.one_arm:
            forwarding |= {"ipv4/conf/all/send_redirects": 0, "ipv4/conf/default/send_redirects": 0}
        for lan in self._networks:
            for side in SIDES:
                self.add_lan(f"{lan}-{side}")
            self.switch.ip(f"link add {lan}-trunk-a type veth peer name {lan}-trunk-b")
            self.switch.ip(*(f"link set {lan}-trunk-{side} master {lan}-{side} up" for side in SIDES))
        for side, number in SIDES.items():
            addresses = {lan: self._prefixed(network, number) for lan, network in self._networks.items()}
            self._add_to_side(side, side, addresses, forwarding)
            if self.setup.fwmark:
                self.hosts[side].run("nft", MARK_RULES)
            # The ports are reused within seconds, so that the nodes have outdated entries for new connections.
            client = {"front": self._prefixed(OUTSIDE if self.setup.one_arm else FRONT, 50 + number)}
            route = "route add default dev front" if self.setup.one_arm else f"route add default via {self.vip}"
            self._add_to_side(f"client-{side}", side, client, {"ipv4/tcp_tw_reuse": 1}, route)
            if self.setup.one_arm:
                self.hosts[side].ip("route add default dev front")
            for server in (1, 2):
                name, address = f"server-{side}{server}", self._prefixed(*self._server(side, server))
                if "back" in self._networks:
                    self._add_to_side(name, side, {"back": address}, {}, f"route add default via {self._address(BACK, 9)}")
                elif self.setup.one_arm:
                    self._add_to_side(name, side, {"front": address}, {}, f"route add default via {self.vip}")
                else:
                    self._add_to_side(name, side, {"front": address}, NO_ARP_FOR_LOOPBACK, f"address add {self.vip} dev lo")

    def _connect_sides(self, connected: bool) -> None:
        self.switch.ip(*(f"link set {lan}-trunk-a {f'master {lan}-a' if connected else 'nomaster'}" for lan in self._networks))

    # -- the daemons -----------------------------------------------------------------------------------------------------

    def _configuration(self, side: str) -> str:
        setup = self.setup
        settings = [setup.sync] if setup.plane == "auto" else [f"data_plane {setup.plane}", setup.sync]
        settings += [f"lvs_sync_key file:{self.key}"] * setup.key
        settings += ["lvs_timeouts udp 3600"] * bool(setup.filler)
        nodes = " ".join(node.address for node in self.nodes)
        settings += [f"directors {nodes}", f"directors_key file:{self.key}"] * setup.directors
        addresses = [self._prefixed(FRONT, 9), *[f"{self._prefixed(BACK, 9)} dev back"] * ("back" in self._networks)]
        instance = ["interface front", "virtual_router_id 51", f"priority {PRIORITIES[side]}", "version 3"]
        instance += [f"advert_int {setup.advert_s}", *["use_vmac"] * setup.vmac]
        instance += [*_block("virtual_ipaddress", addresses), *_block("track_file", ["change"])]
        lines = [*_block("global_defs", settings), *_block("track_file change", [f"file {self.directory}/{side}.priority"])]
        lines += _block("vrrp_instance V", instance)
        if setup.forwarding == "FULLNAT":
            lines += _block("local_address_group gateway", [self._address(BACK, 9)])
        for near in SIDES:
            service = ["lb_algo rr", f"lb_kind {setup.forwarding}", "protocol TCP"]
            if setup.forwarding == "FULLNAT":
                service.append("laddr_group_name gateway")
            for number in (1, 2):
                service += _block(f"real_server {self._address(*self._server(near, number))} {_port(near)}", ["weight 1"])
            lines += _block(f"virtual_server {'fwmark' if setup.fwmark else self.vip} {_port(near)}", service)
        for port in FILLER_PORTS if setup.filler else ():
            server = _block(f"real_server {self._address(*self._server('a', 1))} {port}", ["weight 1"])
            lines += _block(f"virtual_server {self.vip} {port}", [f"lb_kind {setup.forwarding}", "protocol UDP", *server])
        return "\n".join([*lines, ""])

    def _start_node(self, node: Node) -> None:
        (self.directory / f"{node.name}.priority").write_text("0\n")
        node.file.write_text(self._configuration(node.name))
        node.start()

    def start(self) -> None:
        for node in self.nodes:
            self._start_node(node)
        self.a.wait_for_state("MASTER")
        self.b.wait_for_state("BACKUP")
        self._await_master(self.a)
        if self.setup.key:
            self.b.wait_for_sync()

    def _await_master(self, node: Node) -> None:
        self.wait_for_holder(node, TRANSFER_LIMIT_S if self.setup.filler else LIMIT_S)

    # -- changes of the master -------------------------------------------------------------------------------------------

    @contextlib.contextmanager
    def loaded(self, rate: int, held: int) -> Iterator[Result]:
        """Run the clients during the context. The result is filled in at its end."""
        result = Result()
        self.load.start(rate, held)
        yield result
        vars(result).update(vars(self.load.stop()))

    def fill_table(self) -> None:
        with self.inside("client-a"), socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_UDP) as sock:
            sock.settimeout(LIMIT_S)  # Python then waits for buffer space, which a raw socket does not do by itself
            for number in range(self.setup.filler):
                source, service = divmod(number, len(FILLER_PORTS))
                sock.sendto(struct.pack("!4H", 2000 + source, FILLER_PORTS[service], 8, 0), (self.vip, 0))

    def entries(self) -> int:
        return sum(server.active + server.inactive for server in self.a.snapshot().balancer.servers)

    def set_filler_server(self, mode: ServerMode) -> None:
        request = schema.Server(f"{self.vip}:{FILLER_PORTS[0]}", self._address(*self._server("a", 1)), mode)
        self.a.request(request, TRANSFER_LIMIT_S)

    def flows_of_first_filler(self) -> int:
        """Count the entries in the kernel's listing, which also has those of a removed server."""
        with self.a.host.inside():
            return Path("/proc/thread-self/net/ip_vs_conn").read_text().count(f" {FILLER_PORTS[0]:04X} UDP ")

    def removal_s(self) -> float:
        """Return the time until a server of the filler has left the kernel's table, and put it back."""
        server = self._address(*self._server("a", 1))
        entry = f"{socket.inet_aton(server).hex().upper()}:{FILLER_PORTS[0]:04X}"

        def is_listed() -> bool:
            with self.a.host.inside():
                return entry in Path("/proc/thread-self/net/ip_vs").read_text()

        wait_until(is_listed, LIMIT_S, "the server is in the table")
        started = time.monotonic()
        self.set_filler_server(ServerMode.MAINT)
        wait_until(lambda: not is_listed(), LIMIT_S, "the server is removed")
        elapsed_s = time.monotonic() - started
        self.set_filler_server(ServerMode.READY)
        return elapsed_s

    def fail_over(self) -> None:
        """Run a planned failover on the current master."""
        master = self.a if self.a.has_vip() else self.b
        master.request(schema.Failover("V"), TRANSFER_LIMIT_S)
        self._await_master(self.peer_of(master))
        if master is self.b:  # node b may preempt again
            master.request(schema.Failover("V", back=True))

    def stop_master(self) -> None:
        self.a.stop()
        self._await_master(self.b)

    def preempt_by_start(self) -> None:
        """Start node ``a`` after ``stop_master``. It has no ``preempt_when_synced``."""
        self._start_node(self.a)
        self._await_master(self.a)

    def preempt_by_boot(self) -> None:
        """Restart node ``a``, which is backup, with an empty IPVS table."""
        self.a.host.set_sysctls({"ipv4/vs/expire_nodest_conn": 1})
        self.a.stop()
        self.a.host.set_sysctls({"ipv4/vs/expire_nodest_conn": 0})
        self.preempt_by_start()

    def preempt_by_priority(self) -> None:
        """Change the priority of node ``a``, so that the current backup preempts."""
        backup = self.b if self.a.has_vip() else self.a
        (self.directory / "a.priority").write_text("-100\n" if backup is self.b else "0\n")
        self._await_master(backup)

    def partition(self, seconds: float) -> float:
        """Separate the sides until both nodes have been master for ``seconds``. Return the time of the separation."""
        self._connect_sides(False)
        cut_at = time.monotonic()
        wait_until(self.b.has_vip, LIMIT_S, "b takes over")
        time.sleep(seconds)
        self._connect_sides(True)
        self._await_master(self.a)
        return cut_at


def is_cut_off(loss: Loss, cuts: list[float], unsynced_s: float) -> bool:
    """Whether a partition separated a connection from its master before it was synced. That is a crash, as the client sees it."""
    return loss.client == "client-b" and any(cut - unsynced_s < loss.opened_at < cut < loss.failed_at for cut in cuts)


def without_reused_ports(losses: list[Loss], setup: Setup) -> list[Loss]:
    """Omit the losses that IPVS cannot avoid with DR: the new master still had the closed entry of an earlier connection.

    It then forwards the segment to that entry's server, whose reset goes directly to the client.
    """
    if setup.plane == "ebpf" or setup.forwarding != "DR":
        return losses

    def has_closed_entry(loss: Loss) -> bool:
        return loss.error == "reset" and loss.connected and not loss.held and loss.port_unused_s < CLOSED_ENTRY_S

    return [loss for loss in losses if not has_closed_entry(loss)]


def _block(head: str, lines: list[str]) -> list[str]:
    return [f"{head} {{", *(f"    {line}" for line in lines), "}"]


def _port(side: str) -> int:
    return 80 + SIDES[side]
