"""Routes that let a client on a backup reach a real server on the same node.

IPVS balances the node's own clients even if another node has the VIP. If it selects a local server, it keeps the packet's route,
which leads to the master, so the packet is lost. These entries give the service the local route that it has on the master::

    ip rule add pref 1 iif lo to 192.0.2.80 ipproto tcp dport 80 lookup TABLE
    ip route add local 192.0.2.80 dev lo src 192.0.2.2 table TABLE

They affect neither ARP, nor forwarded packets, nor the other ports of the VIP.
"""

from __future__ import annotations

import contextlib
from collections import defaultdict
from collections.abc import Collection, Iterator
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from relevo.errors import HostError
from relevo.host.network.local_addresses import local_addresses
from relevo.host.network.next_hop import route_to
from relevo.host.network.routes import RouteTable
from relevo.host.network.sysctl import Sysctl
from relevo.model import Forwarding, Protocol
from relevo.model.routes import NextHop, Route, Rule
from relevo.model.service_table import ServerEntry
from relevo.node.vrrp.effects import AddRoute, RemoveRoute
from relevo.planes import port_set
from relevo.planes.ipvs.convert import PROTOCOLS
from relevo.planes.ipvs.fullnat_rules import Servers

ORIGIN: Final = 114
"""An unassigned routing protocol ID. The VRRP process removes unknown entries that have its own."""
PRIORITY: Final = 1
"""Directly after the table of local addresses."""
_NO_INTERFACE: Final = "relevo-none"
_RULE_PORTS: Final = port_set.of_range(range(1, 65_535))
"""The kernel rejects a rule for the highest port."""


class LocalClientRoutes:
    """The entries of the routing table ``number``. Failures raise ``HostError``."""

    def __init__(self, number: int, sysctls: Path) -> None:
        self._backup_only = Sysctl(sysctls / "backup_only")
        self._number = number
        self._installed: list[Route | Rule] | None = None  # ``None`` while the kernel's entries are unknown
        self._is_first = True

    def update(self, table: Servers, elsewhere: Collection[str], *, verify: bool) -> None:
        """Install the entries for the services whose VIPs are ``elsewhere``. ``verify`` also undoes external changes."""
        wanted = list(self._entries(table, elsewhere))
        if wanted == self._installed and not (verify and wanted):
            return
        is_first, self._is_first = self._is_first, False
        self._installed = None
        try:
            self._install(wanted)
        except HostError:
            if wanted or not is_first:  # a kernel without policy routing cannot have entries of a previous daemon
                raise
        self._installed = wanted

    def _install(self, wanted: Collection[Route | Rule]) -> None:
        with contextlib.closing(RouteTable(ORIGIN)) as kernel:
            routes, rules = kernel.listed()
            listed: list[Route | Rule] = [*rules, *routes]
            present = {_identity(entry): entry for entry in listed if entry.table == self._number}
            for identity in present.keys() - set(map(_identity, wanted)):
                kernel.execute(RemoveRoute(present[identity]))
            for entry in wanted:
                if _identity(entry) not in present:
                    kernel.execute(AddRoute(entry))

    def _may_skip_ipvs(self) -> bool:
        """With ``backup_only``, the packets must keep their route to the master."""
        try:
            return self._backup_only.read() != "0"
        except OSError:
            return False

    def _entries(self, table: Servers, elsewhere: Collection[str]) -> Iterator[Route | Rule]:
        for vip, by_protocol in sorted(_ports_with_local_server(table, elsewhere).items()):
            try:
                route = route_to(vip)  # the query has no port, so it matches none of the rules
            except OSError:  # no client can connect either
                continue
            if route.is_local or self._may_skip_ipvs():
                continue
            prefix = str(ip_network(vip))
            yield Route(
                destination=prefix, kind="local", table=self._number, source=route.source, next_hops=(NextHop(device="lo"),)
            )
            # NAT routes tracked packets again. The kernel then reads their ports only if a rule for another interface than lo
            # needs them (fib_rule_requires_fldissect), so this rule names an interface that does not exist.
            rule = Rule(priority=PRIORITY, ipv6=":" in vip, table=self._number, destination=prefix, incoming="lo")
            yield replace(rule, incoming=_NO_INTERFACE, destination_ports=(1, 1))
            for protocol, ports in sorted(by_protocol.items()):
                for run in port_set.to_ranges(ports & _RULE_PORTS):
                    yield replace(rule, ip_protocol=PROTOCOLS[protocol], destination_ports=(run[0], run[-1]))


def _ports_with_local_server(table: Servers, vips: Collection[str]) -> dict[str, dict[Protocol, int]]:
    keys = [key for key in table if key.endpoint.address in vips]
    if not keys:
        return {}
    own = {address for address in local_addresses() if not ip_address(address).is_loopback}
    ports: dict[str, dict[Protocol, int]] = defaultdict(lambda: defaultdict(int))
    for key in keys:
        if _needs_route(table[key].values(), own):
            ports[key.endpoint.address][key.protocol] |= port_set.of_keys([key])
    return ports


def _needs_route(servers: Collection[ServerEntry], own: Collection[str]) -> bool:
    if any(server.forwarding in (Forwarding.DR, Forwarding.TUN) for server in servers):
        return False  # they reply from the VIP, and the kernel drops packets whose source has a local route
    return any(server.endpoint.address in own for server in servers)


def _identity(entry: Route | Rule) -> object:
    """Omit the fields of a route that the kernel fills in."""
    return (entry.destination, entry.source) if isinstance(entry, Route) else entry
