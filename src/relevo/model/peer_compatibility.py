"""The settings on which the nodes of a cluster must agree.

``relevo pair`` compares them in the files of two nodes. ``relevo plan`` has only one file, and reports a change to their
``fields``. It needs none for connection sync, where it reports every change, or for virtual servers, where it predicts the effect
on clients. Most settings must be equal. For the others, each node must accept what the other sends.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from ipaddress import ip_address, ip_network
from typing import Final, Generic, Literal, NamedTuple, TypeVar

import msgspec

from relevo.model.auth_hmac import HmacMode
from relevo.model.configuration import Configuration, Directors, SyncDaemon
from relevo.model.services import VirtualServer
from relevo.model.vrrp import PeerLimits, VrrpInstance
from relevo.non_utf8 import encode_lossless

T = TypeVar("T")

MAX_ROUTERS: Final = 30
"""No path between two nodes is assumed to cross more routers. traceroute(8) stops at the same number."""
PASSWORD_BYTES: Final = 8
"""The part of ``auth_pass`` that is used (RFC 2338 §5.3.10)."""


class SharedSetting(NamedTuple, Generic[T]):
    """A setting of a block of type ``T``. Without ``value`` and ``conflict``, two files do not show whether the nodes agree."""

    keywords: str
    value: Callable[[T], object] | None = None
    """Returns the value that must be equal."""
    consequence: str = ""
    """The effect of different values."""
    severity: Literal["error", "warning", "note"] = "error"
    """An error means that the nodes cannot work together, a warning that traffic is affected after a failover."""
    applies: Callable[[T, T], bool] = lambda _, __: True
    conflict: Callable[[T, T], str] | None = None
    """Returns why the first node does not accept what the second sends; empty if it does."""
    hint: str = "use the same setting on both nodes"
    line: str = ""
    """The keyword of the line that a diagnostic points at, if it is not ``keywords``."""
    hidden: bool = False
    """Whether messages omit the values, because they are secret or long."""
    fields: str = ""
    """The model fields of the setting, separated by spaces, for ``relevo plan``."""
    needs_directors: bool = False
    """Whether a difference matters only with ``directors``, which makes the nodes compare their virtual servers."""


def _listed(words: Iterable[object]) -> str:
    return " ".join(sorted(set(map(str, words)))) or "none"


# -- VRRP instances ------------------------------------------------------------------------------------------------------


def _addresses(instance: VrrpInstance) -> str:
    advertised = " ".join(sorted(virtual.address for virtual in instance.addresses))
    excluded = " ".join(sorted(virtual.address for virtual in instance.excluded_addresses))
    return f"{advertised} with {excluded}" if advertised and excluded else advertised or excluded or "none"


def _auth_type(instance: VrrpInstance) -> str:
    return instance.authentication.type.value if instance.authentication else "none"


def _password(instance: VrrpInstance) -> bytes:
    return encode_lossless(instance.authentication.password)[:PASSWORD_BYTES] if instance.authentication else b""


def _interval(instance: VrrpInstance) -> str:
    return f"{instance.advert_interval_s:g} s"


def _both_unicast(one: VrrpInstance, other: VrrpInstance) -> bool:
    return bool(one.unicast_peers and other.unicast_peers)


def _checksum_covers_addresses(one: VrrpInstance, other: VrrpInstance) -> bool:
    """Whether the checksum of at least one node's adverts depends on their source and destination."""
    has_pseudo_header = one.is_ipv6 or one.checksum_with_pseudo_header or other.checksum_with_pseudo_header
    return one.version == other.version == 3 and not one.transport.udp_port and has_pseudo_header


def _unlisted_peer(own: VrrpInstance, peer: VrrpInstance) -> str:
    if peer.source_address and peer.source_address not in own.unicast_peers:
        return f"unicast_peer of '{own.name}' does not list {peer.source_address}, the other node's unicast_src_ip"
    if not (own.source_address or peer.source_address) and len({*own.unicast_peers, *peer.unicast_peers}) == 1:
        return f"unicast_peer of '{own.name}' lists only {own.unicast_peers[0]} on both nodes: one node receives no adverts"
    return ""


