"""Finds the traffic of a cluster that the host's firewall drops."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import ip_address, ip_interface
from typing import Final, NamedTuple

from relevo.firewall.packet_path import TO_SOCKET
from relevo.firewall.ruleset import Ruleset
from relevo.host.network.director_addresses import local_address_and_peers
from relevo.host.network.local_addresses import own_addresses
from relevo.model import Configuration
from relevo.node.cluster import hello
from relevo.wire import heartbeat, vrrp
from relevo.wire.firewall.evaluate import INVALID, NEW, BaseChain, Interface, Outcome, Packet, reachable_chains
from relevo.wire.firewall.nftables_rules import FAMILIES
from relevo.wire.tcp import ACK, FIN, SYN

_CLIENT_PORT: Final = 50000
LINK_LOCAL: Final = "fe80::/10"
"""The source of a peer's IPv6 multicast packets. Its exact address is unknown."""
_IPTABLES_TABLES: Final = ("filter", "mangle", "raw", "security")


class Traffic(NamedTuple):
    """Packets that the cluster needs. A rule for them admits no others."""

    description: str
    protocol: int
    source: str
    """An address or a prefix; empty for any."""
    destination: str
    ports: tuple[int, ...] = ()
    """Consecutive ports."""
    is_invalid: bool = False
    """Whether connection tracking finds them invalid, because with direct routing it never sees a reply."""

    @property
    def is_ipv6(self) -> bool:
        return ":" in self.destination

    @property
    def protocol_name(self) -> str:
        return "tcp" if self.protocol == socket.IPPROTO_TCP else "udp"

    def port_range(self, separator: str) -> str:
        return separator.join(map(str, self.ports))


class Chain(NamedTuple):
    family: str
    table: str
    """Empty for legacy iptables."""
    name: str

    @classmethod
    def of(cls, chain: BaseChain, version: int) -> Chain:
        return cls(FAMILIES[version].get(chain.family, ""), chain.table, chain.name)

    @property
    def is_of_iptables(self) -> bool:
        """iptables-nft keeps its rules in tables of nftables that have the traditional names."""
        return not self.table or (self.family in ("ip", "ip6") and self.table in _IPTABLES_TABLES and self.name.isupper())


class Dropped(NamedTuple):
    traffic: Traffic
    rule: str
    chain: Chain
    reached_chains: set[str]
    is_certain: bool
    """Otherwise a rule with an unknown condition may accept the traffic."""

    @property
    def description(self) -> str:
        doubt = "" if self.is_certain else ", unless a rule that Relevo cannot evaluate accepts them"
        return f"The firewall drops {self.traffic.description}, by {self.rule}{doubt}."


def peer_traffic(configuration: Configuration, own: str, peers: Sequence[str]) -> Iterator[Traffic]:
    """Yield what the peers send to ``own``. The sources of other networks, such as that of a second instance, are unknown."""
    for peer in peers:
        description = f"heartbeats from {peer} (UDP ports {hello.PORT} and {heartbeat.PORT})"
        yield Traffic(description, socket.IPPROTO_UDP, peer, own, (hello.PORT, heartbeat.PORT))
    instances = [each for each in configuration.vrrp_instances if each.is_ipv6 == (":" in own) and not each.transport.udp_port]
    sync = configuration.global_defs.lvs_sync_daemon
    for peer in peers:
        source = LINK_LOCAL if ":" in own else peer
        for instance in instances[:1]:
            ends = (peer, own) if instance.unicast_peers else (source, instance.multicast_group)
            yield Traffic(f"VRRP adverts from {ends[0]} (IP protocol 112)", vrrp.PROTOCOL, *ends)
        if sync is not None and (sync.peers or (":" in sync.group) == (":" in own)):
            ends = (peer, own) if sync.peers else (source, sync.group)
            yield Traffic(f"connection sync from {ends[0]} (UDP port {sync.port})", socket.IPPROTO_UDP, *ends, (sync.port,))


def dropped_from_peers(configuration: Configuration, peers: Sequence[str]) -> list[Dropped]:
    """Return the traffic of these peers that this host drops. It must be one of the file's ``directors``."""
    own, _ = local_address_and_peers(configuration.directors.addresses)
    interface = next((each.interface for each in own_addresses() if each.address == own), "lo")
    return InputFilter(own, interface).dropped(peer_traffic(configuration, own, peers))


class InputFilter:
    """Each method returns nothing if the rules are too many, or have just changed. Only the running cluster then shows a drop."""

    def __init__(self, own: str, interface: str) -> None:
        self._own = own
        self._arrival = Interface(socket.if_nametoindex(interface), interface)
        self._ruleset = Ruleset()
        self._version = ip_address(own).version

    def dropped(self, traffic: Iterable[Traffic]) -> list[Dropped]:
        return [drop for each in dict.fromkeys(traffic) for drop in self._drops(each, each.source)]

    def _drops(self, traffic: Traffic, source: str) -> list[Dropped]:
        drops = []
        with contextlib.suppress(OSError):
            for packet in (self._packet(traffic, source, port) for port in traffic.ports or [None]):
                outcome = self._ruleset.answer(packet, TO_SOCKET).outcome
                if outcome is Outcome.PASSES or (traffic.is_invalid and self._ruleset.may_exempt(packet, TO_SOCKET)):
                    continue
                for chain, rule in self._ruleset.dropping_chains(packet, TO_SOCKET):
                    reached = reachable_chains(chain, packet)
                    drops.append(Dropped(traffic, rule, Chain.of(chain, self._version), reached, outcome is Outcome.DROPPED))
        return drops

    def _packet(self, traffic: Traffic, source: str, port: int | None) -> Packet:
        destination = ip_address(traffic.destination)
        tcp_flags = FIN | ACK if traffic.is_invalid else SYN
        return Packet(
            version=self._version,
            protocol=traffic.protocol,
            source=ip_interface(source).ip.packed,
            source_port=None if port is None else _CLIENT_PORT,
            destination=destination.packed,
            destination_port=port,
            state=INVALID if traffic.is_invalid else NEW,
            input=self._arrival,
            tcp_flags=tcp_flags if traffic.protocol == socket.IPPROTO_TCP else None,
            is_to_host=not destination.is_multicast,
        )
