"""Keeps the rest of the kernel consistent with the NAT servers in IPVS: ``fullnat`` and ``local_clients``.

Invariant: the rules for a server exist before IPVS can select it, and until IPVS no longer can. Only a change that adds a rule
therefore waits for the firewall. All others leave that to ``repair``.
"""

from __future__ import annotations

import threading
import zlib
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from msgspec.structs import replace

from relevo.errors import HostError, PlaneError
from relevo.model import Configuration, Endpoint, Forwarding, ServiceKey
from relevo.model.extensions import Extension
from relevo.model.service_table import (
    AddServer,
    AddService,
    DeleteServer,
    DeleteService,
    EditServer,
    Operation,
    ServerEntry,
    ServiceState,
)
from relevo.planes.interface import PlaneEvent
from relevo.planes.ipvs.kernel import KernelIpvs
from relevo.planes.ipvs.nat import fullnat
from relevo.planes.ipvs.nat.fullnat import Rules, Servers, SourceNat
from relevo.planes.ipvs.nat.local_clients import LocalClientRoutes
from relevo.planes.ipvs.optional_part import Change, Context, OptionalPart
from relevo.planes.ipvs.sysctls import IpvsSysctls

_FIRST_ROUTING_TABLE: Final = 1 << 30
"""Far above the numbers that administrators and other programs use."""


class NatOwner(NamedTuple):
    """``number`` distinguishes the rules of a daemon from those of other daemons in its network namespace."""

    number: int = 0
    fullnat_versions: frozenset[int] = frozenset()

    @classmethod
    def of(cls, runtime: Path, configuration: Configuration) -> NatOwner:
        versions = {
            _version(key)
            for service in configuration.virtual_servers
            if any(server.forwarding is Forwarding.FULLNAT for server in service.possible_servers)
            for key in service.keys
        }
        return cls(zlib.crc32(bytes(runtime.resolve())) % _FIRST_ROUTING_TABLE, frozenset(versions))


