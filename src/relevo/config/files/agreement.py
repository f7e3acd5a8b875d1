"""Compares the files of a pair of directors, and reports the settings that must agree and do not.

A finding stands in the second file, and names the value and the line of the first::

    backup.conf:7: error: virtual_router_id of 'VI_1' is 52, and 51 at master.conf:7: neither hears the other: both become master

Each file is valid by itself. A difference is an error if the nodes cannot work together: both become master, or connections are
not synchronised. It is a warning if clients would notice it after a takeover. A value of an instance that has to be equal on both
nodes is one more row of ``RULES``.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec

from relevo.config.compile import Compiled
from relevo.config.files.own_addresses import own_addresses
from relevo.config.files.weights import that_move_nothing
from relevo.config.text.diagnostics import Findings, Severity
from relevo.config.text.place import Place, Places
from relevo.model import AuthHmac, Configuration, HmacMode, SyncDaemon, VirtualServer, VrrpInstance
from relevo.model.vrrp import PRIORITY_OWNER


class Node(msgspec.Struct, frozen=True):
    """The compiled file of one director, with the places of its declarations."""

    file: str
    compiled: Compiled
    places: Places

    @property
    def configuration(self) -> Configuration:
        return self.compiled.configuration

    def place(self, *path: str) -> Place:
        """Return the place of a declaration; the top of the file if there is none."""
        return self.places.of(*path) or Place(self.file, 1)


class Rule(msgspec.Struct, frozen=True):
    """A value of an instance that both nodes should have: ``keyword`` sets it, ``otherwise`` says what follows if they differ."""

    keyword: str
    value: Callable[[VrrpInstance], Any]
    otherwise: str
    severity: Severity = Severity.ERROR
    secret: bool = False
    within: str = ""
    """Keyword of the block that has it, if it is not that of the instance."""


def _addresses(instance: VrrpInstance) -> str:
    kinds = (instance.addresses, instance.excluded_addresses)
    return " with ".join(" ".join(sorted(address.address for address in kind)) for kind in kinds if kind) or "none"


def _auth_type(instance: VrrpInstance) -> str:
    return instance.authentication.type.value if instance.authentication else "none"


def _password(instance: VrrpInstance) -> str:
    return instance.authentication.password if instance.authentication else ""


_UNHEARD: Final = "neither hears the other: both become master"
_DROPPED: Final = "adverts are dropped: both become master"
RULES: Final = (
    Rule("virtual_router_id", lambda instance: instance.virtual_router_id, _UNHEARD),
    Rule("version", lambda instance: instance.version, "adverts of the other version are dropped: both become master"),
    Rule("auth_type", _auth_type, _DROPPED, within="authentication"),
    Rule("auth_pass", _password, _DROPPED, secret=True, within="authentication"),
    Rule("vrrp_transport", lambda instance: instance.transport.udp_port or "IP", _UNHEARD),
    Rule("virtual_ipaddress", _addresses, "after a takeover addresses are missing, or are there twice", Severity.WARNING),
)
# These apply only to some instances. An advert of version 3 tells backups how long to wait (RFC 9568 §6.1).
_INTERVAL_V2: Final = Rule("advert_int", lambda instance: f"{instance.advert_interval_s:g} s", _DROPPED)
_INTERVAL_V3: Final = Rule("advert_int", _INTERVAL_V2.value, "a backup uses that of the master", Severity.WARNING)
_MULTICAST_GROUP: Final = Rule("mcast_dst_ip", lambda instance: instance.multicast_group, _UNHEARD)
_UNICAST: Final = Rule(
    "unicast_peer",
    lambda instance: "declared" if instance.unicast_peers else "not declared",
    "one sends unicast, one multicast: both become master",
)

SERVICE_FIELDS: Final = (("lb_algo", "scheduler"), ("lb_kind", "forwarding"), ("persistence_timeout", "persistence_timeout_s"))
"""Keywords of a virtual server whose values should be the same, and their fields in the model."""


def look_at_pair(first: Node, second: Node) -> Findings:
    """Return what does not agree in the files of two directors."""
    findings = Findings(sources={**first.compiled.findings.sources, **second.compiled.findings.sources})
    _Comparison(first, second, findings).look()
    return findings


class _Comparison:
    """Two nodes, and what is found about them."""

    def __init__(self, first: Node, second: Node, findings: Findings) -> None:
        self.node_1 = first
        self.node_2 = second
        self.findings = findings

    def look(self) -> None:
        name = self.node_2.configuration.global_defs.router_id
        if name and name == self.node_1.configuration.global_defs.router_id:  # without one it is the name of the host
            message = f"both nodes have router_id '{name}': mails do not tell which one sent them"
            self._add(Severity.NOTE, message, "give each node its own", "global_defs", "router_id")
        pairs = list(self._pairs())
        self._look_at_unpaired(pairs)
        for first, second in pairs:
            self._compare(first, second)
        self._look_at_own_addresses()
        self._look_at_groups(pairs)
        self._look_at_directors()
        self._look_at_sync()
        self._look_at_services()

    def _add(self, severity: Severity, message: str, hint: str, *path: str, node: Node | None = None) -> None:
        """Add a finding at the declaration that ``path`` leads to: in the file of ``node``, by default in the second one."""
        self.findings.add(severity, (node or self.node_2).place(*path), message, hint, path[-1])

    # -- instances ---------------------------------------------------------------------------------------------

    def _pairs(self) -> Iterator[tuple[VrrpInstance, VrrpInstance]]:
        """Yield the instances that belong together: of one name, else of one virtual router id."""
        names = {instance.name for instance in self.node_1.configuration.vrrp_instances}
        named: dict[str, VrrpInstance] = {}
        numbered: defaultdict[int, deque[VrrpInstance]] = defaultdict(deque)  # several, if interfaces have the same number
        for instance in self.node_2.configuration.vrrp_instances:
            if instance.name in names:
                named[instance.name] = instance
            else:
                numbered[instance.virtual_router_id].append(instance)
        for first in self.node_1.configuration.vrrp_instances:
            if first.name in named:
                yield first, named[first.name]
            elif numbered[first.virtual_router_id]:
                yield first, numbered[first.virtual_router_id].popleft()

    def _look_at_unpaired(self, pairs: list[tuple[VrrpInstance, VrrpInstance]]) -> None:
        for side, (node, other) in enumerate(((self.node_1, self.node_2), (self.node_2, self.node_1))):
            paired = {pair[side].name for pair in pairs}
            for instance in node.configuration.vrrp_instances:
                if instance.name not in paired:
                    message = f"vrrp_instance '{instance.name}' is not in {other.file}: no node takes it over"
                    self._add(Severity.WARNING, message, "declare it on both nodes", "vrrp_instance", instance.name, node=node)

    def _compare(self, first: VrrpInstance, second: VrrpInstance) -> None:
        for rule in (*RULES, _INTERVAL_V2 if second.version == 2 else _INTERVAL_V3):
            self._apply(rule, first, second)
        self._compare_priorities(first, second)
        self._compare_weights(first, second)
        self._compare_destinations(first, second)
        self._compare_signatures(first, second)

    def _apply(self, rule: Rule, first: VrrpInstance, second: VrrpInstance) -> None:
        """Report a value that differs, in the form of the module's example."""
        in_first, in_second = rule.value(first), rule.value(second)
        if in_first == in_second:
            return
        shown = "differs" if rule.secret else f"is {in_second}, and {in_first}"
        keyword = rule.within or rule.keyword
        at = self.node_1.place("vrrp_instance", first.name, keyword)
        message = f"{rule.keyword} of '{second.name}' {shown} at {at.file}:{at.line}: {rule.otherwise}"
        self._add(rule.severity, message, "write the same on both nodes", "vrrp_instance", second.name, keyword)

    def _compare_priorities(self, first: VrrpInstance, second: VrrpInstance) -> None:
        if first.priority == second.priority:
            at = self.node_1.place("vrrp_instance", first.name, "priority")
            message = f"priority of '{second.name}' is {second.priority} at {at.file}:{at.line} too"
            severity, hint = Severity.WARNING, "give the node that shall be master a higher one"
            if second.priority == PRIORITY_OWNER:
                severity, message = Severity.ERROR, f"{message}: both own the addresses, and both are master"
            else:  # RFC 9568 §6.4.3: the source address of the adverts decides
                message = f"{message}: the higher address becomes master"
            self._add(severity, message, hint, "vrrp_instance", second.name, "priority")
        elif first.starts_as_master and second.starts_as_master:
            message = f"'{second.name}' is declared MASTER on both nodes: both take over at a start, until priority decides"
            self._add(Severity.NOTE, message, "declare the lower one BACKUP", "vrrp_instance", second.name, "state")

    def _compare_weights(self, first: VrrpInstance, second: VrrpInstance) -> None:
        for node, own, peer in ((self.node_1, first, second), (self.node_2, second, first)):
            for remark in that_move_nothing(own, peer):
                remark.add_to(self.findings, node.places, node.file)

    def _compare_destinations(self, first: VrrpInstance, second: VrrpInstance) -> None:
        """The adverts of each node must reach the other: by one multicast group, or by unicast in both directions."""
        if not (first.unicast_peers and second.unicast_peers):
            self._apply(_UNICAST if first.unicast_peers or second.unicast_peers else _MULTICAST_GROUP, first, second)
            return
        for node, own, peer in ((self.node_2, second, first), (self.node_1, first, second)):
            if peer.source_address and peer.source_address not in own.unicast_peers:
                message = f"unicast_peer of '{own.name}' does not list {peer.source_address}, the other node's unicast_src_ip"
                self._add(Severity.ERROR, message, "add it", "vrrp_instance", own.name, "unicast_peer", node=node)

    def _compare_signatures(self, first: VrrpInstance, second: VrrpInstance) -> None:
        """Adverts must have a signature that the other node knows, or none where it wants none."""
        for node, own, peer in ((self.node_2, second, first), (self.node_1, first, second)):
            why = _dropped_for(own.auth_hmac, peer.auth_hmac)
            if why:
                message = f"'{own.name}' drops the adverts of the other node: {why}"
                hint = "all nodes have the same keys; introduce them with mode receive-only, then permissive, then enforce"
                self._add(Severity.ERROR, message, hint, "vrrp_instance", own.name, "auth_hmac", node=node)

    # -- addresses, sync groups, synchronisation and virtual servers -------------------------------------------

    def _look_at_own_addresses(self) -> None:
        taken = {own.address for own in own_addresses(self.node_1.configuration)}
        for own in own_addresses(self.node_2.configuration):
            if own.address in taken:
                message = f"{own.keyword} {own.address} is the address of the node of {self.node_1.file} too: only one has it"
                hint = f"write each node's own; without it {own.without}"
                self.findings.add(Severity.WARNING, self.node_2.place(*own.path), message, hint, own.keyword)

    def _look_at_groups(self, pairs: list[tuple[VrrpInstance, VrrpInstance]]) -> None:
        """The same instances must fail over together on both nodes, whatever groups and instances are called there."""
        in_second = {first.name: second.name for first, second in pairs}
        groups = self.node_1.configuration.sync_groups
        first = {frozenset(in_second.get(member, member) for member in group.members): group.name for group in groups}
        second = {frozenset(group.members): group.name for group in self.node_2.configuration.sync_groups}
        for members, name in (first | second).items():
            if members not in first:
                node, other = self.node_2, self.node_1
            elif members not in second and all(map(members.isdisjoint, second)):  # else the other group has the finding
                node, other = self.node_1, self.node_2
            else:
                continue
            message = f"no vrrp_sync_group of {other.file} has the members of '{name}': they do not fail over together"
            self._add(Severity.WARNING, message, "list the same on both nodes", "vrrp_sync_group", name, "group", node=node)

    def _look_at_directors(self) -> None:
        first, second = (node.configuration.directors for node in (self.node_1, self.node_2))
        for keyword, differs, harm in (
            ("directors", set(first.addresses) != set(second.addresses), "they may not hear each other's beats"),
            ("directors_key", bool(first.key_file) is not bool(second.key_file), "each refuses the beats of the other"),
            ("witness", set(first.witnesses) != set(second.witnesses), "in a split each judges its side by another host"),
            ("without_proof", first.yields_without_proof is not second.yields_without_proof, "a split may have two masters"),
        ):
            if differs:
                message = f"{keyword} is not as in {self.node_1.file}: {harm}"
                self._add(Severity.WARNING, message, "write the same on both nodes", "global_defs", keyword)

    def _look_at_sync(self) -> None:
        first, second = (node.configuration.global_defs.lvs_sync_daemon for node in (self.node_1, self.node_2))
        if first is not None and second is not None:
            self._compare_sync(first, second)
        elif first is not None or second is not None:
            without = self.node_1.file if first is None else self.node_2.file
            message = f"lvs_sync_daemon is not in {without}: connections do not survive a failover"
            self._add(Severity.WARNING, message, "declare it on both nodes", "global_defs", "lvs_sync_daemon")

    def _compare_sync(self, first: SyncDaemon, second: SyncDaemon) -> None:
        values = {"port": (first.port, second.port), "group": (first.group, second.group)}
        if first.sync_id is not None or second.sync_id is not None:  # else they are virtual router ids, which have their rule
            values["sync_id"] = (_sync_id(first, self.node_1), _sync_id(second, self.node_2))
        for name, (in_first, in_second) in values.items():
            if in_first != in_second:
                difference = f"{name} is {in_second}, and {in_first} in {self.node_1.file}"
                message = f"lvs_sync_daemon: {difference}: connections are not synchronised"
                self._add(Severity.ERROR, message, "write the same on both nodes", "global_defs", "lvs_sync_daemon")
        if bool(first.key_file) is not bool(second.key_file):
            message = "only one node has lvs_sync_key: it refuses the messages of the other"
            self._add(Severity.ERROR, message, "give both the same key", "global_defs", "lvs_sync_key")

    def _look_at_services(self) -> None:
        first = {service.name: service for service in self.node_1.configuration.virtual_servers}
        second = {service.name: service for service in self.node_2.configuration.virtual_servers}
        for name in first | second:
            if name in first and name in second:
                self._compare_services(first[name], second[name])
            else:
                node, without = (self.node_1, self.node_2) if name in first else (self.node_2, self.node_1)
                message = f"virtual server {name} is not in {without.file}: after a takeover nobody serves it"
                self._add(Severity.WARNING, message, "declare it on both nodes", "virtual_server", name, node=node)

    def _compare_services(self, first: VirtualServer, second: VirtualServer) -> None:
        name = second.name
        if {server.endpoint for server in first.real_servers} != {server.endpoint for server in second.real_servers}:
            message = f"virtual server {name} has other real servers than in {self.node_1.file}"
            self._add(Severity.WARNING, message, "list the same on both nodes", "virtual_server", name)
        for keyword, field in SERVICE_FIELDS:
            in_first, in_second = getattr(first, field), getattr(second, field)
            if in_first != in_second:
                message = f"{keyword} of virtual server {name} is {in_second}, and {in_first} in {self.node_1.file}"
                self._add(Severity.WARNING, message, "write the same on both nodes", "virtual_server", name, keyword)


def _sync_id(daemon: SyncDaemon, node: Node) -> int:
    """Return the id that is written, else the virtual router id of the daemon's instance, else 0."""
    if daemon.sync_id is not None:
        return daemon.sync_id
    router_ids = {instance.name: instance.virtual_router_id for instance in node.configuration.vrrp_instances}
    return router_ids.get(daemon.instance, 0)


def _dropped_for(own: AuthHmac | None, peer: AuthHmac | None) -> str:
    """Return why a node drops the adverts of ``peer``; empty if it takes them."""
    if peer is None or not peer.signs:
        return "they are not signed" if own is not None and own.mode is HmacMode.ENFORCE else ""
    if own is None:
        return "they are signed, and it has no auth_hmac"
    keys = {key.number: key for key in own.keys}
    sent = next(key for key in peer.keys if key.number == peer.active_key)
    own_key = keys.get(sent.number)
    if own_key is None:
        return f"they are signed with key {sent.number}, which it does not have"
    # What is in a file of keys is not known here.
    return f"key {sent.number} differs" if own_key.secret != sent.secret and not (own_key.file or sent.file) else ""
