"""One scheduler, connection limit and persistence for the members of a ``virtual_server_group`` in IPVS (``nftables_ipvs``).

IPVS shares these only within one service. A group therefore gets a firewall-mark service with the settings and servers of
its first member, and nftables marks the packets of all members. IPVS looks up a mark first. The members keep their own services,
which serve the ports whenever the mark is missing: in a kernel without nftables, or after ``nft flush ruleset``.

The layers above see only the members. The counters of the firewall-mark service are added to those of the first member.
"""

from __future__ import annotations

import contextlib
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from ipaddress import ip_address
from itertools import count
from typing import Final

from msgspec.structs import astuple, replace

from relevo.model import Configuration, Endpoint, Protocol, ServiceKey
from relevo.model.plane_state import Traffic
from relevo.model.service_table import AddService, DeleteService, Desired, EditService, Operation, ServiceState
from relevo.model.services import MarkChain, PersistenceGroup
from relevo.node.balancer.table.operations import reconcile
from relevo.planes import port_set
from relevo.planes.interface import PlaneEvent, Refused
from relevo.planes.ipvs.convert import PROTOCOLS
from relevo.planes.ipvs.groups import mark_rules
from relevo.planes.ipvs.groups.mark_rules import Rules
from relevo.planes.ipvs.kernel import KernelIpvs
from relevo.planes.ipvs.optional_part import Change, OptionalPart
from relevo.wire.firewall.nftables_marks import Chain, Element

RETRY_S: Final = 60.0
"""Interval between attempts to install rules that the kernel has rejected. Each attempt may run modprobe."""
_COMMENT: Final = "group "
"""Precedes the group's number in a map element, so that the next daemon can identify the group."""


def with_mark_chain(configuration: Configuration) -> Configuration:
    """Return the configuration with the nftables settings in each group. A mark with persistence cannot translate ports."""
    chain = configuration.global_defs.mark_chain
    services = tuple(
        service
        if (group := service.persistence_group) is None
        else replace(
            service,
            persistence_group=None if service.persistence_timeout_s and service.translates_ports else replace(group, chain=chain),
        )
        for service in configuration.virtual_servers
    )
    return replace(configuration, virtual_servers=services)