class NatSupport(OptionalPart):
    subject = "NAT rules"

    def __init__(self, owner: NatOwner, sysctls: IpvsSysctls, context: Context, report: Callable[[PlaneEvent], None]) -> None:
        self._owner = owner
        self._context = context
        self._report = report
        self._source_nat = SourceNat(f"relevo_fullnat_{owner.number:08x}", sysctls, report)
        self._routes = LocalClientRoutes(_FIRST_ROUTING_TABLE + owner.number)
        # What ``repair`` installs. It runs beside the changes of the table, so these values are replaced and never modified.
        self._rules: Rules = {}
        self._routed: Servers = {}
        self._installing = threading.Lock()
        self._deletions: list[Operation] = []  # of the current change
        self._table: dict[ServiceKey, dict[Endpoint, ServerEntry]] = {}
        # The sources of each FULLNAT server. A service stays until it is deleted, because it may still have connections.
        self._sources: dict[ServiceKey, dict[Endpoint, tuple[str, ...]]] = {}
        # The IP versions whose connections stay translated during a restart, from the stop until a FULLNAT server returns.
        self._restarting: set[int] = set()
        self._is_prepared = False
        self._has_adopted = False

    def prepare(self) -> None:
        """Do the steps that need root."""
        if not self._is_prepared:
            self._is_prepared = True
            self._source_nat.prepare(self._owner.fullnat_versions)

    def describe(self, table: list[ServiceState]) -> list[ServiceState]:
        """Return the table with FULLNAT for the servers that the kernel lists with NAT."""
        self._adopt(table)
        described = [self._with_fullnat(state) for state in table]
        self._table = {state.service.key: {each.server.endpoint: each.server for each in state.servers} for state in described}
        return described

    def before_change(self, change: Change) -> None:
        deleted_last = _final_deletions(change.operations)
        self._deletions = list(deleted_last.values())
        others = [operation for operation in change.operations if id(operation) not in deleted_last]
        for operation in others:
            self._record(operation)
        if others and (rules := self._wanted_rules()) != self._rules:
            self._rules = rules
            self._install_rules(verify=False)

    def after_change(self, accepted: Sequence[Operation]) -> None:
        for operation in self._deletions:
            self._record(operation)
        self._deletions = []

    def follow(self, kernel: KernelIpvs, table: Sequence[ServiceState]) -> None:
        self._rules = self._wanted_rules()
        if any(rule.is_udp for rules in self._rules.values() for rule in rules):
            self._source_nat.udp_timeout_s = kernel.timeouts().udp_s
        if self._rules:
            self._source_nat.source_ports = fullnat.source_ports(has_sync=self._context.has_sync)
        has_routes = Extension.LOCAL_CLIENT_ROUTES in self._context.extensions
        self._routed = {
            key: dict(servers) for key, servers in self._table.items() if has_routes and key in self._context.configured
        }

    def repair(self) -> None:
        try:
            self._routes.update(self._routed, self._context.elsewhere)
        except HostError as error:
            text = f"clients on this node may not reach its own real server through the VIP: {error}"
            self._report(PlaneEvent(text, subject="local clients"))
        self._install_rules(verify=True)

    def close(self) -> None:
        self._source_nat.close()

    def prepare_restart(self) -> None:
        """Call this before the services are deleted."""
        self._restarting |= set(map(_version, self._sources))

    def remove(self, *, keep_connections: bool) -> None:
        """Remove all rules and routes, including those of a previous daemon. Raise ``OSError`` or ``PlaneError`` on failure."""
        self._adopt(())
        self._table.clear()
        self._sources.clear()
        if not keep_connections:
            self._restarting.clear()
        self._source_nat.remove(self._restarting)
        try:
            self._routes.update({}, ())
        except HostError as error:
            raise PlaneError(f"ipvs: {error}") from error

    def _adopt(self, table: Sequence[ServiceState]) -> None:
        if self._has_adopted:
            return
        self.prepare()
        rules = self._source_nat.adopt()
        self._has_adopted = True
        self._restarting = rules.keys() & self._owner.fullnat_versions
        for state in table:
            key = state.service.key
            for server in (each.server for each in state.servers if each.server.forwarding is Forwarding.NAT):
                if found := fullnat.matching(rules.get(_version(key), ()), key, server.endpoint):
                    self._sources.setdefault(key, {})[server.endpoint] = tuple(rule.source for rule in found if rule.source)
        self._restarting -= set(map(_version, self._sources))

    def _with_fullnat(self, state: ServiceState) -> ServiceState:
        sources = self._sources.get(state.service.key)
        if not sources:
            return state
        servers = []
        for each in state.servers:
            server = each.server
            if server.forwarding is Forwarding.NAT and server.endpoint in sources:
                server = replace(server, forwarding=Forwarding.FULLNAT, local_addresses=sources[server.endpoint])
            servers.append(replace(each, server=server))
        return replace(state, servers=tuple(servers))

    def _record(self, operation: Operation) -> None:
        match operation:
            case AddService(service=service):
                self._table.setdefault(service.key, {})
            case DeleteService(key=key):
                self._table.pop(key, None)
                self._sources.pop(key, None)
            case AddServer(key=key, server=server) | EditServer(key=key, server=server):
                self._record_server(key, server)
            case DeleteServer(key=key, endpoint=endpoint):
                self._table.get(key, {}).pop(endpoint, None)
                self._sources.get(key, {}).pop(endpoint, None)

    def _record_server(self, key: ServiceKey, server: ServerEntry) -> None:
        if key.last_port or key.is_ipv6 != (":" in server.endpoint.address):  # IPVS rejects NAT for it
            return
        self._table.setdefault(key, {})[server.endpoint] = server
        if server.forwarding is Forwarding.FULLNAT:
            self._sources.setdefault(key, {})[server.endpoint] = server.local_addresses
            self._restarting.discard(_version(key))
        else:
            self._sources.get(key, {}).pop(server.endpoint, None)

    def _wanted_rules(self) -> Rules:
        rules = {}
        for version in self._restarting.union(map(_version, self._sources)):
            services = (key for key in self._sources if _version(key) == version)
            rules[version] = fullnat.rules_for(services, self._table, self._context.elsewhere)
        return rules

    def _install_rules(self, *, verify: bool) -> None:
        with self._installing:  # ``_rules`` is read inside, so that older rules never replace newer ones
            self._source_nat.update(self._rules, verify=verify)


def _final_deletions(operations: Sequence[Operation]) -> dict[int, Operation]:
    """Return the deletions that no later operation undoes, by identity."""
    added: set[object] = set()
    final: dict[int, Operation] = {}
    for operation in reversed(operations):
        match operation:
            case AddService(service=service):
                added.add(service.key)
            case AddServer(key=key, server=server):
                added.add((key, server.endpoint))
            case DeleteService(key=key) if key not in added:
                final[id(operation)] = operation
            case DeleteServer(key=key, endpoint=endpoint) if (key, endpoint) not in added:
                final[id(operation)] = operation
    return final


def _version(key: ServiceKey) -> int:
    return 6 if key.is_ipv6 else 4
