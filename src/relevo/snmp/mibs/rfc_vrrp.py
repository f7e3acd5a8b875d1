"""VRRP-MIB (RFC 2787) and VRRPV3-MIB (RFC 6527).

As in keepalived, the first has the IPv4 instances of version 2, and the second has the instances of both versions. A row's index
is the interface index and the VRID; RFC 6527 adds the address type.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from relevo.model import VrrpInstance
from relevo.model.reason import Reason, ReasonKind
from relevo.model.snapshot import InstanceSnapshot
from relevo.model.vrrp_state import VrrpState
from relevo.observe.keepalived_dumps import dropped
from relevo.observe.keepalived_json import authentication_type
from relevo.snmp.mibs.keepalived_global import scalars
from relevo.snmp.mibs.keepalived_vrrp import BACKUP, MASTER, InstanceRow, instance_rows
from relevo.snmp.mibs.values import COUNTER32, COUNTER64, GAUGE, INTEGER, STRING, packed, truth
from relevo.snmp.node_state import NodeState
from relevo.snmp.tables import Column, Source, Table
from relevo.wire.agentx import Oid, Syntax
from relevo.wire.vrrp import AdvertDropReason

RFC2787: Final = (1, 3, 6, 1, 2, 1, 68)
RFC6527: Final = (1, 3, 6, 1, 2, 1, 207)
PROTOCOL_ERRORS: Final[Mapping[str, int]] = {AdvertDropReason.TTL: 1, AdvertDropReason.VERSION: 2, AdvertDropReason.CHECKSUM: 3}
"""``vrrpv3StatisticsProtoErrReason`` by the reason for a dropped advert."""
_STATES: Final = {BACKUP: 2, MASTER: 3}
_INITIALIZE: Final = 1
_ACTIVE: Final = 1
"""The ``RowStatus`` of every row, the administrative state up, and the protocol IP."""
_NOT_MASTER: Final = 0
_MASTER_NO_RESPONSE: Final = 3
_MASTER_REASONS: Final[Mapping[str, int]] = {ReasonKind.MASTER_STEPPED_DOWN: 1, ReasonKind.MASTER_LOWER: 2, ReasonKind.OWNER: 2}
"""``vrrpv3StatisticsNewMasterReason``, in keepalived's interpretation: priority 0 was received, or this node preempted."""


def is_in_rfc2787(instance: VrrpInstance) -> bool:
    return instance.version == 2 and not instance.is_ipv6


def rfc2787_rows(node: NodeState) -> dict[Oid, InstanceRow]:
    return {index[:2]: row for index, row in rfc6527_rows(node).items() if is_in_rfc2787(row.instance)}


def rfc6527_rows(node: NodeState) -> dict[Oid, InstanceRow]:
    return {
        (node.interface_index(row.instance.interface) or 0, row.instance.virtual_router_id, 2 if row.instance.is_ipv6 else 1): row
        for row in instance_rows(node).values()
        if row.instance.addresses
    }


def _address_rows(instances: Mapping[Oid, InstanceRow]) -> dict[Oid, None]:
    """The address is the end of the index. Like keepalived, Relevo does not precede it with its length."""
    return {(*index, *(packed(vip.address) or b"")): None for index, row in instances.items() for vip in row.instance.addresses}


def _inet_address(row: InstanceRow, address: str) -> bytes:
    return packed(address) or bytes(16 if row.instance.is_ipv6 else 4)


def own_address(row: InstanceRow) -> bytes:
    return _inet_address(row, row.snapshot.own_address)


def _master_address(row: InstanceRow) -> bytes:
    return own_address(row) if row.state == MASTER else _inet_address(row, row.snapshot.master_address)


def _mac_address(row: InstanceRow) -> bytes | None:
    link = row.node.find_link(row.instance.advert_link or row.instance.interface)
    return None if link is None else link.hardware_address


def _centiseconds(row: InstanceRow, seconds: float) -> int:
    """Return a time for an instance that is backup or master, and 0 for any other."""
    return max(0, round(100 * seconds)) if row.state in _STATES else 0


def _master_reason(row: InstanceRow) -> int:
    """Return why the instance last became master. A member of a sync group has the reason of the member that it followed."""
    if not row.snapshot.became_master:
        return _NOT_MASTER
    cause = _takeover_cause(row.snapshot)
    if cause == ReasonKind.WITH_GROUP and (group := row.group) is not None:
        members = (member for member in row.node.vrrp.latest.snapshot.instances if member.name in group.members)
        cause = next((cause for cause in map(_takeover_cause, members) if cause != ReasonKind.WITH_GROUP), cause)
    return _MASTER_REASONS.get(cause, _MASTER_NO_RESPONSE)


def _takeover_cause(snapshot: InstanceSnapshot) -> str:
    reason = snapshot.why if snapshot.state == VrrpState.MASTER else snapshot.took_over
    return reason.kind if isinstance(reason, Reason) else ""