class Groups(OptionalPart):
    """The firewall-mark services and nftables rules of the groups. ``read`` and ``write`` access the kernel's table."""

    subject = "nftables_ipvs groups"

    def __init__(
        self,
        read: Callable[[ServiceKey], ServiceState | None],
        write: Callable[[Sequence[Operation]], list[Refused]],
        report: Callable[[PlaneEvent], None],
    ) -> None:
        self._read, self._write, self._report = read, write, report
        self._members: dict[ServiceKey, PersistenceGroup] = {}
        self._keys: set[ServiceKey] = set()  # all services, except those in ``_services``
        # By group number. A group keeps its mark when a reload renumbers the groups: its connections belong to that service.
        self._marks: dict[int, int] = {}
        self._services: dict[ServiceKey, list[ServiceKey]] = {}  # each firewall-mark service, with its current or last members
        self._installed: Rules = {}
        self._rejected: tuple[Rules, float, str] | None = None  # the rules, when they were rejected, and why
        self._adopted = False

    def mark_of(self, key: ServiceKey) -> int:
        """Return the mark that the packets of a service get; 0 if they get none."""
        group = self._members.get(key)
        return self._marks.get(group.number, 0) if group is not None and self._installed else 0

    def describe(self, table: list[ServiceState]) -> list[ServiceState]:
        """Replace each firewall-mark service by its counters."""
        states = {state.service.key: state for state in table}
        if not self._adopted:
            self._adopted = True
            self._adopt(states)
        self._keys = states.keys() - self._services.keys()
        if not self._has_groups:
            return table
        self._members = {key: group for key, group in self._members.items() if key in states}
        for key, members in self._services.items():
            marked = states.pop(key, None)
            first = next((member for member in members if member in states), None)
            if marked is not None and first is not None:
                states[first] = _with_counters(states[first], marked)
        for key, group in self._members.items():
            states[key] = replace(states[key], service=replace(states[key].service, persistence_group=group))
        return list(states.values())

    @property
    def _has_groups(self) -> bool:
        return bool(self._members or self._services or self._installed)

    def follow(self, kernel: KernelIpvs, table: Sequence[ServiceState]) -> None:
        if self._has_groups:
            self._update(verify=True)

    def before_change(self, change: Change) -> None:
        """Free the marks for which the configuration now declares a virtual server. Their groups get new marks."""
        for operation in change.operations if self._services else ():
            if isinstance(operation, AddService) and (key := operation.service.key) in self._services:
                self._write([DeleteService(key)])
                del self._services[key]
                self._marks = {number: mark for number, mark in self._marks.items() if mark != key.mark}

    def after_change(self, accepted: Sequence[Operation]) -> None:
        """A firewall-mark service receives the clients of its members, so it must lose a failed server at once."""
        changed = set()
        for operation in accepted:
            key = operation.service.key if isinstance(operation, AddService | EditService) else operation.key
            changed.add(key)
            if isinstance(operation, DeleteService):
                self._keys.discard(key)
                self._members.pop(key, None)
            elif isinstance(operation, AddService | EditService):
                self._keys.add(key)
                if operation.service.persistence_group is None:
                    self._members.pop(key, None)
                else:
                    self._members[key] = operation.service.persistence_group
        if changed and (self._members or self._services):
            self._update(changed=changed)

    def remove(self) -> None:
        """Remove the rules and the firewall-mark services."""
        self._members.clear()
        self._keys.clear()
        self._update()

    def _update(self, *, changed: set[ServiceKey] | None = None, verify: bool = False) -> None:
        """Make the kernel match ``_members``. With ``changed``, only the services of these members are compared."""
        read = self._read
        current = self._assign_marks()
        for key, members in current.items():
            first = read(members[0]) if changed is None or not changed.isdisjoint(members) or key not in self._services else None
            if first is not None:
                other = next((read(member) for member in members if member.endpoint.port != members[0].endpoint.port), None)
                for refused in self._write(reconcile([_marked_service(key, first, other)], filter(None, [read(key)]))):
                    self._report(PlaneEvent(f"cannot update {key} for {members[0]}: {refused.reason}", subject="nftables_ipvs"))
        self._services |= current
        self._install(self._rules(), verify=verify)
        for key in self._services.keys() - current.keys():
            # If the ports are still served, the service is kept for its connections. It receives no new ones.
            state = read(key)
            in_use = state is not None and any(server.active or server.inactive for server in state.servers)
            if not in_use or self._keys.isdisjoint(self._services[key]):
                self._write([DeleteService(key)])
                del self._services[key]
        used = {key.mark for key in self._services}
        self._marks = {number: mark for number, mark in self._marks.items() if mark in used}

    def _assign_marks(self) -> dict[ServiceKey, list[ServiceKey]]:
        """Return the members of each firewall-mark service. A new group gets its configured mark, or the next free one."""
        services = defaultdict(list)
        for key, group in self._members.items():
            if group.number not in self._marks:
                taken = set(self._marks.values())
                reserved = {other.mark for other in self._keys} | {other.mark for other in self._members.values()}
                free = (mark for mark in count(group.mark) if mark not in taken and (mark == group.mark or mark not in reserved))
                self._marks[group.number] = next(free)
            services[self._marks[group.number], key.is_ipv6].append(key)
        return {ServiceKey.of_mark(mark, ipv6=ipv6): members for (mark, ipv6), members in services.items()}

    # -- nftables ----------------------------------------------------------------------------------------------

    def _rules(self) -> Rules:
        by_address: dict[tuple[PersistenceGroup, Protocol, str], list[ServiceKey]] = defaultdict(list)
        for key, group in self._members.items():
            by_address[group, key.protocol, key.endpoint.address].append(key)
        single_ports: dict[tuple[Protocol, str], list[ServiceKey]] = defaultdict(list)
        for key in self._keys:
            if key.endpoint.port:
                single_ports[key.protocol, key.endpoint.address].append(key)
        rules: dict[Chain, list[Element]] = defaultdict(list)
        for (group, protocol, address), keys in by_address.items():
            # A member for all ports must not take the ports of other services.
            ports = port_set.of_keys(keys) & ~port_set.of_keys(set(single_ports[protocol, address]).difference(keys))
            settings, number, mark = group.chain or MarkChain(), int(ip_address(address)), self._marks[group.number]
            rules[Chain(":" in address, settings.table, settings.priority)] += (
                Element(number, number, PROTOCOLS[protocol], run, mark, f"{_COMMENT}{group.number}")
                for run in port_set.to_ranges(ports)
            )
        return {chain: _merged(elements) for chain, elements in rules.items()}

    def _install(self, rules: Rules, *, verify: bool) -> None:
        now = time.monotonic()
        if self._rejected is None or self._rejected[0] != rules or now - self._rejected[1] > RETRY_S:
            self._rejected = None
            try:
                if rules != self._installed:
                    mark_rules.replace(self._installed, rules)
                elif verify and not mark_rules.are_installed(rules):
                    mark_rules.replace(rules, rules)
                    self._report(PlaneEvent("ipvs: the nftables_ipvs rules were removed by another program: restored them"))
                self._installed = rules
            except OSError as error:
                self._rejected = rules, now, error.strerror or str(error)
        if self._rejected is not None:
            text = (
                f"cannot install the nftables rules for nftables_ipvs ({self._rejected[2]}), so each address and port of a "
                "virtual_server_group has its own persistence: use Linux 5.6 or later with nftables for IPv4 and IPv6, or "
                "data_plane ebpf"
            )
            self._report(PlaneEvent(text, subject="nftables_ipvs"))

    def _adopt(self, keys: Iterable[ServiceKey]) -> None:
        """Read the groups from the rules of a previous daemon."""
        if not any(key.mark for key in keys):  # the query would load the nftables module
            return
        with contextlib.suppress(OSError):  # the kernel has no nftables
            self._installed = {chain: _merged(elements) for chain, elements in mark_rules.read().items()}
        by_address: dict[tuple[bool, int, int], list[ServiceKey]] = defaultdict(list)
        for key in keys if self._installed else ():
            if not key.mark:
                by_address[key.is_ipv6, int(ip_address(key.endpoint.address)), PROTOCOLS[key.protocol]].append(key)
        for chain, elements in self._installed.items():
            for element in elements:
                if not (number := element.comment.removeprefix(_COMMENT)).isdecimal():
                    continue
                group = PersistenceGroup(int(number), element.mark, MarkChain(chain.table, chain.priority))
                members = self._services.setdefault(ServiceKey.of_mark(element.mark, ipv6=chain.ipv6), [])
                self._marks[group.number] = element.mark
                for address in range(element.first_address, element.last_address + 1):
                    members += (adopted := _covered(by_address[chain.ipv6, address, element.protocol], element.ports))
                    self._members.update(dict.fromkeys(adopted, group))


