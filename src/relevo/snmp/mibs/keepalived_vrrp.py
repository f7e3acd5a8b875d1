"""The VRRP instances, sync groups and addresses of KEEPALIVED-MIB.

Rows are numbered in configuration order. Static addresses, routes and rules belong to the instance number 0. An instance that the
VRRP process has not reported has no row, so that an unknown state is never shown as a valid one.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from relevo.model import SyncDaemon, SyncGroup, VirtualAddress, VrrpInstance
from relevo.model.snapshot import InstanceSnapshot
from relevo.model.tracker_kinds import TrackerKind
from relevo.model.vrrp import PRIORITY_OWNER
from relevo.observe.keepalived_dumps import STATES, has_all_addresses, is_set
from relevo.observe.keepalived_json import authentication_type
from relevo.observe.network_entries import Entry, entry_name
from relevo.snmp.changes import Change, SetFlag, SetPriority
from relevo.snmp.mibs.values import GAUGE, INTEGER, KEEPALIVED, STRING, address_type, command, numbered, packed, scope_type, truth
from relevo.snmp.node_state import NodeState
from relevo.snmp.tables import Column, Source, Table
from relevo.wire.agentx import Oid

VRRP: Final = (*KEEPALIVED, 2)
STATIC: Final = (0,)
BACKUP: Final = STATES["BACKUP"]
MASTER: Final = STATES["MASTER"]


class InstanceRow(NamedTuple):
    instance: VrrpInstance
    snapshot: InstanceSnapshot
    node: NodeState

    @property
    def state(self) -> int:
        """keepalived's number for the state."""
        return STATES[self.snapshot.state]

    @property
    def sync_daemon(self) -> SyncDaemon | None:
        """The connection sync, if this instance determines its role."""
        daemon = self.node.configuration.global_defs.lvs_sync_daemon
        return daemon if daemon is not None and daemon.instance == self.instance.name else None

    @property
    def group(self) -> SyncGroup | None:
        return next((group for group in self.node.configuration.sync_groups if self.instance.name in group.members), None)


def _set_priority(row: InstanceRow, value: int) -> Change | None:
    return SetPriority(row.instance.name, value) if 1 <= value <= PRIORITY_OWNER else None


def _set_preempt(row: InstanceRow, value: int) -> Change | None:
    return SetFlag(row.instance.name, "preempt", value == truth(True)) if value in (truth(True), truth(False)) else None


def _accept(row: InstanceRow) -> int:
    return truth(row.instance.accept) if row.instance.version == 3 else 0


def _set_accept(row: InstanceRow, value: int) -> Change | None:
    """Only VRRPv3 has an accept mode, and the address owner always accepts packets."""
    is_valid = value == truth(True) or (value == truth(False) and row.instance.priority != PRIORITY_OWNER)
    return SetFlag(row.instance.name, "accept", value == truth(True)) if is_valid and row.instance.version == 3 else None


class GroupRow(NamedTuple):
    group: SyncGroup
    state: int
    tracking_weight: bool


class AddressRow(NamedTuple):
    address: VirtualAddress
    device: str
    is_set: bool
    is_advertised: bool
    node: NodeState


def instance_rows(node: NodeState) -> dict[Oid, InstanceRow]:
    snapshots = {snapshot.name: snapshot for snapshot in node.vrrp.latest.snapshot.instances}
    return {
        index: InstanceRow(instance, snapshots[instance.name], node)
        for index, instance in numbered(node.configuration.vrrp_instances).items()
        if instance.name in snapshots
    }


def _group_rows(node: NodeState) -> dict[Oid, GroupRow]:
    states = {snapshot.name: STATES[snapshot.state] for snapshot in node.vrrp.latest.snapshot.groups}
    weighted = {lists.name for lists in node.snmp.sync_groups if lists.tracking_weight}
    return {
        index: GroupRow(group, states[group.name], group.name in weighted)
        for index, group in numbered(node.configuration.sync_groups).items()
        if group.name in states
    }


def _member_rows(node: NodeState) -> dict[Oid, str]:
    groups = numbered(node.configuration.sync_groups)
    return {index: name for parent, group in groups.items() for index, name in numbered(group.members, parent).items()}


def is_static_set(entry: Entry, node: NodeState) -> bool:
    return entry_name(entry) not in node.vrrp.latest.snapshot.static_not_set