def _protocol_error(row: InstanceRow) -> int:
    last = row.snapshot.dropped
    return 0 if last is None else PROTOCOL_ERRORS.get(last.reason, 0)


def _router_counters(
    prefix: str, syntax: Syntax, rows: Callable[[NodeState], Mapping[Oid, InstanceRow]]
) -> Iterable[Column[NodeState]]:
    def total(node: NodeState, reason: AdvertDropReason) -> int:
        return sum(row.snapshot.refused.get(reason, 0) for row in rows(node).values())

    def unknown_vrids(node: NodeState) -> int:
        return node.vrrp.latest.snapshot.unknown_adverts.get(AdvertDropReason.UNKNOWN_VIRTUAL_ROUTER, 0)

    return (
        Column(1, f"{prefix}RouterChecksumErrors", syntax, lambda node: total(node, AdvertDropReason.CHECKSUM)),
        Column(2, f"{prefix}RouterVersionErrors", syntax, lambda node: total(node, AdvertDropReason.VERSION)),
        Column(3, f"{prefix}RouterVrIdErrors", syntax, unknown_vrids),
    )


def _drop_counter(number: int, name: str, syntax: Syntax, counter: str) -> Column[InstanceRow]:
    return Column(number, name, syntax, lambda row: dropped(row.snapshot, counter))


V2_OPERATIONS: Final = Table[InstanceRow]((*RFC2787, 1, 3, 1), Source.VRRP, rfc2787_rows, (
    Column(2, "vrrpOperVirtualMacAddr", STRING, _mac_address),
    Column(3, "vrrpOperState", INTEGER, lambda row: _STATES.get(row.state, _INITIALIZE)),
    Column(4, "vrrpOperAdminState", INTEGER, lambda _: _ACTIVE),
    Column(5, "vrrpOperPriority", INTEGER, lambda row: row.instance.priority),
    Column(6, "vrrpOperIpAddrCount", INTEGER, lambda row: len(row.instance.addresses)),
    Column(7, "vrrpOperMasterIpAddr", Syntax.IP_ADDRESS, _master_address),
    Column(8, "vrrpOperPrimaryIpAddr", Syntax.IP_ADDRESS, own_address),
    Column(9, "vrrpOperAuthType", INTEGER, lambda row: authentication_type(row.instance) + 1),
    Column(11, "vrrpOperAdvertisementInterval", INTEGER, lambda row: round(row.instance.advert_interval_s)),
    Column(12, "vrrpOperPreemptMode", INTEGER, lambda row: truth(row.instance.preempt)),
    Column(
        13, "vrrpOperVirtualRouterUpTime", Syntax.TIME_TICKS,
        lambda row: _centiseconds(row, row.snapshot.since_at - row.node.started_at),
    ),
    Column(14, "vrrpOperProtocol", INTEGER, lambda _: _ACTIVE),
    Column(15, "vrrpOperRowStatus", INTEGER, lambda _: _ACTIVE),
))  # fmt: skip
RFC2787_TABLES: Final[tuple[Table[Any], ...]] = (
    Table[NodeState]((*RFC2787, 1), Source.CONFIGURATION, scalars, (
        Column(1, "vrrpNodeVersion", INTEGER, lambda _: 2),
        Column(2, "vrrpNotificationCntl", INTEGER, lambda node: truth(node.snmp.traps)),
    )),
    V2_OPERATIONS,
    Table[None]((*RFC2787, 1, 4, 1), Source.VRRP, lambda node: _address_rows(rfc2787_rows(node)), (
        Column(2, "vrrpAssoIpAddrRowStatus", INTEGER, lambda _: _ACTIVE),
    )),
    Table[NodeState]((*RFC2787, 2), Source.VRRP, scalars, (*_router_counters("vrrp", COUNTER32, rfc2787_rows),)),
    Table[InstanceRow]((*RFC2787, 2, 4, 1), Source.VRRP, rfc2787_rows, (
        Column(1, "vrrpStatsBecomeMaster", COUNTER32, lambda row: row.snapshot.became_master),
        Column(2, "vrrpStatsAdvertiseRcvd", COUNTER32, lambda row: row.snapshot.adverts_received),
        _drop_counter(3, "vrrpStatsAdvertiseIntervalErrors", COUNTER32, "advert_interval_err"),
        _drop_counter(4, "vrrpStatsAuthFailures", COUNTER32, "auth_failure"),
        _drop_counter(5, "vrrpStatsIpTtlErrors", COUNTER32, "ip_ttl_err"),
        Column(6, "vrrpStatsPriorityZeroPktsRcvd", COUNTER32, lambda row: row.snapshot.priority_zero_received),
        Column(7, "vrrpStatsPriorityZeroPktsSent", COUNTER32, lambda row: row.snapshot.priority_zero_sent),
        _drop_counter(8, "vrrpStatsInvalidTypePktsRcvd", COUNTER32, "invalid_type_rcvd"),
        Column(9, "vrrpStatsAddressListErrors", COUNTER32, lambda row: row.snapshot.address_list_mismatches),
        _drop_counter(10, "vrrpStatsInvalidAuthType", COUNTER32, "invalid_authtype"),
        _drop_counter(11, "vrrpStatsAuthTypeMismatch", COUNTER32, "authtype_mismatch"),
        _drop_counter(12, "vrrpStatsPacketLengthErrors", COUNTER32, "packet_len_err"),
    )),
)  # fmt: skip

