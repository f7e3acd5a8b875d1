"""Finds the traffic of a new cluster that the host's firewall would drop, and the commands that would allow it."""

from __future__ import annotations

import contextlib
import shlex
import socket
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from relevo.cli.setup.check_host import run_program, unit_property
from relevo.cli.setup.configuration_text import configuration_text
from relevo.cli.setup.parameters import Parameters
from relevo.config import compile_text
from relevo.firewall.cluster_traffic import Chain, Dropped, InputFilter, Traffic, peer_traffic
from relevo.firewall.packet_path import ICMPV6
from relevo.firewall.service_connections import REMOTE_CLIENTS
from relevo.host.network.director_addresses import peers_of

VRRP_GROUPS: Final = {4: "224.0.0.18", 6: "ff02::12"}
UFW_SETTINGS: Final = Path("/etc/ufw/ufw.conf")


class Firewall(InputFilter):
    """The traffic of a new cluster."""

    def __init__(self, parameters: Parameters, own: str, interface: str) -> None:
        super().__init__(own, interface)
        self._parameters = parameters
        port = parameters.service_port
        self._clients = Traffic(f"clients (TCP port {port})", socket.IPPROTO_TCP, "", parameters.vip, (port,))
        self._client_addresses = (REMOTE_CLIENTS[self._version], parameters.vip)  # the VIP stands for a host in the subnet

    def dropped_from_peers(self) -> list[Dropped]:
        configuration = compile_text(configuration_text(self._parameters), "").configuration
        return self.dropped(peer_traffic(configuration, self._own, peers_of(self._own, self._parameters.nodes)))

    def dropped_from_clients(self) -> tuple[list[Dropped], bool]:
        """Also return whether all clients are certainly dropped. A service may be open to only some of them on purpose."""
        by_client = [self._drops(self._clients, address) for address in self._client_addresses]
        is_closed = all(any(each.is_certain for each in drops) for drops in by_client)
        return [each for drops in by_client for each in drops], is_closed

    def dropped_fins(self) -> list[Dropped]:
        """Return the drops of the segments that end a connection of IPVS. Its entry and the server's socket would remain."""
        fins = self._clients._replace(description="the FIN and RST segments of clients", is_invalid=True)
        by_client = [self._drops(fins, address) for address in self._client_addresses]
        return by_client[0] if all(by_client) else []


# -- the commands ------------------------------------------------------------------------------------------------------


def commands_to_allow(dropped: Sequence[Dropped]) -> list[str]:
    """Return shell lines, each for the program that manages the chain in which the traffic is dropped."""
    lines: list[str] = []
    last_lines: list[str] = []
    for each in dropped:
        chain, traffic = each.chain, each.traffic
        if chain.table == "firewalld" or (chain.is_of_iptables and _is_firewalld_active()):
            lines += _firewalld_commands(each)
            last_lines.append("sudo firewall-cmd --reload")
        elif chain.is_of_iptables and _is_ufw_enabled():
            lines += _ufw_commands(traffic)
        elif chain.is_of_iptables:
            lines += (_iptables_command(chain, part) for part in _with_icmp(traffic))
            last_lines.append("# Save these rules for the next boot.")
        else:
            lines += (_nft_command(chain, part) for part in _with_icmp(traffic))
            last_lines.append("# Add these rules to /etc/nftables.conf too.")
    return list(dict.fromkeys(lines + last_lines))


def _with_icmp(traffic: Traffic) -> Iterator[Traffic]:
    """The ICMP errors about an untracked connection are invalid too, and the servers need them for path MTU discovery."""
    yield traffic
    if traffic.is_invalid:
        yield traffic._replace(protocol=ICMPV6 if traffic.is_ipv6 else socket.IPPROTO_ICMP, ports=())


def _exemptions(traffic: Traffic) -> list[str]:
    """Return rules for the table ``raw``. firewalld and ufw drop invalid packets before they apply the administrator's rules."""
    protocols = (f"tcp --dport {traffic.port_range(':')}", "icmpv6" if traffic.is_ipv6 else "icmp")
    return [f"-d {traffic.destination} -p {protocol} -j CT --notrack" for protocol in protocols]


def _is_firewalld_active() -> bool:
    return unit_property("firewalld.service", "ActiveState") == "active"


def _is_ufw_enabled() -> bool:
    """Its unit is active even while the firewall is disabled."""
    with contextlib.suppress(OSError):
        return b"ENABLED=yes" in UFW_SETTINGS.read_bytes().split()
    return False


def _firewalld_commands(dropped: Dropped) -> list[str]:
    traffic, command = dropped.traffic, "sudo firewall-cmd --permanent"
    family = "ipv6" if traffic.is_ipv6 else "ipv4"
    if traffic.is_invalid:
        return [f"{command} --direct --add-rule {family} raw PREROUTING 0 {rule}" for rule in _exemptions(traffic)]
    source = f" source address={traffic.source}" if traffic.source else ""
    match = f"port port={traffic.port_range('-')} protocol={traffic.protocol_name}" if traffic.ports else "protocol value=112"
    rule = f"rule family={family}{source} destination address={traffic.destination} {match} accept"
    return [f"{command}{zone} --add-rich-rule='{rule}'" for zone in _zone_options(dropped.reached_chains)]


def _zone_options(reached_chains: set[str]) -> list[str]:
    """A zone may be bound to an interface, a source or an ipset, so only the chains that a packet reaches identify it."""
    zones = run_program("firewall-cmd", "--get-zones").stdout.split()
    reached = [zone for zone in zones if not reached_chains.isdisjoint((f"filter_IN_{zone}", f"IN_{zone}"))]
    return [f" --zone={shlex.quote(zone)}" for zone in reached] or [""]


def _ufw_commands(traffic: Traffic) -> list[str]:
    if traffic.is_invalid:
        lines = shlex.join(("*raw", *(f"-A PREROUTING {rule}" for rule in _exemptions(traffic)), "COMMIT"))
        file = "before6.rules" if traffic.is_ipv6 else "before.rules"
        return [f"printf '%s\\n' {lines} | sudo tee -a /etc/ufw/{file}", "sudo ufw reload"]
    protocol, port = (traffic.protocol_name, f" port {traffic.port_range(':')}") if traffic.ports else ("vrrp", "")
    return [f"sudo ufw allow proto {protocol} from {traffic.source or 'any'} to {traffic.destination}{port}"]


def _iptables_command(chain: Chain, traffic: Traffic) -> str:
    program = "ip6tables" if traffic.is_ipv6 else "iptables"
    table = f" -t {chain.table}" if chain.table not in ("", "filter") else ""
    source = f" -s {traffic.source}" if traffic.source else ""
    match = f"{traffic.protocol_name} --dport {traffic.port_range(':')}" if traffic.ports else str(traffic.protocol)
    state = " -m conntrack --ctstate INVALID" if traffic.is_invalid else ""
    return f"sudo {program}{table} -I {chain.name}{source} -d {traffic.destination} -p {match}{state} -j ACCEPT"


def _nft_command(chain: Chain, traffic: Traffic) -> str:
    header = "ip6" if traffic.is_ipv6 else "ip"
    source = f"{header} saddr {traffic.source} " if traffic.source else ""
    match = f"{traffic.protocol_name} dport {traffic.port_range('-')}" if traffic.ports else f"meta l4proto {traffic.protocol}"
    state = " ct state invalid" if traffic.is_invalid else ""
    rule = f"{source}{header} daddr {traffic.destination} {match}{state} accept"
    return f"sudo nft insert rule {chain.family} {shlex.join((chain.table, chain.name))} {rule}"
