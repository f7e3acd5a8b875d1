"""Compares the configurations of the nodes two by two, and reports settings that must match but do not.

A diagnostic points into the second file, and gives the value and the line in the first::

    b.conf:7: error: virtual_router_id of 'VI_1' is 52 here but 51 at a.conf:7: the nodes ignore each other's adverts …

Each file is valid by itself. ``model.peer_compatibility`` lists the settings that must agree. This module pairs the blocks of the two
files, applies that table, and checks what must differ: priorities, router IDs and the nodes' own addresses. For nodes with
``directors``, it also reports what the running nodes would (``model.compared_settings``).
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import combinations
from typing import Final, Generic, TypeVar

import msgspec

from relevo.config.compile import Compiled
from relevo.config.text.diagnostics import Diagnostic, Diagnostics, Severity
from relevo.config.text.position import Position, PositionIndex
from relevo.config.tools.lint_weights import ineffective_weights
from relevo.config.tools.own_addresses import own_addresses
from relevo.model import Configuration, VrrpInstance, peer_compatibility
from relevo.model.compared_settings import compared_blocks
from relevo.model.peer_compatibility import SharedSetting
from relevo.model.readiness import Section
from relevo.model.vrrp import PRIORITY_OWNER

T = TypeVar("T")

_DECLARE_ON_BOTH: Final = "declare it on both nodes"
MAX_LISTED: Final = 5
"""Maximum number of settings or servers in one message."""

Pairs = list[tuple[VrrpInstance, VrrpInstance]]
"""Instances of the first node, each with its counterpart on the second."""


class Node(msgspec.Struct, frozen=True):
    """The compiled configuration of one node."""

    file: str
    compiled: Compiled
    positions: PositionIndex
    config_id: str = ""
    """Distinguishes nodes that share a file."""

    def describe(self, place: str = "") -> str:
        """Return the file, or a place in it, for a message."""
        return (place or self.file) + (f" (@{self.config_id})" if self.config_id else "")

    @property
    def configuration(self) -> Configuration:
        return self.compiled.configuration

    def position(self, *path: str) -> Position:
        """Return the position of a declaration; the top of the file if there is none."""
        return self.positions.of(*path) or Position(self.file, 1)

    def diagnostic(self, severity: Severity, message: str, hint: str, *path: str, keyword: str = "") -> Diagnostic:
        """Return a diagnostic at a declaration. Its ``keyword`` is by default the end of ``path``."""
        return Diagnostic(severity, self.position(*path), message, hint, keyword or path[-1])


class Side(msgspec.Struct, Generic[T], frozen=True):
    """A block in the file of a node, and the keyword path of its declaration."""

    node: Node
    block: T
    path: tuple[str, ...]

    def where(self, keyword: str) -> str:
        """Return ``file:line`` of a keyword of the block."""
        position = self.node.position(*self.path, keyword)
        return self.node.describe(f"{position.file}:{position.line}")

    def diagnostic(self, severity: Severity, keyword: str, message: str, hint: str) -> Diagnostic:
        return self.node.diagnostic(severity, message, hint, *self.path, keyword)


def check_pair(*nodes: Node) -> Diagnostics:
    """Compare every pair of these nodes."""
    diagnostics = Diagnostics(sources={file: lines for node in nodes for file, lines in node.compiled.sources.items()})
    found = (diagnostic for first, second in combinations(nodes, 2) for diagnostic in _check_two(first, second, nodes))
    for diagnostic in dict.fromkeys(found):
        diagnostics.add(diagnostic.severity, diagnostic.position, diagnostic.message, diagnostic.hint, diagnostic.keyword)
    return diagnostics


def _check_two(first: Node, second: Node, nodes: Sequence[Node]) -> Iterator[Diagnostic]:
    pairs = _pair_instances(first, second)
    yield from _router_ids(first, second)
    explained: set[Section] = set()  # a general message would repeat a specific one
    for sections, diagnostics in (
        ((Section.VRRP_INSTANCE, Section.VIRTUAL_IPADDRESS), _instances(first, second, pairs, nodes)),
        ((), _own_addresses(first, second)),
        ((Section.VRRP_INSTANCE,), _sync_groups(first, second, pairs)),
        ((Section.DIRECTORS,), _directors(first, second)),
        ((), _extensions(first, second)),
        ((Section.LVS_SYNC_DAEMON,), _sync_daemons(first, second)),
        ((Section.VIRTUAL_SERVER, Section.REAL_SERVER), _services(first, second)),
    ):
        for diagnostic in diagnostics:
            yield diagnostic
            if diagnostic.severity is not Severity.NOTE:
                explained.update(sections)
    remaining = set(Section) - explained if _have_directors(first, second) else {Section.CHECKS}
    yield from _other_settings(first, second, pairs, remaining)


def _have_directors(first: Node, second: Node) -> bool:
    return bool(first.configuration.directors.addresses and second.configuration.directors.addresses)


def _other_settings(first: Node, second: Node, pairs: Pairs, sections: set[Section]) -> Iterator[Diagnostic]:
    """Yield the blocks that differ in one of these sections. The messages omit the values, which may be secret."""
    first_blocks = {(block.section, block.path): block for block in compared_blocks(first.configuration, with_secrets=True)}
    first_paths: dict[tuple[str, ...], tuple[str, ...]] = {
        ("vrrp_instance", in_second.name): ("vrrp_instance", in_first.name) for in_first, in_second in pairs
    }
    for block in compared_blocks(second.configuration, with_secrets=True):
        counterpart = first_blocks.get((block.section, first_paths.get(block.path, block.path)))
        if block.section not in sections or counterpart is None:
            continue
        if differing := block.differences(counterpart):
            listed = ", ".join(differing[:MAX_LISTED]) + (", …" if differing[MAX_LISTED:] else "")
            subject = {Section.CHECKS: "the health checks of ", Section.REAL_SERVER: "the settings of "}.get(block.section, "")
            message = f"{' '.join(block.path)} differs from the one in {first.describe()} in {subject}{listed}"
            hint = "use the same settings on all nodes"
            yield second.diagnostic(Severity.WARNING, message, hint, *block.path, keyword=block.path[0])


def _compare(settings: Iterable[SharedSetting[T]], first: Side[T], second: Side[T], subject: str = "") -> Iterator[Diagnostic]:
    """Yield the settings on which two blocks do not agree. ``subject`` names the block in messages."""
    has_directors = _have_directors(first.node, second.node)
    for setting in settings:
        if not setting.applies(first.block, second.block) or (setting.needs_directors and not has_directors):
            continue
        severity, line = Severity(setting.severity), setting.line or setting.keywords
        if setting.value is not None and (there := setting.value(first.block)) != (here := setting.value(second.block)):
            name = f"{setting.keywords} of {subject}" if subject else setting.keywords
            difference = "differs from the one" if setting.hidden else f"is {here} here but {there}"
            message = f"{name} {difference} at {first.where(line)}: {setting.consequence}"
            yield second.diagnostic(severity, line, message, setting.hint)
        for own, peer in (second, first), (first, second):
            if setting.conflict is not None and (message := setting.conflict(own.block, peer.block)):
                yield own.diagnostic(severity, line, message, setting.hint)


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


def _instances(first: Node, second: Node, pairs: Pairs, nodes: Sequence[Node]) -> Iterator[Diagnostic]:
    yield from _unpaired(first, second, {in_first.name for in_first, _ in pairs})
    yield from _unpaired(second, first, {in_second.name for _, in_second in pairs})
    priorities = [{instance.name: instance.priority for instance in node.configuration.vrrp_instances} for node in nodes]
    for in_first, in_second in pairs:
        one = Side(first, in_first, ("vrrp_instance", in_first.name))
        other = Side(second, in_second, ("vrrp_instance", in_second.name))
        yield from _compare(peer_compatibility.INSTANCE_SETTINGS, one, other, f"'{in_second.name}'")
        yield from _priorities(one, other)
        low, high = sorted((in_first.priority, in_second.priority))
        if any(low < of_node.get(in_first.name, low) < high for of_node in priorities):  # a weight must pass only the next node
            continue
        for own, peer in (one, other), (other, one):
            for weight in ineffective_weights(own.block, peer.block):
                yield own.node.diagnostic(weight.severity, weight.message, weight.hint, *weight.path, keyword=weight.keyword)


def _priorities(first: Side[VrrpInstance], second: Side[VrrpInstance]) -> Iterator[Diagnostic]:
    name, priority = second.block.name, second.block.priority
    if first.block.priority == priority:
        equal = f"priority of '{name}' is {priority} both here and at {first.where('priority')}"
        hint = "give the preferred master a higher priority"
        if priority == PRIORITY_OWNER:
            yield second.diagnostic(
                Severity.ERROR, "priority", f"{equal}: both nodes are the address owner, so both become master", hint
            )
        elif first.block.preempt or second.block.preempt:  # RFC 9568 §6.4.3: the source address of the adverts decides
            yield second.diagnostic(
                Severity.WARNING, "priority", f"{equal}: the node with the higher IP address becomes master", hint
            )
    elif first.block.starts_as_master and second.block.starts_as_master:
        message = f"'{name}' has state MASTER on both nodes: the priority alone decides which one is master"
        yield second.diagnostic(Severity.NOTE, "state", message, "set state BACKUP on the node with the lower priority")


def _unpaired(node: Node, other: Node, paired: set[str]) -> Iterator[Diagnostic]:
    for instance in node.configuration.vrrp_instances:
        if instance.name not in paired:
            message = f"vrrp_instance '{instance.name}' is missing from {other.describe()}: it cannot fail over"
            yield node.diagnostic(Severity.WARNING, message, _DECLARE_ON_BOTH, "vrrp_instance", instance.name)


def _own_addresses(first: Node, second: Node) -> Iterator[Diagnostic]:
    taken = {own.address for own in own_addresses(first.configuration)}
    for own in own_addresses(second.configuration):
        if own.address in taken:
            message = f"{own.keyword} {own.address} is also used as a local address in {first.describe()}, but only one node can have it"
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
        message = f"no vrrp_sync_group in {other.describe()} has the same members as '{name}': they do not fail over together on that node"
        yield node.diagnostic(Severity.WARNING, message, "use the same list on both nodes", "vrrp_sync_group", name, "group")


def _directors(first: Node, second: Node) -> Iterator[Diagnostic]:
    one, other = (Side(node, node.configuration.directors, ("global_defs",)) for node in (first, second))
    yield from _compare(peer_compatibility.DIRECTORS_SETTINGS, one, other)
    there, here = first.configuration.global_defs, second.configuration.global_defs
    if (there.fence_timeout_s or here.fence_timeout_s) and there.effective_fence_timeout_s != here.effective_fence_timeout_s:
        message = f"fence_timeout differs from the one in {first.describe()}: two masters may fence each other at the same time"
        yield second.diagnostic(Severity.WARNING, message, "use the same value on both nodes", "global_defs", "fence_timeout")


def _extensions(first: Node, second: Node) -> Iterator[Diagnostic]:
    """Yield a note if only one node has ``extensions off``. With ``directors``, ``_other_settings`` reports the difference."""
    if _have_directors(first, second):
        return
    disabled = [node for node in (first, second) if not node.configuration.global_defs.extensions]
    if len(disabled) == 1:
        message = "only this node has extensions off: failed servers and connections are handled differently after a failover"
        yield disabled[0].diagnostic(Severity.NOTE, message, "use the same value on both nodes", "global_defs", "extensions")


def _sync_daemons(first: Node, second: Node) -> Iterator[Diagnostic]:
    one, other = (peer_compatibility.resolved_sync_daemon(node.configuration) for node in (first, second))
    if one is not None and other is not None:
        path = ("global_defs",)
        yield from _compare(peer_compatibility.SYNC_SETTINGS, Side(first, one, path), Side(second, other, path))
    elif one is not None or other is not None:
        message = f"lvs_sync_daemon is missing from {(first if one is None else second).describe()}: connections do not survive a failover"
        yield second.diagnostic(Severity.WARNING, message, _DECLARE_ON_BOTH, "global_defs", "lvs_sync_daemon")


def _services(first: Node, second: Node) -> Iterator[Diagnostic]:
    first_services = {service.name: service for service in first.configuration.virtual_servers}
    second_services = {service.name: service for service in second.configuration.virtual_servers}
    for name in first_services | second_services:
        one, other = first_services.get(name), second_services.get(name)
        if one is None or other is None:
            node, without = (second, first) if one is None else (first, second)
            message = (
                f"virtual server {name} is missing from {without.describe()}: it is unavailable after a failover to that node"
            )
            yield node.diagnostic(Severity.WARNING, message, _DECLARE_ON_BOTH, "virtual_server", name)
        else:
            path = ("virtual_server", name)
            sides = Side(first, one, path), Side(second, other, path)
            yield from _compare(peer_compatibility.SERVICE_SETTINGS, *sides, f"virtual server {name}")
