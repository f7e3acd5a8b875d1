"""Compares the files of a pair of directors, and reports the settings that must agree and do not.

A finding stands in the second file, and names the value and the line of the first::

    backup.conf:7: error: virtual_router_id of 'VI_1' is 52, and 51 at master.conf:7: neither hears the other: both become master

Each file is valid by itself. A difference is an error if the nodes cannot work together: both become master, or connections are
not synchronised. It is a warning if clients would notice it after a takeover. Each topic is a function that yields its findings;
``instance_agreement`` has those of a VRRP instance.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterator
from itertools import chain
from typing import Final

from relevo.config.text.diagnostics import Finding, Findings, Severity
from relevo.config.tools.own_addresses import own_addresses
from relevo.config.tools.pair_check_vrrp import Side, compare_instances
from relevo.config.tools.pair_node import Node
from relevo.model import SyncDaemon, VrrpInstance

SERVICE_FIELDS: Final = {"lb_algo": "scheduler", "lb_kind": "forwarding", "persistence_timeout": "persistence_timeout_s"}
"""Keywords of a virtual server whose values should be the same, and their fields in the model."""
_WRITE_THE_SAME: Final = "write the same on both nodes"
_LIST_THE_SAME: Final = "list the same on both nodes"
_DECLARE_ON_BOTH: Final = "declare it on both nodes"

Pairs = list[tuple[VrrpInstance, VrrpInstance]]
"""Instances of the first node, each with its counterpart on the second."""


def look_at_pair(first: Node, second: Node) -> Findings:
    """Return what does not agree in the files of two directors."""
    pairs = _pair_instances(first, second)
    findings = Findings(sources={**first.compiled.findings.sources, **second.compiled.findings.sources})
    for finding in chain(
        _router_ids(first, second),
        _instances(first, second, pairs),
        _own_addresses(first, second),
        _sync_groups(first, second, pairs),
        _directors(first, second),
        _sync_daemons(first, second),
        _services(first, second),
    ):
        findings.add(finding.severity, finding.place, finding.message, finding.hint, finding.keyword)
    return findings


def _pair_instances(first: Node, second: Node) -> Pairs:
    """Pair the instances by name, and the others by virtual router id. Several interfaces may have the same id."""
    first_names = {instance.name for instance in first.configuration.vrrp_instances}
    by_name: dict[str, VrrpInstance] = {}
    by_router_id: defaultdict[int, deque[VrrpInstance]] = defaultdict(deque)
    for instance in second.configuration.vrrp_instances:
        if instance.name in first_names:
            by_name[instance.name] = instance
        else:
            by_router_id[instance.virtual_router_id].append(instance)
    pairs = []
    for instance in first.configuration.vrrp_instances:
        if instance.name in by_name:
            pairs.append((instance, by_name[instance.name]))
        elif by_router_id[instance.virtual_router_id]:
            pairs.append((instance, by_router_id[instance.virtual_router_id].popleft()))
    return pairs


def _router_ids(first: Node, second: Node) -> Iterator[Finding]:
    name = second.configuration.global_defs.router_id
    if name and name == first.configuration.global_defs.router_id:  # without a router_id, mails have the name of the host
        message = f"both nodes have router_id '{name}': mails do not tell which one sent them"
        yield second.finding(Severity.NOTE, message, "give each node its own", "global_defs", "router_id")


def _instances(first: Node, second: Node, pairs: Pairs) -> Iterator[Finding]:
    yield from _unpaired(first, second, {in_first.name for in_first, _ in pairs})
    yield from _unpaired(second, first, {in_second.name for _, in_second in pairs})
    for in_first, in_second in pairs:
        yield from compare_instances(Side(first, in_first), Side(second, in_second))


def _unpaired(node: Node, other: Node, paired: set[str]) -> Iterator[Finding]:
    for instance in node.configuration.vrrp_instances:
        if instance.name not in paired:
            message = f"vrrp_instance '{instance.name}' is not in {other.file}: no node takes it over"
            yield node.finding(Severity.WARNING, message, _DECLARE_ON_BOTH, "vrrp_instance", instance.name)


def _own_addresses(first: Node, second: Node) -> Iterator[Finding]:
    taken = {own.address for own in own_addresses(first.configuration)}
    for own in own_addresses(second.configuration):
        if own.address in taken:
            message = f"{own.keyword} {own.address} is the address of the node of {first.file} too: only one has it"
            hint = f"write each node's own; without it {own.without}"
            yield second.finding(Severity.WARNING, message, hint, *own.path, keyword=own.keyword)


def _sync_groups(first: Node, second: Node, pairs: Pairs) -> Iterator[Finding]:
    """The same instances must fail over together on both nodes, whatever groups and instances are called there."""
    name_in_second = {in_first.name: in_second.name for in_first, in_second in pairs}
    first_groups = {}  # like ``second_groups``: the name of each group by its members, as the second file calls them
    for group in first.configuration.sync_groups:
        first_groups[frozenset(name_in_second.get(member, member) for member in group.members)] = group.name
    second_groups = {frozenset(group.members): group.name for group in second.configuration.sync_groups}
    grouped_in_second = {member for members in second_groups for member in members}
    for members, name in (first_groups | second_groups).items():
        if members not in first_groups:
            node, other = second, first
        elif members.isdisjoint(grouped_in_second):  # of two groups that overlap, only the second file's gets a finding
            node, other = first, second
        else:
            continue
        message = f"no vrrp_sync_group of {other.file} has the members of '{name}': they do not fail over together"
        yield node.finding(Severity.WARNING, message, _LIST_THE_SAME, "vrrp_sync_group", name, "group")


def _directors(first: Node, second: Node) -> Iterator[Finding]:
    one, other = first.configuration.directors, second.configuration.directors
    for keyword, differs, consequence in (
        ("directors", set(one.addresses) != set(other.addresses), "they may not hear each other's beats"),
        ("directors_key", bool(one.key_file) != bool(other.key_file), "each refuses the beats of the other"),
        ("witness", set(one.witnesses) != set(other.witnesses), "in a split each judges its side by another host"),
        ("without_proof", one.yields_without_proof != other.yields_without_proof, "a split may have two masters"),
    ):
        if differs:
            message = f"{keyword} is not as in {first.file}: {consequence}"
            yield second.finding(Severity.WARNING, message, _WRITE_THE_SAME, "global_defs", keyword)


def _sync_daemons(first: Node, second: Node) -> Iterator[Finding]:
    one, other = first.configuration.global_defs.lvs_sync_daemon, second.configuration.global_defs.lvs_sync_daemon
    if one is None and other is None:
        return
    if one is None or other is None:
        message = f"lvs_sync_daemon is not in {first.file if one is None else second.file}: connections do not survive a failover"
        yield second.finding(Severity.WARNING, message, _DECLARE_ON_BOTH, "global_defs", "lvs_sync_daemon")
        return
    values = {"port": (one.port, other.port), "group": (one.group, other.group)}
    if one.sync_id is not None or other.sync_id is not None:  # else both are virtual router ids, which are compared anyway
        values["sync_id"] = (_sync_id(one, first), _sync_id(other, second))
    for name, (in_first, in_second) in values.items():
        if in_first != in_second:
            message = f"lvs_sync_daemon: {name} is {in_second}, and {in_first} in {first.file}: connections are not synchronised"
            yield second.finding(Severity.ERROR, message, _WRITE_THE_SAME, "global_defs", "lvs_sync_daemon")
    if bool(one.key_file) != bool(other.key_file):
        message = "only one node has lvs_sync_key: it refuses the messages of the other"
        yield second.finding(Severity.ERROR, message, "give both the same key", "global_defs", "lvs_sync_key")


def _sync_id(daemon: SyncDaemon, node: Node) -> int:
    """Return the id that is written, else the virtual router id of the daemon's instance, else 0."""
    if daemon.sync_id is not None:
        return daemon.sync_id
    router_ids = {instance.name: instance.virtual_router_id for instance in node.configuration.vrrp_instances}
    return router_ids.get(daemon.instance, 0)


def _services(first: Node, second: Node) -> Iterator[Finding]:
    first_services = {service.name: service for service in first.configuration.virtual_servers}
    second_services = {service.name: service for service in second.configuration.virtual_servers}
    for name in first_services | second_services:
        one, other = first_services.get(name), second_services.get(name)
        if one is None or other is None:
            node, without = (second, first) if one is None else (first, second)
            message = f"virtual server {name} is not in {without.file}: after a takeover nobody serves it"
            yield node.finding(Severity.WARNING, message, _DECLARE_ON_BOTH, "virtual_server", name)
            continue
        if {server.endpoint for server in one.real_servers} != {server.endpoint for server in other.real_servers}:
            message = f"virtual server {name} has other real servers than in {first.file}"
            yield second.finding(Severity.WARNING, message, _LIST_THE_SAME, "virtual_server", name)
        for keyword, field in SERVICE_FIELDS.items():
            in_first, in_second = getattr(one, field), getattr(other, field)
            if in_first != in_second:
                message = f"{keyword} of virtual server {name} is {in_second}, and {in_first} in {first.file}"
                yield second.finding(Severity.WARNING, message, _WRITE_THE_SAME, "virtual_server", name, keyword)
