"""Compares a VRRP instance with its counterpart in the file of the other node.

Most settings simply have to be equal, and each of these is an entry in ``RULES``. Priorities have to differ. Unicast peers
and signatures have to fit together, which is checked in both directions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

import msgspec

from relevo.config.text.diagnostics import Diagnostic, Severity
from relevo.config.tools.lint_weights import ineffective_weights
from relevo.config.tools.pair_node import Node
from relevo.model import AuthHmac, HmacMode, VrrpInstance
from relevo.model.vrrp import PRIORITY_OWNER


class Side(msgspec.Struct, frozen=True):
    """An instance in the file of a node."""

    node: Node
    instance: VrrpInstance

    def where(self, keyword: str) -> str:
        """Return ``file:line`` of a keyword of the instance."""
        position = self.node.position("vrrp_instance", self.instance.name, keyword)
        return f"{position.file}:{position.line}"

    def diagnostic(self, severity: Severity, keyword: str, message: str, hint: str) -> Diagnostic:
        return self.node.diagnostic(severity, message, hint, "vrrp_instance", self.instance.name, keyword)


class Rule(msgspec.Struct, frozen=True):
    """A ``value`` that must be equal on both nodes: the ``keyword`` that sets it, and the ``consequence`` of a difference."""

    keyword: str
    value: Callable[[VrrpInstance], object]
    consequence: str
    severity: Severity = Severity.ERROR
    secret: bool = False
    within: str = ""
    """The inner block of the instance that contains the keyword, if any."""

    def check(self, first: Side, second: Side) -> Iterator[Diagnostic]:
        in_first, in_second = self.value(first.instance), self.value(second.instance)
        if in_first != in_second:
            difference = "differs from the one" if self.secret else f"is {in_second} here but {in_first}"
            keyword = self.within or self.keyword
            message = f"{self.keyword} of '{second.instance.name}' {difference} at {first.where(keyword)}: {self.consequence}"
            yield second.diagnostic(self.severity, keyword, message, "use the same setting on both nodes")


def _addresses(instance: VrrpInstance) -> str:
    advertised = " ".join(sorted(virtual.address for virtual in instance.addresses))
    excluded = " ".join(sorted(virtual.address for virtual in instance.excluded_addresses))
    return f"{advertised} with {excluded}" if advertised and excluded else advertised or excluded or "none"


def _auth_type(instance: VrrpInstance) -> str:
    return instance.authentication.type.value if instance.authentication else "none"


def _password(instance: VrrpInstance) -> str:
    return instance.authentication.password if instance.authentication else ""


_IGNORED: Final = "the nodes ignore each other's adverts, so both become master"
_DROPPED: Final = "adverts are dropped, so both nodes become master"
RULES: Final = (
    Rule("virtual_router_id", lambda instance: instance.virtual_router_id, _IGNORED),
    Rule("version", lambda instance: instance.version, "adverts of the other version are dropped, so both nodes become master"),
    Rule("auth_type", _auth_type, _DROPPED, within="authentication"),
    Rule("auth_pass", _password, _DROPPED, secret=True, within="authentication"),
    Rule("vrrp_transport", lambda instance: instance.transport.udp_port or "IP", _IGNORED),
    Rule("virtual_ipaddress", _addresses, "after a failover, VIPs are missing or duplicated", Severity.WARNING),
)
# These apply only to some instances. A VRRPv3 advert carries the interval that backups must use (RFC 9568 §6.1).
_INTERVAL_V2: Final = Rule("advert_int", lambda instance: f"{instance.advert_interval_s:g} s", _DROPPED)
_INTERVAL_V3: Final = Rule("advert_int", _INTERVAL_V2.value, "a backup uses the master's interval", Severity.WARNING)
_MULTICAST_GROUP: Final = Rule("mcast_dst_ip", lambda instance: instance.multicast_group, _IGNORED)
_UNICAST: Final = Rule(
    "unicast_peer",
    lambda instance: "declared" if instance.unicast_peers else "not declared",
    "one node uses unicast and the other multicast, so both become master",
)


def compare_instances(first: Side, second: Side) -> Iterator[Diagnostic]:
    """Yield the mismatches that keep two instances from forming one virtual router."""
    for rule in (*RULES, _INTERVAL_V2 if second.instance.version == 2 else _INTERVAL_V3):
        yield from rule.check(first, second)
    yield from _priorities(first, second)
    for own, peer in ((first, second), (second, first)):
        for diagnostic in ineffective_weights(own.instance, peer.instance):
            yield own.node.diagnostic(
                diagnostic.severity, diagnostic.message, diagnostic.hint, *diagnostic.path, keyword=diagnostic.keyword
            )
    yield from _destinations(first, second)
    for own, peer in ((second, first), (first, second)):
        if why := _drop_reason(own.instance.auth_hmac, peer.instance.auth_hmac):
            message = f"'{own.instance.name}' drops the adverts of the other node: {why}"
            hint = "use the same keys on all nodes; roll them out with mode receive-only, then permissive, then enforce"
            yield own.diagnostic(Severity.ERROR, "auth_hmac", message, hint)


def _priorities(first: Side, second: Side) -> Iterator[Diagnostic]:
    name, priority = second.instance.name, second.instance.priority
    if first.instance.priority == priority:
        equal = f"priority of '{name}' is {priority} both here and at {first.where('priority')}"
        hint = "give the preferred master a higher priority"
        if priority == PRIORITY_OWNER:
            yield second.diagnostic(
                Severity.ERROR, "priority", f"{equal}: both nodes are the address owner, so both become master", hint
            )
        else:  # RFC 9568 §6.4.3: the source address of the adverts decides
            yield second.diagnostic(
                Severity.WARNING, "priority", f"{equal}: the node with the higher IP address becomes master", hint
            )
    elif first.instance.starts_as_master and second.instance.starts_as_master:
        message = f"'{name}' has state MASTER on both nodes: both start as master until the priority decides"
        yield second.diagnostic(Severity.NOTE, "state", message, "set state BACKUP on the node with the lower priority")


def _destinations(first: Side, second: Side) -> Iterator[Diagnostic]:
    """The adverts of each node must reach the other: by one multicast group, or by unicast in both directions."""
    if first.instance.unicast_peers and second.instance.unicast_peers:
        for own, peer in ((second, first), (first, second)):
            source = peer.instance.source_address
            if source and source not in own.instance.unicast_peers:
                message = f"unicast_peer of '{own.instance.name}' does not list {source}, the other node's unicast_src_ip"
                yield own.diagnostic(Severity.ERROR, "unicast_peer", message, f"add {source} to unicast_peer")
    elif first.instance.unicast_peers or second.instance.unicast_peers:
        yield from _UNICAST.check(first, second)
    else:
        yield from _MULTICAST_GROUP.check(first, second)


def _drop_reason(receiver: AuthHmac | None, sender: AuthHmac | None) -> str:
    """Return why the receiver drops the adverts of the sender; empty if it accepts them."""
    if sender is None or not sender.signs:
        return "they are not signed" if receiver is not None and receiver.mode is HmacMode.ENFORCE else ""
    if receiver is None:
        return "they are signed, but this node has no auth_hmac"
    sent = next(key for key in sender.keys if key.number == sender.active_key)
    known = next((key for key in receiver.keys if key.number == sent.number), None)
    if known is None:
        return f"they are signed with key {sent.number}, which this node does not have"
    if known.file or sent.file:  # the compiler does not read key files
        return ""
    return f"key {sent.number} differs" if known.secret != sent.secret else ""
