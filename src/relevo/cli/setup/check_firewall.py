"""Finds the traffic of a new cluster that the host's firewall drops, and the commands that would allow it."""

from __future__ import annotations

import contextlib
import shlex
import socket
from collections.abc import Iterator, Sequence
from ipaddress import ip_address
from pathlib import Path
from typing import Final, NamedTuple

from relevo.cli.setup.check_host import run_program, unit_property
from relevo.cli.setup.parameters import Parameters
from relevo.errors import HostError
from relevo.host.network.firewall import Ruleset
from relevo.host.network.firewall_path import TO_SOCKET, Connection, untracked_fin
from relevo.model import Endpoint, Protocol
from relevo.planes.service_connections import REMOTE_CLIENTS
from relevo.wire import vrrp
from relevo.wire.cluster import heartbeat, hello
from relevo.wire.firewall.evaluate import NEW, BaseChain, Interface, Outcome, Packet
from relevo.wire.firewall.nftables_rules import FAMILIES
from relevo.wire.tcp import SYN

VRRP_GROUPS: Final = {4: "224.0.0.18", 6: "ff02::12"}
UFW_SETTINGS: Final = Path("/etc/ufw/ufw.conf")
_CLIENT_PORT: Final = 50000
_IPTABLES_TABLES: Final = ("filter", "mangle", "raw", "security")


class Traffic(NamedTuple):
    description: str
    protocol: int
    ports: tuple[int, ...] = ()
    """Consecutive ports."""

    @property
    def protocol_name(self) -> str:
        return "tcp" if self.protocol == socket.IPPROTO_TCP else "udp"

    def port_range(self, separator: str) -> str:
        return separator.join(map(str, self.ports))


class _Chain(NamedTuple):
    version: int
    family: str
    table: str
    """Empty for legacy iptables."""
    name: str

    @classmethod
    def of(cls, chain: BaseChain, version: int) -> _Chain:
        return cls(version, FAMILIES[version].get(chain.family, ""), chain.table, chain.name)

    @property
    def is_of_iptables(self) -> bool:
        """iptables-nft keeps its rules in tables of nftables that have the traditional names."""
        return not self.table or (self.family in ("ip", "ip6") and self.table in _IPTABLES_TABLES and self.name.isupper())


class Dropped(NamedTuple):
    traffic: Traffic
    rule: str
    chains: list[_Chain]


ADVERTS: Final = Traffic("VRRP adverts (IP protocol 112)", vrrp.PROTOCOL)
HEARTBEATS: Final = Traffic(
    f"heartbeats (UDP ports {hello.PORT} and {heartbeat.PORT})", socket.IPPROTO_UDP, (hello.PORT, heartbeat.PORT)
)


def client_traffic(parameters: Parameters) -> Traffic:
    port = parameters.service_port
    return Traffic(f"clients (TCP port {port})", socket.IPPROTO_TCP, (port,))


def find_dropped(parameters: Parameters, own: str, interface: str) -> list[Dropped]:
    """Return the traffic that a rule certainly drops. If that is unknown, only the running cluster can show it."""
    ruleset = Ruleset()
    arrival = Interface(socket.if_nametoindex(interface), interface)
    dropped: list[Dropped] = []
    for traffic, packets in _packets(parameters, own):
        with contextlib.suppress(OSError):  # the rules are too many, or have just changed
            dropped += _drops(ruleset, traffic, [packet._replace(input=arrival) for packet in packets])
    return dropped


def drops_fin(parameters: Parameters, interface: str) -> bool:
    """Whether a rule certainly drops the FIN of a client that IPVS forwards with direct routing."""
    version = ip_address(parameters.vip).version
    client = Endpoint(REMOTE_CLIENTS[version])
    arrival = Interface(socket.if_nametoindex(interface), interface)
    fin = untracked_fin(Connection(Protocol.TCP, version, client, arrival, Endpoint(parameters.vip, parameters.service_port)))
    try:
        return Ruleset().answer(fin.packet, fin.path).outcome is Outcome.DROPPED
    except OSError:  # the rules are too many, or have just changed
        return False


def _drops(ruleset: Ruleset, traffic: Traffic, packets: Sequence[Packet]) -> Iterator[Dropped]:
    answers = [(packet, ruleset.answer(packet, TO_SOCKET)) for packet in packets]
    drops = [(packet, answer.rule) for packet, answer in answers if answer.outcome is Outcome.DROPPED]
    if not drops:
        return
    if traffic.protocol == socket.IPPROTO_TCP and len(drops) < len(packets):  # a service may be open to only some clients
        return
    packet, rule = drops[0]
    yield Dropped(traffic, rule, [_Chain.of(chain, packet.version) for chain in ruleset.dropping_chains(packet, TO_SOCKET)])