def _address_rows(node: NodeState) -> dict[Oid, AddressRow]:
    static = node.configuration.static.addresses
    rows = numbered(
        (AddressRow(address, address.device, is_static_set(address, node), False, node) for address in static), STATIC
    )
    for index, row in instance_rows(node).items():
        rows |= numbered(_addresses_of(row), index)
    return rows


def _addresses_of(row: InstanceRow) -> Iterator[AddressRow]:
    instance = row.instance
    for position, address in enumerate(instance.all_addresses):
        is_advertised = position < len(instance.addresses)
        yield AddressRow(address, address.device or instance.interface, is_set(address, row.snapshot), is_advertised, row.node)


def initial_state(instance: VrrpInstance) -> int:
    return MASTER if instance.starts_as_master else BACKUP


def _advert_interval(row: InstanceRow) -> int:
    """The unit is the second in version 2, and the centisecond in version 3."""
    return round(row.instance.advert_interval_s * (1 if row.instance.version == 2 else 100))


def _tracks_interfaces(row: InstanceRow) -> bool:
    """Despite the name of its column, keepalived reports whether the instance has a ``track_interface`` list."""
    lists = next(lists for lists in row.node.snmp.instances if lists.name == row.instance.name)
    return any(tracked.kind is TrackerKind.INTERFACE for tracked in lists.tracked)


def _has_scripts(owner: VrrpInstance | SyncGroup) -> bool:
    notify = owner.notify
    return any((notify.master, notify.backup, notify.fault, notify.stop, notify.any, notify.deleted, notify.lower_priority))


def _multicast_group(row: InstanceRow) -> str:
    return "" if row.instance.unicast_peers else row.instance.multicast_group


def _broadcast(row: AddressRow) -> bytes | None:
    return None if ":" in row.address.address else packed(row.address.broadcast) or bytes(4)


