"""FULLNAT for IPVS, which has no such method: the servers use NAT, and a firewall rule replaces the client's address.

The firewall translates only tracked connections, and IPVS tracks them only with ``net.ipv4.vs.conntrack``. Without a FULLNAT
server, neither a rule nor that sysctl is set.
"""

from __future__ import annotations

import contextlib
import itertools
import math
import socket
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final

from relevo.firewall.snat_rules import SnatRules
from relevo.host.network import conntrack
from relevo.host.network.original_settings import OriginalSettings
from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.model.configuration import KERNEL_TIMEOUTS
from relevo.model.service_table import ServerEntry
from relevo.planes import port_set
from relevo.planes.ephemeral_ports import ephemeral_range
from relevo.planes.interface import PlaneEvent
from relevo.planes.ipvs.convert import PROTOCOLS
from relevo.planes.ipvs.kernel import read_sysctl
from relevo.planes.ipvs.sysctls import IpvsSysctls, Purpose
from relevo.wire.firewall.snat_rule import SOURCE_PORTS, SnatRule

RETRY_S: Final = 4.0
"""The pause after the kernel has rejected rules. Each attempt may run modprobe, and every snapshot would cause one."""
KUBERNETES_INTERFACES: Final = frozenset(("kube-ipvs0", "kube-dummy-if"))
"""kube-proxy and kube-router need the sysctl too, and set it only at their start."""
MIN_SOURCE_PORTS: Final = 16384
"""With fewer source ports, their exhaustion would be a greater risk than a collision with an ephemeral port."""
_RECORDED: Final = "FULLNAT rules"
"""This entry of the record exists while rules may exist. They can remain for a restart, but the sysctl does not."""

Rules = Mapping[int, Sequence[SnatRule]]
"""By IP version. A version with no rules keeps its established connections translated; a missing version does not."""


class SourceNat:
    """The firewall rules with one name, and the request for the sysctl."""

    def __init__(self, name: str, sysctls: IpvsSysctls, report: Callable[[PlaneEvent], None]) -> None:
        self._firewalls = {version: SnatRules(name, version) for version in (4, 6)}
        self._sysctls = sysctls
        self._record = OriginalSettings()
        self._report = report
        self._installed: dict[int, Sequence[SnatRule]] = {}
        self._installed_settings: dict[int, tuple[int, range]] = {}  # the UDP timeout and the source ports
        self.udp_timeout_s = int(KERNEL_TIMEOUTS.udp_s)
        self.source_ports = SOURCE_PORTS
        self._uses_sysctl = False
        self._error = ""
        self._retry_at = -math.inf
        self._had_gap = False  # whether connections may have begun without their rule

    def prepare(self, versions: frozenset[int]) -> None:
        """Do the steps that need root. ``versions`` are those that the configuration needs now."""
        for version, firewall in self._firewalls.items():
            firewall.prepare(is_needed=version in versions)

    def adopt(self) -> Rules:
        """Return the rules of a previous daemon."""
        if _tracks_connections() or self._record.get(_RECORDED):  # the query may load the nftables module
            for version, firewall in self._firewalls.items():
                if (rules := firewall.read()) is not None:
                    self._installed[version] = rules
                    self._uses_sysctl = _tracks_connections()
        return self._installed

    def update(self, rules: Rules, *, verify: bool) -> None:
        """Make the kernel match ``rules``. With ``verify``, also undo external changes, and report the lasting problems."""
        if not rules or time.monotonic() >= self._retry_at:
            try:
                self._install(rules, verify=verify)
                self._error = ""
            except OSError as error:
                self._error = f"{error.filename}: {error.strerror}" if error.filename else error.strerror or str(error)
                self._retry_at = time.monotonic() + RETRY_S
                self._had_gap = True
        if not verify:
            return
        if self._error:
            text = f"cannot update the source NAT for lb_kind FULLNAT ({self._error}): fix that cause, or use data_plane ebpf"
            self._report(PlaneEvent(text, subject="FULLNAT", affects_traffic=any(rules.values())))

    def remove(self, kept: Collection[int]) -> None:
        """Stop translating, except for the established connections of the IP versions ``kept``. Raise ``OSError`` on failure."""
        self._install({version: [] for version in kept}, verify=False)
        self._release_sysctl()

    def close(self) -> None:
        for firewall in self._firewalls.values():
            firewall.close()

    def _install(self, rules: Rules, *, verify: bool) -> None:
        """The record is written first and deleted last, so that ``adopt`` finds the rules after a crash at any point."""
        if rules:
            self._record.set(_RECORDED, "installed")
            self._uses_sysctl = True
            if self._sysctls.enforce(Purpose.SOURCE_NAT):
                text = "ipvs: net.ipv4.vs.conntrack was cleared, but FULLNAT needs it: set it again"
                self._report(PlaneEvent(text, restored=True))
        for version in self._firewalls:
            self._install_version(version, rules.get(version), verify=verify)
        if rules and self._had_gap:
            _forget_untranslated(rules)
        self._had_gap = False
        if not rules:
            self._release_sysctl()
            self._record.set(_RECORDED, None)

    def _install_version(self, version: int, rules: Sequence[SnatRule] | None, *, verify: bool) -> None:
        firewall = self._firewalls[version]
        if rules is None:
            if version in self._installed:
                firewall.replace(None)
                del self._installed[version]
            return
        timeout_s = self.udp_timeout_s if any(rule.is_udp for rule in rules) else 0
        settings = timeout_s, self.source_ports
        if rules != self._installed.get(version) or settings != self._installed_settings.get(version, (0, SOURCE_PORTS)):
            firewall.replace(rules, *settings)
            self._installed[version] = rules
            self._installed_settings[version] = settings
        elif verify and firewall.read() != rules:
            firewall.replace(rules, *settings)
            self._had_gap = True
            self._report(PlaneEvent("ipvs: another program changed the firewall rules for FULLNAT: restored them", restored=True))

    def _release_sysctl(self) -> None:
        was_used, self._uses_sysctl = self._uses_sysctl, False
        if not was_used:
            return
        if KUBERNETES_INTERFACES.isdisjoint(name for _, name in socket.if_nameindex()):
            self._sysctls.require(Purpose.SOURCE_NAT, is_required=False)
        else:
            self._sysctls.abandon(Purpose.SOURCE_NAT)


