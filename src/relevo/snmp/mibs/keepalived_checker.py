"""The ``check`` subtree of KEEPALIVED-MIB: virtual server groups, virtual servers, real servers and connection sync.

A virtual server with a group has one snapshot for each member of the group. Its row, and those of its real servers, report the
sums. As in keepalived, a server counts as up if it passes its checks, whatever its weight.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from operator import attrgetter
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from relevo.fsm.server_health import MAX_WEIGHT
from relevo.model import Endpoint, Forwarding, Protocol, RealServer, SyncDaemon, Tunnel, TunnelChecksum, TunnelKind, VirtualServer
from relevo.model.discovery import ANY
from relevo.model.service_table import client_mask
from relevo.model.snapshot import BalancerSnapshot, ServerSnapshot, ServiceSnapshot
from relevo.model.snmp import GroupLine, ServerSettings
from relevo.observe.keepalived_dumps import effective_weight
from relevo.snmp.changes import Change, SetWeight
from relevo.snmp.mibs.keepalived_global import scalars
from relevo.snmp.mibs.values import (
    COUNTER32,
    COUNTER64,
    GAUGE,
    INTEGER,
    KEEPALIVED,
    STRING,
    address_type,
    command,
    microseconds,
    numbered,
    packed,
    script_path,
    truth,
)
from relevo.snmp.node_state import NodeState
from relevo.snmp.tables import SCALAR, Column, Source, Table
from relevo.wire.agentx import Oid, Syntax

CHECK: Final = (*KEEPALIVED, 3)
_SCHEDULERS: Final = ("rr", "wrr", "lc", "wlc", "lblc", "lblcr", "dh", "sh", "sed", "nq", "fo", "ovf", "mh", "twos")
"""The values of ``virtualServerLoadBalancingAlgo``, from 1."""
_UNKNOWN_SCHEDULER: Final = 99
_SCHEDULER_FLAGS: Final = {
    1: {"flag-1", "sh-fallback", "mh-fallback"},
    2: {"flag-2", "sh-port", "mh-port"},
    3: {"flag-3"},
}
"""The names of each IPVS scheduler flag."""
PROTOCOLS: Final = {Protocol.TCP: 1, Protocol.UDP: 2, Protocol.SCTP: 3}
_FORWARDING: Final = {Forwarding.NAT: 1, Forwarding.DR: 2, Forwarding.TUN: 3}
_TUNNELS: Final = {TunnelKind.IPIP: 1, TunnelKind.GUE: 2, TunnelKind.GRE: 3}
_CHECKSUMS: Final = {TunnelChecksum.NONE: 1, TunnelChecksum.PLAIN: 2, TunnelChecksum.REMOTE: 3}
_COUNTERS: Final = {
    "connections": ("Conns", GAUGE, "Cps"),
    "packets_in": ("InPkts", COUNTER32, "InPPS"),
    "packets_out": ("OutPkts", COUNTER32, "OutPPS"),
    "bytes_in": ("InBytes", COUNTER64, "InBPS"),
    "bytes_out": ("OutBytes", COUNTER64, "OutBPS"),
}
"""For each field of ``Traffic``, in column order: the name and the syntax of its total, and the name of its rate."""


class TrafficRow(msgspec.Struct, kw_only=True, gc=False):
    """The snapshots of a virtual or real server, and the files that its scripts run."""

    snapshots: Sequence[Any] = ()
    program_files: Mapping[str, str | None] = {}

    def total(self, counter: str) -> int:
        return sum(map(attrgetter(counter), self.snapshots))

    def rate(self, counter: str) -> int:
        """Return 0 for a rate that is not measured, because the MIB has no value for that."""
        return round(sum(getattr(each.rates, counter) or 0 for each in self.snapshots if each.rates))


class ServiceRow(TrafficRow, kw_only=True):
    service: VirtualServer
    settings: ServerSettings
    snapshots: Sequence[ServiceSnapshot] = ()
    plane_works: bool = True

    @property
    def forwarding(self) -> tuple[Forwarding, Tunnel]:
        return self.service.forwarding, self.service.tunnel

    @property
    def single_endpoint(self) -> Endpoint | None:
        return None if self.service.group or self.service.mark else self.service.endpoint


class ServerRow(TrafficRow, kw_only=True):
    server: RealServer
    settings: ServerSettings
    snapshots: Sequence[ServerSnapshot] = ()
    service_name: str = ""
    is_sorry: bool = False
    is_replaced: bool = False
    """Whether the sorry server is in use instead of the real servers."""

    @property
    def forwarding(self) -> tuple[Forwarding, Tunnel]:
        return self.server.forwarding, self.server.tunnel


# -- rows --------------------------------------------------------------------------------------------------------------


def _by_name(snapshot: BalancerSnapshot) -> dict[str, list[ServiceSnapshot]]:
    services: dict[str, list[ServiceSnapshot]] = defaultdict(list)
    for service in snapshot.services:
        services[service.name].append(service)
    return services


def _service_rows(node: NodeState) -> dict[Oid, ServiceRow]:
    """Return the virtual servers that the balancer has reported, numbered in configuration order."""
    balancer = node.balancer.latest.snapshot
    snapshots = _by_name(balancer)
    settings = {written.name: written for written in node.snmp.servers}
    return {
        index: ServiceRow(
            service=service,
            settings=settings[service.name],
            snapshots=snapshots[service.name],
            program_files=node.program_files,
            plane_works=not balancer.plane_error,
        )
        for index, service in numbered(node.configuration.virtual_servers).items()
        if service.name in snapshots
    }


def _server_rows(node: NodeState) -> dict[Oid, ServerRow]:
    settings = {written.name: written for written in node.snmp.servers}
    rows: dict[Oid, ServerRow] = {}
    for index, service_row in _service_rows(node).items():
        servers = numbered(_servers_of(service_row, settings), index)
        rows.update({index: row for index, row in servers.items() if row.snapshots or row.is_sorry})
    return rows


def _servers_of(parent: ServiceRow, settings: dict[str, ServerSettings]) -> Iterable[ServerRow]:
    """Yield the sorry server first, as keepalived does. It has a row even while it is not in the data plane."""
    service, is_replaced = parent.service, parent.snapshots[0].uses_sorry_server
    snapshots = _by_endpoint(parent.snapshots)

    def row(server: RealServer, written: ServerSettings, *, is_sorry: bool = False) -> ServerRow:
        states = snapshots.get((server.endpoint.address, server.endpoint.port), ())
        return ServerRow(
            server=server,
            service_name=service.name,
            settings=written,
            snapshots=states,
            is_sorry=is_sorry,
            is_replaced=is_replaced,
            program_files=parent.program_files,
        )

    if service.sorry_server is not None:
        forwarding, tunnel = (service.sorry_forwarding, service.sorry_tunnel) if service.sorry_forwarding else parent.forwarding
        sorry = RealServer(endpoint=service.sorry_server, forwarding=forwarding, tunnel=tunnel, smtp_alert=False)
        yield row(sorry, ServerSettings(name=""), is_sorry=True)
    inherited = replace(parent.settings, snmp_name="", virtualhost="")
    for server in service.real_servers:
        yield row(server, settings.get(f"{service.name} {ANY.address if server.source else server.endpoint}", inherited))


def _by_endpoint(services: Iterable[ServiceSnapshot]) -> dict[tuple[str, int], list[ServerSnapshot]]:
    """Index servers by address and port. A server that is declared without a port has that of each member of a group."""
    servers: dict[tuple[str, int], list[ServerSnapshot]] = defaultdict(list)
    for service in services:
        for server in service.servers:
            servers[server.address, server.port].append(server)
            if service.group and server.port and server.port == service.port and not service.last_port:
                servers[server.address, 0].append(server)
    return servers


def _group_names(node: NodeState) -> dict[Oid, str]:
    return numbered(dict.fromkeys(line.group for line in node.snmp.group_lines))


def _group_member_rows(node: NodeState) -> dict[Oid, GroupLine]:
    """Within a group, keepalived lists the firewall marks before the addresses."""
    lines: dict[str, list[GroupLine]] = defaultdict(list)
    for line in sorted(node.snmp.group_lines, key=lambda line: not line.mark):
        lines[line.group].append(line)
    return {index: line for parent, name in _group_names(node).items() for index, line in numbered(lines[name], parent).items()}


def _sync_daemon_rows(node: NodeState) -> dict[Oid, SyncDaemon]:
    daemon = node.configuration.global_defs.lvs_sync_daemon
    if daemon is None:
        return {}
    vrids = (instance.virtual_router_id for instance in node.configuration.vrrp_instances if instance.name == daemon.instance)
    return {SCALAR: daemon if daemon.sync_id is not None else replace(daemon, sync_id=next(vrids, 0))}


# -- values ------------------------------------------------------------------------------------------------------------


def _is_range(line: GroupLine) -> bool:
    return line.last_address != line.first.address


def _member_address_type(line: GroupLine) -> int | None:
    return None if line.mark else address_type(line.first.address)


def _member_address(line: GroupLine) -> bytes | None:
    return None if line.mark or _is_range(line) else packed(line.first.address)


def _scheduler(row: ServiceRow) -> int:
    return _SCHEDULERS.index(row.service.scheduler) + 1 if row.service.scheduler in _SCHEDULERS else _UNKNOWN_SCHEDULER


def _has_flag(row: ServiceRow, number: int) -> int:
    return truth(_SCHEDULER_FLAGS[number].intersection(row.service.scheduler_flags))


def _is_installed(row: ServiceRow) -> bool:
    """A service without servers does not listen on the proxy data plane, which is not a failure."""
    cannot_listen = any(state.listen_error and any(server.in_plane for server in state.servers) for state in row.snapshots)
    return row.plane_works and not row.snapshots[0].awaiting_checks and not cannot_listen


def _weight(row: ServerRow) -> int:
    return effective_weight(row.snapshots[0], row.is_replaced)


def _set_weight(row: ServerRow, value: int) -> Change | None:
    weight = None if value == row.server.weight else value
    return SetWeight(row.service_name, str(row.server.endpoint), weight) if 0 <= value <= MAX_WEIGHT else None


def _netmask(row: ServiceRow) -> bytes | None:
    if ":" in row.service.endpoint.address:
        return None
    return client_mask(row.service, 32).to_bytes(4)


def _prefix_length(row: ServiceRow) -> int | None:
    """For single clients, keepalived reports all 32 bits set, also for IPv4 groups and firewall marks."""
    ipv6, length = ":" in row.service.endpoint.address, row.service.persistence_granularity
    if length == (128 if ipv6 else 32) and (ipv6 or row.single_endpoint is None):
        return 0xFFFFFFFF
    return length if ipv6 else None


def _unless_sorry(read: Callable[[ServerRow], int | str | None]) -> Callable[[ServerRow], int | str | None]:
    return lambda row: None if row.is_sorry else read(row)


def _checks_not_run(row: ServerRow) -> int:
    return 0 if row.is_sorry else sum(check.last_at is None for check in row.snapshots[0].checks)


def _traffic_columns(prefix: str, totals: Sequence[int], first_64: int, first_rate_64: int) -> Iterator[Column[Any]]:
    """Declare the columns ``totals`` and the rates that follow them.

    The 64-bit totals and the halves of the 64-bit rates start at ``first_64``, and the whole 64-bit rates at ``first_rate_64``.
    """

    def total(counter: str, syntax: Syntax) -> Callable[[TrafficRow], int]:
        """keepalived lets a total wrap around even if it is a gauge in the MIB."""
        return lambda row: row.total(counter) & 0xFFFFFFFF if syntax is GAUGE else row.total(counter)

    def rate(counter: str, shift: int = 0, bits: int = 32) -> Callable[[TrafficRow], int]:
        return lambda row: (row.rate(counter) >> shift) % 2**bits

    for offset, (counter, (name, syntax, rate_name)) in enumerate(_COUNTERS.items()):
        yield Column(totals[offset], f"{prefix}Stats{name}", syntax, total(counter, syntax))
        if syntax is not COUNTER64:
            yield Column(first_64 + offset, f"{prefix}Stats{name}64", COUNTER64, total(counter, COUNTER64))
        yield Column(totals[-1] + 1 + offset, f"{prefix}Rate{rate_name}", GAUGE, rate(counter))
        yield Column(first_64 + 3 + 2 * offset, f"{prefix}Rate{rate_name}Low", GAUGE, rate(counter))
        yield Column(first_64 + 4 + 2 * offset, f"{prefix}Rate{rate_name}High", GAUGE, rate(counter, 32))
        yield Column(first_rate_64 + offset, f"{prefix}Rate{rate_name}64", COUNTER64, rate(counter, bits=64))


def _tunnel_columns(prefix: str, first: int) -> tuple[Column[Any], ...]:
    def column(offset: int, name: str, syntax: Syntax, read: Callable[[Tunnel], int | None]) -> Column[ServiceRow | ServerRow]:
        def value(row: ServiceRow | ServerRow) -> int | None:
            method, tunnel = row.forwarding
            return read(tunnel) if method is Forwarding.TUN else None

        return Column(first + offset, prefix + name, syntax, value)

    return (
        column(0, "TunnelType", INTEGER, lambda tunnel: _TUNNELS[tunnel.kind]),
        column(1, "TunnelPort", GAUGE, lambda tunnel: tunnel.port if tunnel.kind is TunnelKind.GUE else None),
        column(2, "TunnelCsum", INTEGER, lambda tunnel: None if tunnel.kind is TunnelKind.IPIP else _CHECKSUMS[tunnel.checksum]),
    )


# -- tables ------------------------------------------------------------------------------------------------------------

SERVICES: Final = Table[ServiceRow]((*CHECK, 3, 1), Source.VIRTUAL_SERVERS, _service_rows, (
    Column(2, "virtualServerType", INTEGER, lambda row: 3 if row.service.group else 1 if row.service.mark else 2),
    Column(3, "virtualServerNameOfGroup", STRING, lambda row: row.service.group or None),
    Column(4, "virtualServerFwMark", GAUGE, lambda row: row.service.mark or None),
    Column(5, "virtualServerAddrType", INTEGER, lambda row: address_type(row.service.endpoint.address)),
    Column(6, "virtualServerAddress", STRING, lambda row: packed(row.single_endpoint.address) if row.single_endpoint else None),
    Column(7, "virtualServerPort", GAUGE, lambda row: row.single_endpoint.port if row.single_endpoint else None),
    Column(8, "virtualServerProtocol", INTEGER, lambda row: None if row.service.mark else PROTOCOLS[row.service.protocol]),
    Column(9, "virtualServerLoadBalancingAlgo", INTEGER, _scheduler),
    Column(10, "virtualServerLoadBalancingKind", INTEGER, lambda row: _FORWARDING.get(row.service.forwarding)),
    Column(11, "virtualServerStatus", INTEGER, lambda row: truth(_is_installed(row))),
    Column(12, "virtualServerVirtualHost", STRING, lambda row: row.settings.virtualhost or None),
    Column(13, "virtualServerPersist", INTEGER, lambda row: truth(row.service.persistence_timeout_s)),
    Column(14, "virtualServerPersistTimeout", GAUGE, lambda row: row.service.persistence_timeout_s or None),
    Column(15, "virtualServerPersistGranularity", STRING, _netmask),
    Column(16, "virtualServerDelayLoop", GAUGE, lambda row: int(row.settings.delay_loop_s)),
    Column(17, "virtualServerHaSuspend", INTEGER, lambda row: truth(row.service.ha_suspend)),
    Column(18, "virtualServerAlpha", INTEGER, lambda row: truth(row.service.alpha)),
    Column(19, "virtualServerOmega", INTEGER, lambda row: truth(row.service.omega)),
    Column(20, "virtualServerRealServersTotal", GAUGE, lambda row: row.snapshots[0].server_count),
    Column(21, "virtualServerRealServersUp", GAUGE, lambda row: sum(server.up for server in row.snapshots[0].real_servers)),
    Column(22, "virtualServerQuorum", GAUGE, lambda row: row.service.quorum),
    Column(23, "virtualServerQuorumStatus", INTEGER, lambda row: truth(row.snapshots[0].up)),
    Column(24, "virtualServerQuorumUp", STRING, lambda row: command(row.service.quorum_up)),
    Column(25, "virtualServerQuorumDown", STRING, lambda row: command(row.service.quorum_down)),
    Column(26, "virtualServerHysteresis", GAUGE, lambda row: row.service.hysteresis),
    *_traffic_columns("virtualServer", (27, 28, 29, 30, 31), 38, 74),
    Column(37, "virtualServerOPS", INTEGER, lambda row: truth(row.service.one_packet)),
    Column(51, "virtualServerPersistGranularity6", GAUGE, _prefix_length),
    Column(52, "virtualServerHashed", INTEGER, lambda _: truth(False)),
    Column(53, "virtualServerSHFallback", INTEGER, lambda row: _has_flag(row, 1)),
    Column(54, "virtualServerSHPort", INTEGER, lambda row: _has_flag(row, 2)),
    Column(55, "virtualServerSched3", INTEGER, lambda row: _has_flag(row, 3)),
    Column(56, "virtualServerActionWhenDown", INTEGER, lambda row: truth(not row.settings.inhibit_on_failure)),
    Column(57, "virtualServerRetry", GAUGE, lambda row: row.settings.retry),
    Column(58, "virtualServerDelayBeforeRetry", GAUGE, lambda row: int(row.settings.delay_before_retry_s)),
    Column(59, "virtualServerWarmup", GAUGE, lambda row: int(row.settings.warmup_s)),
    Column(60, "virtualServerWeight", INTEGER, lambda row: row.settings.weight),
    Column(61, "virtualServerSmtpAlert", INTEGER, lambda row: truth(row.service.smtp_alert)),
    Column(62, "virtualServerMHFallback", INTEGER, lambda row: _has_flag(row, 1)),
    Column(63, "virtualServerMHPort", INTEGER, lambda row: _has_flag(row, 2)),
    Column(64, "virtualServerDelayLoopUsec", GAUGE, lambda row: microseconds(row.settings.delay_loop_s)),
    Column(65, "virtualServerDelayBeforeRetrUsec", GAUGE, lambda row: microseconds(row.settings.delay_before_retry_s)),
    Column(66, "virtualServerWarmupUsec", GAUGE, lambda row: microseconds(row.settings.warmup_s)),
    Column(67, "virtualServerConnTimeoutUsec", GAUGE, lambda row: microseconds(row.settings.connect_timeout_s)),
    *_tunnel_columns("virtualServer", 68),
    Column(71, "virtualServerName", STRING, lambda row: row.settings.snmp_name or None),
    Column(72, "virtualServerQuorumUpPath", STRING, lambda row: script_path(row.service.quorum_up, row.program_files)),
    Column(73, "virtualServerQuorumDownPath", STRING, lambda row: script_path(row.service.quorum_down, row.program_files)),
))  # fmt: skip
SERVERS: Final = Table[ServerRow]((*CHECK, 4, 1), Source.REAL_SERVERS, _server_rows, (
    Column(2, "realServerType", INTEGER, lambda row: truth(not row.is_sorry)),
    Column(3, "realServerAddrType", INTEGER, lambda row: address_type(row.server.endpoint.address)),
    Column(4, "realServerAddress", STRING, lambda row: packed(row.server.endpoint.address)),
    Column(5, "realServerPort", GAUGE, lambda row: row.server.endpoint.port or row.settings.port),
    Column(6, "realServerStatus", INTEGER, _unless_sorry(lambda row: truth(row.snapshots[0].up))),
    Column(7, "realServerWeight", INTEGER, _unless_sorry(_weight), _set_weight),
    Column(8, "realServerUpperConnectionLimit", GAUGE, lambda row: row.server.upper_threshold or None),
    Column(9, "realServerLowerConnectionLimit", GAUGE, lambda row: row.server.lower_threshold or None),
    Column(10, "realServerActionWhenDown", INTEGER, _unless_sorry(lambda row: truth(not row.server.inhibit_on_failure))),
    Column(11, "realServerNotifyUp", STRING, lambda row: command(row.server.notify_up)),
    Column(12, "realServerNotifyDown", STRING, lambda row: command(row.server.notify_down)),
    Column(13, "realServerFailedChecks", GAUGE, _unless_sorry(lambda row: sum(not each.up for each in row.snapshots[0].checks))),
    Column(15, "realServerStatsActiveConns", GAUGE, lambda row: row.total("active")),
    Column(16, "realServerStatsInactiveConns", GAUGE, lambda row: row.total("inactive")),
    Column(17, "realServerStatsPersistentConns", GAUGE, lambda row: row.total("persistent")),
    *_traffic_columns("realServer", (14, 18, 19, 20, 21), 27, 58),
    Column(40, "realServerForwardingMethod", INTEGER, lambda row: _FORWARDING.get(row.server.forwarding)),
    Column(41, "realServerVirtualHost", STRING, lambda row: row.settings.virtualhost or None),
    Column(42, "realServerAlpha", INTEGER, lambda row: truth(row.settings.alpha)),
    Column(43, "realServerRetry", GAUGE, lambda row: row.settings.retry),
    Column(44, "realServerDelayBeforeRetry", GAUGE, lambda row: int(row.settings.delay_before_retry_s)),
    Column(45, "realServerWarmup", GAUGE, lambda row: int(row.settings.warmup_s)),
    Column(46, "realServerDelayLoop", GAUGE, lambda row: int(row.settings.delay_loop_s)),
    Column(47, "realServerSmtpAlert", INTEGER, lambda row: truth(row.server.smtp_alert)),
    Column(48, "realServerDelayBeforeRetryUsec", GAUGE, lambda row: microseconds(row.settings.delay_before_retry_s)),
    Column(49, "realServerWarmupUsec", GAUGE, lambda row: microseconds(row.settings.warmup_s)),
    Column(50, "realServerDelayLoopUsec", GAUGE, lambda row: microseconds(row.settings.delay_loop_s)),
    Column(51, "realServerConnTimeoutUsec", GAUGE, lambda row: microseconds(row.settings.connect_timeout_s)),
    *_tunnel_columns("realServer", 52),
    Column(55, "realServerName", STRING, lambda row: row.settings.snmp_name or None),
    Column(56, "realServerNotifyUpPath", STRING, lambda row: script_path(row.server.notify_up, row.program_files)),
    Column(57, "realServerNotifyDownPath", STRING, lambda row: script_path(row.server.notify_down, row.program_files)),
    Column(63, "realServerNotRunCheckers", GAUGE, _checks_not_run),
))  # fmt: skip
TABLES: Final[tuple[Table[Any], ...]] = (
    Table[str]((*CHECK, 1, 1), Source.CONFIGURATION, _group_names, (
        Column(2, "virtualServerGroupName", STRING, lambda name: name),
    )),
    Table[GroupLine]((*CHECK, 2, 1), Source.CONFIGURATION, _group_member_rows, (
        Column(2, "virtualServerGroupMemberType", INTEGER, lambda line: 1 if line.mark else 3 if _is_range(line) else 2),
        Column(3, "virtualServerGroupMemberFwMark", GAUGE, lambda line: line.mark or None),
        Column(4, "virtualServerGroupMemberAddrType", INTEGER, _member_address_type),
        Column(5, "virtualServerGroupMemberAddress", STRING, _member_address),
        Column(6, "virtualServerGroupMemberAddr1", STRING, lambda line: packed(line.first.address) if _is_range(line) else None),
        Column(7, "virtualServerGroupMemberAddr2", STRING, lambda line: packed(line.last_address) if _is_range(line) else None),
        Column(8, "virtualServerGroupMemberPort", GAUGE, lambda line: None if line.mark else line.first.port),
    )),
    SERVICES,
    SERVERS,
    Table[NodeState]((*CHECK, 6), Source.CONFIGURATION, scalars, (
        Column(1, "lvsSyncDaemonEnabled", INTEGER, lambda node: truth(node.configuration.global_defs.lvs_sync_daemon)),
    )),
    Table[SyncDaemon]((*CHECK, 6), Source.CONFIGURATION, _sync_daemon_rows, (
        Column(2, "lvsSyncDaemonInterface", STRING, lambda daemon: daemon.interface),
        Column(3, "lvsSyncDaemonVrrpInstance", STRING, lambda daemon: daemon.instance or None),
        Column(4, "lvsSyncDaemonSyncId", INTEGER, lambda daemon: daemon.sync_id),
        Column(5, "lvsSyncDaemonMaxLen", INTEGER, lambda daemon: daemon.max_length),
        Column(6, "lvsSyncDaemonPort", INTEGER, lambda daemon: daemon.port),
        Column(7, "lvsSyncDaemonTTL", INTEGER, lambda daemon: daemon.ttl),
        Column(8, "lvsSyncDaemonMcastGroupAddrType", INTEGER, lambda daemon: address_type(daemon.group)),
        Column(9, "lvsSyncDaemonMcastGroupAddrValue", STRING, lambda daemon: packed(daemon.group)),
    )),
    Table[NodeState]((*CHECK, 7), Source.CONFIGURATION, scalars, (
        Column(1, "lvsTimeoutTcp", INTEGER, lambda node: node.configuration.global_defs.lvs_timeouts.tcp_s or None),
        Column(2, "lvsTimeoutTcpFin", INTEGER, lambda node: node.configuration.global_defs.lvs_timeouts.tcp_fin_s or None),
        Column(3, "lvsTimeoutUdp", INTEGER, lambda node: node.configuration.global_defs.lvs_timeouts.udp_s or None),
    )),
)  # fmt: skip