GROUPS: Final = Table[GroupRow]((*VRRP, 1, 1), Source.VRRP, _group_rows, (
    Column(2, "vrrpSyncGroupName", STRING, lambda row: row.group.name),
    Column(3, "vrrpSyncGroupState", INTEGER, lambda row: row.state),
    Column(4, "vrrpSyncGroupSmtpAlert", INTEGER, lambda row: truth(row.group.smtp_alert)),
    Column(5, "vrrpSyncGroupNotifyExec", INTEGER, lambda row: truth(_has_scripts(row.group))),
    Column(6, "vrrpSyncGroupScriptMaster", STRING, lambda row: command(row.group.notify.master)),
    Column(7, "vrrpSyncGroupScriptBackup", STRING, lambda row: command(row.group.notify.backup)),
    Column(8, "vrrpSyncGroupScriptFault", STRING, lambda row: command(row.group.notify.fault)),
    Column(9, "vrrpSyncGroupScript", STRING, lambda row: command(row.group.notify.any)),
    Column(10, "vrrpSyncGroupTrackingWeight", INTEGER, lambda row: truth(row.tracking_weight)),
    Column(11, "vrrpSyncGroupScriptStop", STRING, lambda row: command(row.group.notify.stop)),
))  # fmt: skip
_MEMBERS: Final = Table[str]((*VRRP, 2, 1), Source.CONFIGURATION, _member_rows, (
    Column(2, "vrrpSyncGroupMemberName", STRING, lambda name: name),
))  # fmt: skip
INSTANCES: Final = Table[InstanceRow]((*VRRP, 3, 1), Source.VRRP, instance_rows, (
    Column(2, "vrrpInstanceName", STRING, lambda row: row.instance.name),
    Column(3, "vrrpInstanceVirtualRouterId", GAUGE, lambda row: row.instance.virtual_router_id),
    Column(4, "vrrpInstanceState", INTEGER, lambda row: row.state),
    Column(5, "vrrpInstanceInitialState", INTEGER, lambda row: initial_state(row.instance)),
    Column(6, "vrrpInstanceWantedState", INTEGER, lambda row: row.state),
    Column(7, "vrrpInstanceBasePriority", INTEGER, lambda row: row.instance.priority, _set_priority),
    Column(8, "vrrpInstanceEffectivePriority", INTEGER, lambda row: row.snapshot.priority),
    Column(9, "vrrpInstanceVipsStatus", INTEGER, lambda row: truth(has_all_addresses(row.instance, row.snapshot))),
    Column(10, "vrrpInstancePrimaryInterface", STRING, lambda row: row.instance.advert_link or row.instance.interface or None),
    Column(11, "vrrpInstanceTrackPrimaryIf", INTEGER, lambda row: truth(_tracks_interfaces(row))),
    Column(12, "vrrpInstanceAdvertisementsInt", GAUGE, _advert_interval),
    Column(13, "vrrpInstancePreempt", INTEGER, lambda row: truth(row.instance.preempt), _set_preempt),
    Column(14, "vrrpInstancePreemptDelay", GAUGE, lambda row: int(row.instance.preempt_delay_s)),
    Column(15, "vrrpInstanceAuthType", INTEGER, lambda row: authentication_type(row.instance)),
    Column(16, "vrrpInstanceLvsSyncDaemon", INTEGER, lambda row: truth(row.sync_daemon)),
    Column(17, "vrrpInstanceLvsSyncInterface", STRING, lambda row: row.sync_daemon.interface if row.sync_daemon else None),
    Column(18, "vrrpInstanceSyncGroup", STRING, lambda row: row.group.name if row.group else None),
    Column(19, "vrrpInstanceGarpDelay", GAUGE, lambda row: int(row.instance.garp.delay_s)),
    Column(20, "vrrpInstanceSmtpAlert", INTEGER, lambda row: truth(row.instance.smtp_alert)),
    Column(21, "vrrpInstanceNotifyExec", INTEGER, lambda row: truth(_has_scripts(row.instance))),
    Column(22, "vrrpInstanceScriptMaster", STRING, lambda row: command(row.instance.notify.master)),
    Column(23, "vrrpInstanceScriptBackup", STRING, lambda row: command(row.instance.notify.backup)),
    Column(24, "vrrpInstanceScriptFault", STRING, lambda row: command(row.instance.notify.fault)),
    Column(25, "vrrpInstanceScriptStop", STRING, lambda row: command(row.instance.notify.stop)),
    Column(26, "vrrpInstanceScript", STRING, lambda row: command(row.instance.notify.any)),
    Column(27, "vrrpInstanceAccept", INTEGER, _accept, _set_accept),
    Column(28, "vrrpInstancePromoteSecondaries", INTEGER, lambda row: truth(row.instance.promote_secondaries)),
    Column(29, "vrrpInstanceUseLinkbeat", INTEGER, lambda _: truth(False)),
    Column(30, "vrrpInstanceVrrpVersion", INTEGER, lambda row: row.instance.version),
    Column(31, "vrrpInstanceScriptMstrRxLowerPri", STRING, lambda row: command(row.instance.notify.lower_priority)),
    Column(32, "vrrpInstanceScriptDeleted", STRING, lambda row: command(row.instance.notify.deleted)),
    Column(33, "vrrpInstanceNotifyDeleted", INTEGER, lambda row: truth(row.instance.notify_deleted)),
    Column(34, "vrrpInstanceMulticastAddressType", INTEGER, lambda row: address_type(_multicast_group(row))),
    Column(35, "vrrpInstanceMulticastAddress", STRING, lambda row: packed(_multicast_group(row))),
    Column(36, "vrrpInstanceV3ChecksumAsV2", INTEGER, lambda row: truth(not row.instance.checksum_with_pseudo_header)),
))  # fmt: skip
_ADDRESSES: Final = Table[AddressRow]((*VRRP, 6, 1), Source.VRRP, _address_rows, (
    Column(2, "vrrpAddressType", INTEGER, lambda row: address_type(row.address.address)),
    Column(3, "vrrpAddressValue", STRING, lambda row: packed(row.address.address)),
    Column(4, "vrrpAddressBroadcast", STRING, _broadcast),
    Column(5, "vrrpAddressMask", GAUGE, lambda row: row.address.prefix_length),
    Column(6, "vrrpAddressScope", INTEGER, lambda row: scope_type(row.address.scope)),
    Column(7, "vrrpAddressIfIndex", INTEGER, lambda row: row.node.interface_index(row.device) or 0),
    Column(8, "vrrpAddressIfName", STRING, lambda row: row.device),
    Column(9, "vrrpAddressIfAlias", STRING, lambda row: row.address.label or None),
    Column(10, "vrrpAddressStatus", INTEGER, lambda row: truth(row.is_set)),
    Column(11, "vrrpAddressAdvertising", INTEGER, lambda row: truth(row.is_advertised)),
    Column(12, "vrrpAddressPeer", STRING, lambda row: packed(row.address.peer)),
))  # fmt: skip
TABLES: Final[tuple[Table[Any], ...]] = (GROUPS, _MEMBERS, INSTANCES, _ADDRESSES)