def source_ports(*, has_sync: bool) -> range:
    """With connection sync, avoid the ephemeral ports.

    A peer receives the entries of this node's own clients, which have the same address as its source NAT. If that peer is also a
    real server, IPVS there applies such an entry to the replies of any other connection from that port, and so breaks it.
    """
    if not has_sync:
        return SOURCE_PORTS
    ephemeral = ephemeral_range()
    below, above = range(SOURCE_PORTS.start, ephemeral.start), range(ephemeral.stop, SOURCE_PORTS.stop)
    others = max(below, above, key=len)
    return others if len(others) >= MIN_SOURCE_PORTS else SOURCE_PORTS


def _tracks_connections() -> bool:
    return read_sysctl("conntrack") not in (None, "0")


def _forget_untranslated(rules: Rules) -> None:
    """Only the first packet of a flow passes the rules, so a flow that missed them would fail for as long as it continues."""
    protocols = {PROTOCOLS[protocol]: protocol for protocol in Protocol}
    all_rules = [rule for each in rules.values() for rule in each]
    with contextlib.suppress(OSError):  # the kernel has no ctnetlink; the entries expire when their clients pause
        conntrack.delete(
            original
            for original, reply in conntrack.unanswered_without_snat()
            if original.protocol in protocols
            and matching(all_rules, ServiceKey(protocols[original.protocol], original.destination), reply.source)
        )


# -- the rules for the servers of the table, and the servers of the rules of a previous daemon -------------------------

MAX_SOURCES: Final = 64
"""The addresses of a ``local_address_group`` that are used. Each has a rule; together they have four million ports per server."""
_ALL_SERVERS: Final = Endpoint("")

Servers = Mapping[ServiceKey, Mapping[Endpoint, ServerEntry]]


def rules_for(services: Iterable[ServiceKey], table: Servers, elsewhere: Collection[str]) -> list[SnatRule]:
    """Return the rules for some services. The VIPs ``elsewhere`` are no sources, because another node would get the replies.

    The first packet of a connection passes the rules one by one, so there are as few as possible: consecutive ports share a rule,
    and so do the servers of a service unless they need different sources.
    """
    ports: dict[tuple[SnatRule, tuple[str, ...]], int] = defaultdict(int)
    for key in services:
        by_server = _sources_by_server(key, table.get(key, {}).values())
        for selector, (server, sources) in itertools.product(_selectors(key), by_server):
            ports[selector._replace(server=server), sources] |= _ports_of(key, table)
    rules = []
    for selector, sources in sorted(ports, key=lambda each: (each[0].comment, each[1])):
        usable = [source for source in sources if source not in elsewhere][:MAX_SOURCES] or [""]
        for run in port_set.to_ranges(ports[selector, sources]):
            for index, source in enumerate(usable):
                rules.append(selector._replace(ports=run, every=len(usable) - index, source=source))
    return rules


def matching(rules: Iterable[SnatRule], key: ServiceKey, server: Endpoint) -> list[SnatRule]:
    """Return the rules that translate connections of a service to a server."""
    servers = (_ALL_SERVERS, Endpoint(server.address), server)
    return [rule for rule in rules if rule.server in servers and _is_for_service(rule, key)]


def _selectors(key: ServiceKey) -> list[SnatRule]:
    if key.mark:
        return [SnatRule(protocol, mark=key.mark) for protocol in PROTOCOLS.values()]
    return [SnatRule(PROTOCOLS[key.protocol], key.endpoint.address)]


def _is_for_service(rule: SnatRule, key: ServiceKey) -> bool:
    if key.mark:  # the rules for the other protocols are copies
        return rule.mark == key.mark and rule.protocol in (0, socket.IPPROTO_TCP)
    if (rule.protocol, rule.virtual) != (PROTOCOLS[key.protocol], key.endpoint.address):
        return False
    return key.endpoint.port in rule.ports


def _sources_by_server(key: ServiceKey, servers: Collection[ServerEntry]) -> Iterator[tuple[Endpoint, tuple[str, ...]]]:
    fullnat = [server for server in servers if server.forwarding is Forwarding.FULLNAT]
    sources = {server.local_addresses for server in fullnat}
    has_nat = any(server.forwarding is Forwarding.NAT for server in servers)
    if len(sources) == 1 and not has_nat and not key.mark:  # other packets may have the mark too
        yield _ALL_SERVERS, sources.pop()
        return
    uses = Counter(server.endpoint.address for server in servers)
    for server in fullnat:
        needs_port = uses[server.endpoint.address] > 1 and not key.mark
        yield server.endpoint if needs_port else Endpoint(server.endpoint.address), server.local_addresses


def _ports_of(key: ServiceKey, table: Servers) -> int:
    """Return the set of a service's ports. It includes the key's own port even if that is 0, which identifies the service."""
    own = 1 << key.endpoint.port
    if key.mark or key.endpoint.port:
        return own
    same_address = (other for other in table if (other.protocol, other.endpoint.address) == (key.protocol, key.endpoint.address))
    return own | (port_set.of_keys([key]) & ~port_set.of_keys(other for other in same_address if other.endpoint.port))