def _rejected_ttl(receiver: VrrpInstance, sender: VrrpInstance) -> str:
    """Report a TTL that is out of range on every possible path. Without ``unicast_src_ip``, the sender may be any peer."""
    sent = sender.unicast_ttl or 1  # the kernel does not accept 0
    limits = {limit.address: limit for limit in receiver.peer_limits}
    reason = ""
    for address in (sender.source_address,) if sender.source_address else receiver.unicast_peers:
        limit = limits.get(address, PeerLimits(address))
        if sent < limit.min_ttl:
            reason = f"below min_ttl {limit.min_ttl}"
        elif sent - (0 if _is_on_link(receiver, address) else MAX_ROUTERS) > limit.max_ttl:
            reason = f"above max_ttl {limit.max_ttl}"
        else:
            return ""
    return f"'{receiver.name}' drops the adverts of the other node: they are sent with TTL {sent}, which is {reason}"


def _is_on_link(instance: VrrpInstance, address: str) -> bool:
    """Whether an address is known to be on the instance's link: it is link-local, or in the subnet of a VIP."""
    peer = ip_address(address)
    on_interface = (virtual for virtual in instance.all_addresses if virtual.device in ("", instance.interface))
    return peer.is_link_local or any(peer in ip_network(str(virtual), strict=False) for virtual in on_interface)


def _rejected_signature(receiver: VrrpInstance, sender: VrrpInstance) -> str:
    ours, theirs = receiver.auth_hmac, sender.auth_hmac
    if theirs is None or not theirs.signs:
        reason = "they are not signed" if ours is not None and ours.mode is HmacMode.ENFORCE else ""
    elif ours is None:
        reason = "they are signed, but this node has no auth_hmac"
    else:
        sent = next(key for key in theirs.keys if key.number == theirs.active_key)
        known = next((key for key in ours.keys if key.number == sent.number), None)
        if known is None:
            reason = f"they are signed with key {sent.number}, which this node does not have"
        else:  # the compiler does not read key files
            reason = f"key {sent.number} differs" if not (known.file or sent.file) and known.secret != sent.secret else ""
    return reason and f"'{receiver.name}' drops the adverts of the other node: {reason}"


_IGNORED: Final = "the nodes ignore each other's adverts, so both become master"
_DROPPED: Final = "adverts are dropped, so both nodes become master"

