"""Compares the configurations of two nodes, and reports settings that must match but do not.

A diagnostic points into the second file, and gives the value and the line in the first::

    b.conf:7: error: virtual_router_id of 'VI_1' is 52 here but 51 at a.conf:7: the nodes ignore each other's adverts …

Each file is valid by itself. A difference is an error if the nodes cannot work together: both become master, or connections are
not synchronised. It is a warning if it affects traffic after a failover. Each topic is a function that yields its diagnostics;
``pair_check_vrrp`` compares the VRRP instances.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterator
from itertools import chain
from typing import Final

from relevo.config.text.diagnostics import Diagnostic, Diagnostics, Severity
from relevo.config.tools.own_addresses import own_addresses
from relevo.config.tools.pair_check_vrrp import Side, compare_instances
from relevo.config.tools.pair_node import Node
from relevo.model import SyncDaemon, VrrpInstance

SERVICE_FIELDS: Final = {"lb_algo": "scheduler", "lb_kind": "forwarding", "persistence_timeout": "persistence_timeout_s"}
"""Keywords of a virtual server whose values should be the same, and their fields in the model."""
_USE_SAME_SETTING: Final = "use the same setting on both nodes"
_USE_SAME_LIST: Final = "use the same list on both nodes"
_DECLARE_ON_BOTH: Final = "declare it on both nodes"

Pairs = list[tuple[VrrpInstance, VrrpInstance]]
"""Instances of the first node, each with its counterpart on the second."""


def check_pair(first: Node, second: Node) -> Diagnostics:
    pairs = _pair_instances(first, second)
    diagnostics = Diagnostics(sources={**first.compiled.diagnostics.sources, **second.compiled.diagnostics.sources})
    for diagnostic in chain(
        _router_ids(first, second),
        _instances(first, second, pairs),
        _own_addresses(first, second),
        _sync_groups(first, second, pairs),
        _cluster_settings(first, second),
        _sync_daemons(first, second),
        _services(first, second),
    ):
        diagnostics.add(diagnostic.severity, diagnostic.position, diagnostic.message, diagnostic.hint, diagnostic.keyword)
    return diagnostics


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


def _router_ids(first: Node, second: Node) -> Iterator[Diagnostic]:
    name = second.configuration.global_defs.router_id
    if name and name == first.configuration.global_defs.router_id:  # without a router_id, emails use the host name
        message = f"both nodes have router_id '{name}': their emails cannot be distinguished"
        yield second.diagnostic(Severity.NOTE, message, "give each node its own router_id", "global_defs", "router_id")


def _instances(first: Node, second: Node, pairs: Pairs) -> Iterator[Diagnostic]:
    yield from _unpaired(first, second, {in_first.name for in_first, _ in pairs})
    yield from _unpaired(second, first, {in_second.name for _, in_second in pairs})
    for in_first, in_second in pairs:
        yield from compare_instances(Side(first, in_first), Side(second, in_second))


def _unpaired(node: Node, other: Node, paired: set[str]) -> Iterator[Diagnostic]:
    for instance in node.configuration.vrrp_instances:
        if instance.name not in paired:
            message = f"vrrp_instance '{instance.name}' is missing from {other.file}: it cannot fail over"
            yield node.diagnostic(Severity.WARNING, message, _DECLARE_ON_BOTH, "vrrp_instance", instance.name)


def _own_addresses(first: Node, second: Node) -> Iterator[Diagnostic]:
    taken = {own.address for own in own_addresses(first.configuration)}
    for own in own_addresses(second.configuration):
        if own.address in taken:
            message = (
                f"{own.keyword} {own.address} is also used as a local address in {first.file}, but only one node can have it"
            )
            hint = f"use each node's own address; on a node without this address, {own.consequence}"
            yield second.diagnostic(Severity.WARNING, message, hint, *own.path, keyword=own.keyword)


def _sync_groups(first: Node, second: Node, pairs: Pairs) -> Iterator[Diagnostic]:
    """The same instances must fail over together on both nodes, regardless of the names of groups and instances."""
    name_in_second = {in_first.name: in_second.name for in_first, in_second in pairs}
    first_groups = {}  # like ``second_groups``: group names by their members, as named in the second file
    for group in first.configuration.sync_groups:
        first_groups[frozenset(name_in_second.get(member, member) for member in group.members)] = group.name
    second_groups = {frozenset(group.members): group.name for group in second.configuration.sync_groups}
    grouped_in_second = {member for members in second_groups for member in members}
    for members, name in (first_groups | second_groups).items():
        if members not in first_groups:
            node, other = second, first
        elif members.isdisjoint(grouped_in_second):  # of two groups that overlap, only the second file's is reported
            node, other = first, second
        else:
            continue
        message = (
            f"no vrrp_sync_group in {other.file} has the same members as '{name}': they do not fail over together on that node"
        )
        yield node.diagnostic(Severity.WARNING, message, _USE_SAME_LIST, "vrrp_sync_group", name, "group")


def _cluster_settings(first: Node, second: Node) -> Iterator[Diagnostic]:
    one, other = first.configuration.directors, second.configuration.directors
    for keyword, differs, consequence in (
        ("directors", set(one.addresses) != set(other.addresses), "the nodes may not receive each other's heartbeats"),
        ("directors_key", bool(one.key_file) != bool(other.key_file), "each node rejects the other's heartbeats"),
        (
            "witness",
            set(one.witnesses) != set(other.witnesses),
            "in a network partition, the nodes use different witnesses to determine the quorum",
        ),
        ("heartbeat_timeout", one.heartbeat_timeout_s != other.heartbeat_timeout_s, "the failover time depends on the node"),
        ("no_quorum_policy", one.yields_without_proof != other.yields_without_proof, "a network partition may cause split brain"),
    ):
        if differs:
            message = f"{keyword} differs from {first.file}: {consequence}"
            yield second.diagnostic(Severity.WARNING, message, _USE_SAME_SETTING, "global_defs", keyword)


def _sync_daemons(first: Node, second: Node) -> Iterator[Diagnostic]:
    one, other = first.configuration.global_defs.lvs_sync_daemon, second.configuration.global_defs.lvs_sync_daemon
    if one is None and other is None:
        return
    if one is None or other is None:
        message = (
            f"lvs_sync_daemon is missing from {first.file if one is None else second.file}: connections do not survive a failover"
        )
        yield second.diagnostic(Severity.WARNING, message, _DECLARE_ON_BOTH, "global_defs", "lvs_sync_daemon")
        return
    values = {"port": (one.port, other.port), "group": (one.group, other.group)}
    if one.sync_id is not None or other.sync_id is not None:  # else both are virtual router ids, which are compared anyway
        values["sync_id"] = (_sync_id(one, first), _sync_id(other, second))
    for name, (in_first, in_second) in values.items():
        if in_first != in_second:
            message = (
                f"lvs_sync_daemon: {name} is {in_second} here but {in_first} in {first.file}: connections are not synchronised"
            )
            yield second.diagnostic(Severity.ERROR, message, _USE_SAME_SETTING, "global_defs", "lvs_sync_daemon")
    if bool(one.key_file) != bool(other.key_file):
        message = "only one node has lvs_sync_key: it rejects the sync messages of the other"
        yield second.diagnostic(Severity.ERROR, message, "use the same key on both nodes", "global_defs", "lvs_sync_key")


def _sync_id(daemon: SyncDaemon, node: Node) -> int:
    """Return the id that is written, else the virtual router id of the daemon's instance, else 0."""
    if daemon.sync_id is not None:
        return daemon.sync_id
    router_ids = {instance.name: instance.virtual_router_id for instance in node.configuration.vrrp_instances}
    return router_ids.get(daemon.instance, 0)


def _services(first: Node, second: Node) -> Iterator[Diagnostic]:
    first_services = {service.name: service for service in first.configuration.virtual_servers}
    second_services = {service.name: service for service in second.configuration.virtual_servers}
    for name in first_services | second_services:
        one, other = first_services.get(name), second_services.get(name)
        if one is None or other is None:
            node, without = (second, first) if one is None else (first, second)
            message = f"virtual server {name} is missing from {without.file}: it is unavailable after a failover to that node"
            yield node.diagnostic(Severity.WARNING, message, _DECLARE_ON_BOTH, "virtual_server", name)
            continue
        if {server.endpoint for server in one.real_servers} != {server.endpoint for server in other.real_servers}:
            message = f"virtual server {name} has different real servers in {first.file}"
            yield second.diagnostic(Severity.WARNING, message, _USE_SAME_LIST, "virtual_server", name)
        for keyword, field in SERVICE_FIELDS.items():
            in_first, in_second = getattr(one, field), getattr(other, field)
            if in_first != in_second:
                message = f"{keyword} of virtual server {name} is {in_second} here but {in_first} in {first.file}"
                yield second.diagnostic(Severity.WARNING, message, _USE_SAME_SETTING, "virtual_server", name, keyword)