def _packets(parameters: Parameters, own: str) -> Iterator[tuple[Traffic, list[Packet]]]:
    version = ip_address(own).version
    peers = [node for node in parameters.nodes if node != own]

    def packet(traffic: Traffic, source: str | None, destination: str, port: int | None = None) -> Packet:
        return Packet(
            version=version,
            protocol=traffic.protocol,
            source=None if source is None else ip_address(source).packed,
            source_port=None if port is None else _CLIENT_PORT,
            destination=ip_address(destination).packed,
            destination_port=port,
            state=NEW,
            tcp_flags=SYN if traffic.protocol == socket.IPPROTO_TCP else None,
            is_to_host=traffic is not ADVERTS,
        )

    senders: Sequence[str | None] = [None] if parameters.is_ipv6 else peers  # the link-local addresses are unknown
    yield ADVERTS, [packet(ADVERTS, sender, VRRP_GROUPS[version]) for sender in senders]
    yield HEARTBEATS, [packet(HEARTBEATS, peer, own, port) for peer in peers for port in HEARTBEATS.ports]
    clients = client_traffic(parameters)
    yield (
        clients,
        [packet(clients, source, parameters.vip, parameters.service_port) for source in (REMOTE_CLIENTS[version], peers[0])],
    )


# -- the commands ------------------------------------------------------------------------------------------------------


def commands_to_allow(dropped: Sequence[Dropped], interface: str) -> list[str]:
    """Return shell lines, each for the program that manages the chain in which the traffic is dropped."""
    by_chain: dict[_Chain, list[Traffic]] = {}
    for each in dropped:
        for chain in each.chains:
            by_chain.setdefault(chain, []).append(each.traffic)
    lines: list[str] = []
    for chain, traffic in by_chain.items():
        if chain.table == "firewalld" or (chain.is_of_iptables and _is_firewalld_active()):
            lines += _firewalld_commands(traffic, interface)
        elif chain.is_of_iptables and _is_ufw_enabled():
            lines += map(_ufw_command, traffic)
        elif chain.is_of_iptables:
            lines += [*(_iptables_command(chain, each) for each in traffic), "# Save these rules for the next boot."]
        else:
            lines += [*(_nft_command(chain, each) for each in traffic), "# Add these rules to /etc/nftables.conf too."]
    return lines


def commands_to_exempt(parameters: Parameters) -> list[str]:
    """Return shell lines that exempt the clients of the service, and the ICMP errors for the VIP, from connection tracking."""
    family, program, icmp = ("ipv6", "ip6tables", "icmpv6") if parameters.is_ipv6 else ("ipv4", "iptables", "icmp")
    protocols = (f"tcp --dport {parameters.service_port}", icmp)
    rules = [f"-d {parameters.vip} -p {protocol} -j CT --notrack" for protocol in protocols]
    if _is_firewalld_active():
        additions = (f"sudo firewall-cmd --permanent --direct --add-rule {family} raw PREROUTING 0 {rule}" for rule in rules)
        return [*additions, "sudo firewall-cmd --reload"]
    if _is_ufw_enabled():
        lines = shlex.join(("*raw", *(f"-A PREROUTING {rule}" for rule in rules), "COMMIT"))
        file = "before6.rules" if parameters.is_ipv6 else "before.rules"
        return [f"printf '%s\\n' {lines} | sudo tee -a /etc/ufw/{file}", "sudo ufw reload"]
    return [*(f"sudo {program} -t raw -A PREROUTING {rule}" for rule in rules), "# Save these rules for the next boot."]


def _is_firewalld_active() -> bool:
    return unit_property("firewalld.service", "ActiveState") == "active"


def _is_ufw_enabled() -> bool:
    """Its unit is active even while the firewall is disabled."""
    with contextlib.suppress(OSError):
        return b"ENABLED=yes" in UFW_SETTINGS.read_bytes().split()
    return False


def _firewalld_commands(traffic: Sequence[Traffic], interface: str) -> Iterator[str]:
    """One command cannot add both a port and a protocol."""
    zone = _firewalld_zone(interface)
    command = ["sudo", "firewall-cmd", "--permanent", *([f"--zone={zone}"] if zone else ())]
    for each in traffic:
        option = f"--add-port={each.port_range('-')}/{each.protocol_name}" if each.ports else "--add-protocol=vrrp"
        yield shlex.join([*command, option])
    yield "sudo firewall-cmd --reload"


def _firewalld_zone(interface: str) -> str:
    """Return an empty string for the default zone."""
    try:
        result = run_program("firewall-cmd", f"--get-zone-of-interface={interface}")
    except HostError:
        return ""
    return result.stdout.strip() if result.returncode == 0 else ""


def _ufw_command(traffic: Traffic) -> str:
    if not traffic.ports:
        return "sudo ufw allow proto vrrp from any to any"
    return f"sudo ufw allow {traffic.port_range(':')}/{traffic.protocol_name}"


def _iptables_command(chain: _Chain, traffic: Traffic) -> str:
    program = "ip6tables" if chain.version == 6 else "iptables"
    table = f" -t {chain.table}" if chain.table not in ("", "filter") else ""
    match = f"{traffic.protocol_name} --dport {traffic.port_range(':')}" if traffic.ports else str(traffic.protocol)
    return f"sudo {program}{table} -I {chain.name} -p {match} -j ACCEPT"


def _nft_command(chain: _Chain, traffic: Traffic) -> str:
    match = f"{traffic.protocol_name} dport {traffic.port_range('-')}" if traffic.ports else f"meta l4proto {traffic.protocol}"
    return f"sudo nft insert rule {chain.family} {shlex.join((chain.table, chain.name))} {match} accept"