INSTANCE_SETTINGS: Final[tuple[SharedSetting[VrrpInstance], ...]] = (
    SharedSetting("interface", fields="interface"),  # the link must be the same, but its name may differ
    SharedSetting("virtual_router_id", lambda instance: instance.virtual_router_id, _IGNORED, fields="virtual_router_id"),
    SharedSetting(
        "version",
        lambda instance: instance.version,
        "adverts of the other version are dropped, so both nodes become master",
        fields="version",
    ),
    SharedSetting("auth_type", _auth_type, _DROPPED, line="authentication", fields="authentication type"),
    SharedSetting("auth_pass", _password, _DROPPED, line="authentication", hidden=True, fields="authentication password"),
    SharedSetting("vrrp_transport", lambda instance: instance.transport.udp_port or "IP", _IGNORED, fields="transport"),
    SharedSetting(
        "virtual_ipaddress",
        _addresses,
        "after a failover, VIPs are missing or duplicated",
        "warning",
        fields="addresses excluded_addresses",
    ),
    SharedSetting("advert_int", _interval, _DROPPED, applies=lambda _, other: other.version == 2, fields="advert_interval_s"),
    SharedSetting(  # a VRRPv3 advert carries the interval that backups must use (RFC 9568 §6.1)
        "advert_int",
        _interval,
        "a backup uses the master's interval",
        "warning",
        applies=lambda _, other: other.version == 3,
        fields="advert_interval_s",
    ),
    SharedSetting(
        "mcast_dst_ip",
        lambda instance: instance.multicast_group,
        _IGNORED,
        applies=lambda one, other: not (one.unicast_peers or other.unicast_peers),
        fields="multicast_group",
    ),
    SharedSetting(
        "unicast_peer",
        lambda instance: "declared" if instance.unicast_peers else "not declared",
        "one node uses unicast and the other multicast, so both become master",
        fields="unicast_peers",
    ),
    SharedSetting(
        "unicast_src_ip, unicast_peer",
        applies=_both_unicast,
        conflict=_unlisted_peer,
        hint="list the other node's address in unicast_peer",
        line="unicast_peer",
        fields="source_address unicast_peers check_unicast_src",
    ),
    SharedSetting(
        "unicast_ttl, min_ttl, max_ttl",
        applies=_both_unicast,
        conflict=_rejected_ttl,
        hint="change min_ttl or max_ttl here, or unicast_ttl on the other node; each router between them subtracts 1",
        line="unicast_peer",
        fields="unicast_ttl peer_limits",
    ),
    SharedSetting(
        "old_unicast_checksum",
        lambda instance: "on" if instance.old_unicast_checksum else "off",
        _DROPPED,
        applies=lambda one, other: _both_unicast(one, other) and _checksum_covers_addresses(one, other),
        fields="old_unicast_checksum",
    ),
    SharedSetting(
        "v3_checksum_as_v2",
        lambda instance: "off" if instance.checksum_with_pseudo_header else "on",
        "Relevo accepts both checksums, but another VRRP implementation may drop the adverts",
        "note",
        applies=lambda one, other: not one.is_ipv6 and _checksum_covers_addresses(one, other),
        fields="checksum_with_pseudo_header",
    ),
    SharedSetting(
        "auth_hmac",
        conflict=_rejected_signature,
        hint="use the same keys on all nodes; roll them out with mode receive-only, then permissive, then enforce",
        fields="auth_hmac",
    ),
)


# -- heartbeats ----------------------------------------------------------------------------------------------------------

DIRECTORS_SETTINGS: Final[tuple[SharedSetting[Directors], ...]] = (
    SharedSetting(
        "directors",
        lambda directors: _listed(directors.addresses),
        "the nodes may not receive each other's heartbeats",
        "warning",
        fields="addresses",
    ),
    SharedSetting(
        "directors_key",
        lambda directors: "set" if directors.key_file else "not set",
        "each node rejects the other's heartbeats",
        "warning",
        fields="key_file",
    ),
    SharedSetting(
        "witness",
        lambda directors: _listed(directors.witnesses),
        "in a network partition, the nodes use different witnesses to determine the quorum",
        "warning",
        fields="witnesses",
    ),
    SharedSetting(
        "heartbeat_timeout",
        lambda directors: directors.heartbeat_timeout_s,
        "the failover time depends on the node",
        "warning",
        hidden=True,
        fields="heartbeat_timeout_s",
    ),
    SharedSetting(
        "no_quorum_policy",
        lambda directors: directors.yields_without_quorum,
        "a network partition may cause split brain",
        "warning",
        hidden=True,
        fields="yields_without_quorum",
    ),
    SharedSetting("fence_script", fields="fence"),  # each node's command may name the other node
)


# -- connection sync -----------------------------------------------------------------------------------------------------


def resolved_sync_daemon(configuration: Configuration) -> SyncDaemon | None:
    """Return the sync daemon with its effective id: the written one, else the virtual router id of its instance, else 0."""
    daemon = configuration.global_defs.lvs_sync_daemon
    if daemon is None or daemon.sync_id is not None:
        return daemon
    router_ids = {instance.name: instance.virtual_router_id for instance in configuration.vrrp_instances}
    return msgspec.structs.replace(daemon, sync_id=router_ids.get(daemon.instance, 0))