V3_OPERATIONS: Final = Table[InstanceRow]((*RFC6527, 1, 1, 1, 1), Source.VRRP, rfc6527_rows, (
    Column(3, "vrrpv3OperationsMasterIpAddr", STRING, _master_address),
    Column(4, "vrrpv3OperationsPrimaryIpAddr", STRING, own_address),
    Column(5, "vrrpv3OperationsVirtualMacAddr", STRING, _mac_address),
    Column(6, "vrrpv3OperationsStatus", INTEGER, lambda row: _STATES.get(row.state, _INITIALIZE)),
    Column(7, "vrrpv3OperationsPriority", GAUGE, lambda row: row.instance.priority),
    Column(8, "vrrpv3OperationsAddrCount", INTEGER, lambda row: len(row.instance.addresses)),
    Column(9, "vrrpv3OperationsAdvInterval", INTEGER, lambda row: round(100 * row.instance.advert_interval_s)),
    Column(10, "vrrpv3OperationsPreemptMode", INTEGER, lambda row: truth(row.instance.preempt)),
    Column(11, "vrrpv3OperationsAcceptMode", INTEGER, lambda row: truth(row.instance.accept)),
    Column(12, "vrrpv3OperationsUpTime", Syntax.TIME_TICKS, lambda row: _centiseconds(row, time.time() - row.snapshot.since_at)),
    Column(13, "vrrpv3OperationsRowStatus", INTEGER, lambda _: _ACTIVE),
))  # fmt: skip
V3_STATISTICS: Final = Table[InstanceRow]((*RFC6527, 1, 2, 5, 1), Source.VRRP, rfc6527_rows, (
    Column(1, "vrrpv3StatisticsMasterTransitions", COUNTER32, lambda row: row.snapshot.became_master),
    Column(2, "vrrpv3StatisticsNewMasterReason", INTEGER, _master_reason),
    Column(3, "vrrpv3StatisticsRcvdAdvertisements", COUNTER64, lambda row: row.snapshot.adverts_received),
    _drop_counter(4, "vrrpv3StatisticsAdvIntervalErrors", COUNTER64, "advert_interval_err"),
    _drop_counter(5, "vrrpv3StatisticsIpTtlErrors", COUNTER64, "ip_ttl_err"),
    Column(6, "vrrpv3StatisticsProtoErrReason", INTEGER, _protocol_error),
    Column(7, "vrrpv3StatisticsRcvdPriZeroPackets", COUNTER64, lambda row: row.snapshot.priority_zero_received),
    Column(8, "vrrpv3StatisticsSentPriZeroPackets", COUNTER64, lambda row: row.snapshot.priority_zero_sent),
    _drop_counter(9, "vrrpv3StatisticsRcvdInvalidTypePackets", COUNTER64, "invalid_type_rcvd"),
    Column(10, "vrrpv3StatisticsAddressListErrors", COUNTER64, lambda row: row.snapshot.address_list_mismatches),
    _drop_counter(11, "vrrpv3StatisticsPacketLengthErrors", COUNTER64, "packet_len_err"),
    Column(12, "vrrpv3StatisticsRowDiscontinuityTime", Syntax.TIME_TICKS, lambda _: 0),
    Column(13, "vrrpv3StatisticsRefreshRate", GAUGE, lambda row: round(1000 * row.instance.advert_interval_s)),
))  # fmt: skip
RFC6527_TABLES: Final[tuple[Table[Any], ...]] = (
    V3_OPERATIONS,
    Table[None]((*RFC6527, 1, 1, 2, 1), Source.VRRP, lambda node: _address_rows(rfc6527_rows(node)), (
        Column(2, "vrrpv3AssociatedIpAddrRowStatus", INTEGER, lambda _: _ACTIVE),
    )),
    Table[NodeState]((*RFC6527, 1, 2), Source.VRRP, scalars, (
        *_router_counters("vrrpv3", COUNTER64, rfc6527_rows),
        Column(4, "vrrpv3GlobalStatisticsDiscontinuityTime", Syntax.TIME_TICKS, lambda _: 0),
    )),
    V3_STATISTICS,
)  # fmt: skip