def _covered(keys: Sequence[ServiceKey], ports: range) -> list[ServiceKey]:
    """Return the services of one address that serve ``ports``. A service for all ports gets those that no other has."""
    single = [key for key in keys if key.endpoint.port in ports]
    return single if len(single) == len(ports) else single + [key for key in keys if not key.endpoint.port]


def _merged(elements: Iterable[Element]) -> list[Element]:
    """Return the elements in a fixed order, with consecutive addresses merged. The kernel is slow to insert thousands."""
    merged: list[Element] = []
    for element in sorted(elements, key=lambda each: (each.mark, each.protocol, each.ports.start, each.first_address)):
        last = merged[-1] if merged else None
        if last is not None and last[2:] == element[2:] and last.last_address + 1 == element.first_address:
            merged[-1] = last._replace(last_address=element.last_address)
        else:
            merged.append(element)
    return merged


def _marked_service(key: ServiceKey, member: ServiceState, other: ServiceState | None) -> Desired:
    """Return the firewall-mark service for a member. ``other`` is a member with another port, if the group has one.

    A server has no port if its connections keep the client's, which they always do with persistence.
    """
    in_other = {state.server.endpoint for state in other.servers} if other is not None else set()
    servers = {}
    for state in member.servers:
        endpoint = state.server.endpoint
        is_translated = endpoint.port != member.service.key.endpoint.port or endpoint in in_other
        servers[endpoint if is_translated and not member.service.persistence_timeout_s else Endpoint(endpoint.address)] = (
            state.server
        )
    entries = tuple(replace(server, endpoint=endpoint) for endpoint, server in servers.items())
    return Desired(replace(member.service, key=key, persistence_group=None), entries)


def _with_counters(member: ServiceState, marked: ServiceState) -> ServiceState:
    others = {state.server.endpoint: state for state in marked.servers}
    servers = tuple(
        state
        if (other := others.get(state.server.endpoint) or others.get(Endpoint(state.server.endpoint.address))) is None
        else replace(
            state,
            active=state.active + other.active,
            inactive=state.inactive + other.inactive,
            persistent=state.persistent + other.persistent,
            overloaded=state.overloaded or other.overloaded,
            traffic=_sum(state.traffic, other.traffic),
        )
        for state in member.servers
    )
    return replace(member, servers=servers, traffic=_sum(member.traffic, marked.traffic))


def _sum(one: Traffic, other: Traffic) -> Traffic:
    return Traffic(**{name: a + b for name, a, b in zip(Traffic.__struct_fields__, astuple(one), astuple(other), strict=True)})