def _same_sync_peer(own: SyncDaemon, peer: SyncDaemon) -> str:
    if own.peers and peer.peers and len({*own.peers, *peer.peers}) == 1:
        return f"lvs_sync_daemon has only the peer {own.peers[0]} on both nodes: {_NOT_SYNCED}"
    return ""


_NOT_SYNCED: Final = "connections are not synchronised"

SYNC_SETTINGS: Final[tuple[SharedSetting[SyncDaemon], ...]] = (
    SharedSetting("lvs_sync_daemon id", lambda daemon: daemon.sync_id, _NOT_SYNCED, line="lvs_sync_daemon"),
    SharedSetting("lvs_sync_daemon port", lambda daemon: daemon.port, _NOT_SYNCED, line="lvs_sync_daemon"),
    SharedSetting(
        "lvs_sync_daemon",
        lambda daemon: "unicast" if daemon.peers else f"multicast to {daemon.group}",
        _NOT_SYNCED,
    ),
    SharedSetting("lvs_sync_daemon", conflict=_same_sync_peer, hint="list the other node's address as the peer"),
    SharedSetting(
        "lvs_sync_key",
        lambda daemon: "set" if daemon.key_file else "not set",
        "the node with the key rejects the sync messages of the other",
        hint="use the same key on both nodes",
    ),
)


# -- virtual servers -----------------------------------------------------------------------------------------------------

_OTHER_SERVER: Final = "after a failover, clients may reach a different real server"
_DIGESTS_DIFFER: Final = "the nodes report each other's virtual servers as different"


def _same_servers(one: VirtualServer, other: VirtualServer) -> bool:
    return {server.endpoint for server in one.possible_servers} == {server.endpoint for server in other.possible_servers}


SERVICE_SETTINGS: Final[tuple[SharedSetting[VirtualServer], ...]] = (
    SharedSetting(
        "real_server",
        lambda service: {(server.endpoint, server.backup, bool(server.backup_block)) for server in service.real_servers},
        _OTHER_SERVER,
        "warning",
        hint="use the same list on both nodes",
        hidden=True,
    ),
    SharedSetting(
        "lb_algo",
        lambda service: " ".join((service.scheduler, *sorted(service.scheduler_flags))),
        _OTHER_SERVER,
        "warning",
    ),
    SharedSetting(
        "lb_kind",
        lambda service: service.forwarding,
        "the real servers must support both methods",
        "warning",
    ),
    SharedSetting("single_writer", lambda service: "set" if service.single_writer else "not set", "one node can use two writers"),
    SharedSetting("failover_threshold", lambda service: service.failover_threshold, _OTHER_SERVER, "warning"),
    SharedSetting("persistence_timeout", lambda service: service.persistence_timeout_s, _OTHER_SERVER, "warning"),
    SharedSetting(
        "persistence_granularity",
        lambda service: service.persistence_netmask or f"/{service.persistence_granularity}",
        _OTHER_SERVER,
        "warning",
        applies=lambda one, other: bool(one.persistence_timeout_s and other.persistence_timeout_s),
    ),
    SharedSetting(
        "nftables_ipvs",
        lambda service: f"with mark {service.persistence_group.mark}" if service.persistence_group else "off",
        _OTHER_SERVER,
        "warning",
        applies=lambda one, other: bool(one.persistence_timeout_s and other.persistence_timeout_s),
    ),
    SharedSetting(
        "weight or lvs_method of a real server",
        lambda service: {(server.endpoint, server.weight, server.forwarding) for server in service.possible_servers},
        _DIGESTS_DIFFER,
        "warning",
        applies=lambda one, other: one.forwarding is other.forwarding and _same_servers(one, other),
        line="real_server",
        hidden=True,
        needs_directors=True,
    ),
    SharedSetting(
        "discover",
        lambda service: [str(source) for source in service.discovery.sources] if service.discovery else [],
        _DIGESTS_DIFFER,
        "warning",
        hidden=True,  # a URL may contain credentials
        needs_directors=True,
    ),
)
