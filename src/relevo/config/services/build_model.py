"""Builds the virtual servers of the model from their ``virtual_server`` blocks.

``_service`` builds one service: ``members_of`` finds its addresses and marks, ``build_real_servers`` builds its real servers, and the rest
derives the settings that depend on several lines. ``_ServiceTable`` then resolves conflicts between services. An invalid service
is reported and skipped; the others are still used.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import msgspec

from relevo.config.global_defs.keywords import EXTENSIONS
from relevo.config.language.argument_cursor import Cursor, Rejected
from relevo.config.language.block_values import Fields
from relevo.config.language.inheritance import NO_BLOCKS, EnclosingBlocks
from relevo.config.services.build_real_servers import (
    KEEPS_PORT,
    MIXED_VERSIONS_HINT,
    discovered,
    distribute_checks,
    inherited_port,
    may_mix_ip_versions,
    real_servers,
    with_both_blocks,
)
from relevo.config.services.checkers.smtp import SMTP_CHECK
from relevo.config.services.checks import CHECKS
from relevo.config.services.discovery import DISCOVER
from relevo.config.services.flood_protection import flood_protection_settings
from relevo.config.services.forwarding import Method
from relevo.config.services.groups import Group, Member
from relevo.config.services.keywords import (
    FAILOVER_KEYWORDS,
    HA_SUSPEND,
    HYSTERESIS,
    IP_FAMILY,
    KIND,
    LOCAL_GROUP,
    MAX_LEAVING,
    METHOD,
    ONE_PACKET,
    PASSIVE_CHECK,
    PROTOCOL,
    QUORUM,
    REAL_SERVERS,
    RESET_CONNECTIONS,
    SINGLE_WRITER,
    SORRY_METHOD,
    SORRY_SERVER,
    endpoint_of,
)
from relevo.config.services.persistence import persistence, persistence_engine
from relevo.config.text.diagnostics import Diagnostics, Severity
from relevo.config.text.parse_tree import Statement
from relevo.config.text.position import DeclarationSite, PositionIndex
from relevo.model import Endpoint, Forwarding, Protocol, RealServer, ServiceKey, Tunnel, VirtualServer
from relevo.model.discovery import ANY, Discovery, Source, SourceKind
from relevo.model.port_ranges import KeyIndex
from relevo.model.services import QuorumBlock, has_backups

MAX_NAMED_RANGES: Final = 3
"""Maximum number of port ranges in the label of a service, which appears in each of its log lines."""


def services(
    blocks: Sequence[Fields],
    defaults: Fields,
    groups: Mapping[str, Group],
    local_groups: Mapping[str, Group],
    positions: PositionIndex,
) -> tuple[tuple[VirtualServer, ...], dict[str, Fields]]:
    """Return the usable services, and the first block of each by its name.

    ``groups`` are the ``virtual_server_group``s by name, ``local_groups`` those for FULLNAT.
    """
    used: dict[str, Fields] = {}
    table = _ServiceTable()
    service_enclosing = server_enclosing = NO_BLOCKS.with_block(defaults)
    for fields in blocks:
        fields.enclosing = service_enclosing
        if not defaults.effective(EXTENSIONS):
            fields.setdefault(PASSIVE_CHECK.key, False)
        if not server_enclosing.is_reusable_for(fields):  # many services can share the settings that their servers inherit
            server_enclosing = service_enclosing.with_block(fields)
        declared = _service(fields, server_enclosing, groups, local_groups)
        service = None if declared is None else table.add(declared, fields)
        if service is not None:
            positions.record(_positions(fields, service))
            used.setdefault(service.name, fields)
    return tuple(table.by_declared_keys.values()), used


# -- conflicts between services ------------------------------------------------------------------------------------------


class _ServiceTable:
    """The services built so far. The data plane looks up a service by key (an address or a mark), so keys must be unique.

    Of two services with the same port, the first in the file gets it.
    """

    def __init__(self) -> None:
        self.by_declared_keys: dict[frozenset[ServiceKey], VirtualServer] = {}
        self._declarations: dict[frozenset[ServiceKey], list[VirtualServer]] = {}
        self._owners: dict[ServiceKey, str] = {}  # the name of the service that has each key
        self._ports = KeyIndex()  # the same keys, by port
        self._name_collisions: Counter[tuple[str, int]] = Counter()  # counts services per group and mark, to make names unique

    def add(self, service: VirtualServer, fields: Fields) -> VirtualServer | None:
        """Add a service and return it as stored, or ``None`` if all its keys belong to earlier services."""
        keys, head = frozenset(service.keys), (service.group, service.mark)
        if keys in self.by_declared_keys:
            self._declarations[keys].append(service)
            merged = _merged(self.by_declared_keys[keys], service, fields)
            self.by_declared_keys[keys] = msgspec.structs.replace(merged, blocks=_quorum_blocks(self._declarations[keys]))
            return self.by_declared_keys[keys]
        if (service.group or service.mark) and self._name_collisions[head]:
            service = msgspec.structs.replace(service, namesakes=self._name_collisions[head])
        remaining = self._without_conflicts(service, fields)
        if remaining is not None:
            self.by_declared_keys[keys] = remaining
            self._declarations[keys] = [remaining]
            self._owners.update(dict.fromkeys(remaining.keys, remaining.label))
            for key in remaining.keys:
                self._ports.add(key)
            self._name_collisions[head] += 1
        return remaining

    def _without_conflicts(self, service: VirtualServer, fields: Fields) -> VirtualServer | None:
        """Return the service without the ports and marks of other services, or ``None`` if none remain."""
        overlaps = [
            (key, other) for key in service.keys for other in ([key] if key in self._owners else self._ports.overlapping(key))
        ]
        if not overlaps:
            return service
        free = tuple(part for key in service.keys if key not in self._owners for part in self._ports.free_parts(key))
        conflicts = [(key, other) for key, other in overlaps if other.last_port or not key.last_port or not free]
        if conflicts:
            fields.report(Severity.ERROR, "", *self._describe_conflict(service, *conflicts[0], free))
        else:
            key, inside = overlaps[0]
            message = (
                f"{inside} belongs to virtual server {self._owners[inside]}, and is excluded from the range {key.socket_address}"
            )
            fields.report(Severity.NOTE, "", message + (f"; so are {len(overlaps) - 1} more ports" if len(overlaps) > 1 else ""))
        return msgspec.structs.replace(service, endpoint=free[0].endpoint, members=free) if free else None

    def _describe_conflict(
        self, service: VirtualServer, key: ServiceKey, other: ServiceKey, free: Sequence[ServiceKey]
    ) -> tuple[str, str]:
        """Return the message and the hint for a ``key`` of ``service`` that overlaps the ``other`` key of an earlier service."""
        owner, remaining = self._owners[other], sum(len(part.ports) for part in free)
        unit = "ports" if service.has_ranges else "members"
        consequence = f"{service.label} " + (f"serves {remaining} of its {service.port_count} {unit}" if free else "is ignored")
        if key == other:
            return (
                f"{key} already belongs to virtual server {owner}: {consequence}",
                "use each address and mark in only one virtual server",
            )
        message = f"{key} overlaps {other.socket_address} of virtual server {owner}: {consequence}"
        if key.last_port:
            return message, "use each port in only one virtual server"
        return message, "to exclude this port from the range, declare this virtual server before that of the range"


def _merged(first: VirtualServer, second: VirtualServer, fields: Fields) -> VirtualServer:
    """Merge two blocks with the same keys. keepalived has the same result: it adds the service twice and ignores EEXIST."""
    message = f"virtual server {first.label} is declared twice: the real servers of both blocks are merged"
    first = msgspec.structs.replace(first, display_name=first.display_name or second.display_name)
    second = msgspec.structs.replace(second, display_name=second.display_name or first.display_name, namesakes=first.namesakes)
    same_settings = msgspec.structs.replace(second, real_servers=first.real_servers, blocks=first.blocks) == first
    if same_settings:
        fields.report(Severity.NOTE, "", message)
    else:
        message += ", but only the first block's scheduler, persistence and discovery sources apply"
        fields.report(Severity.WARNING, "", message, "put all its real servers in one block")
    if first.sorry_server is None and second.sorry_server is not None:
        first = msgspec.structs.replace(
            first,
            sorry_server=second.sorry_server,
            sorry_server_inhibit=second.sorry_server_inhibit,
            sorry_forwarding=second.sorry_forwarding or second.forwarding,
            sorry_tunnel=second.sorry_tunnel if second.sorry_forwarding else second.tunnel,
        )
    first = msgspec.structs.replace(first, single_writer=first.single_writer or second.single_writer)
    if first.reset_connections is None:
        first = msgspec.structs.replace(first, reset_connections=second.reset_connections)
    servers = {server.endpoint: server for server in first.real_servers}
    for server in second.real_servers:
        listed = servers.setdefault(server.endpoint, server)
        servers[server.endpoint] = with_both_blocks(listed, server) or listed
    return msgspec.structs.replace(first, real_servers=tuple(servers.values()))


def _quorum_blocks(declarations: Sequence[VirtualServer]) -> tuple[QuorumBlock, ...]:
    """Return a quorum for each block of a service; none if the blocks can share one, or use features that need one."""
    if any(each.discovery or each.single_writer or has_backups(each.real_servers) for each in declarations):
        return ()
    blocks = tuple(
        QuorumBlock(
            servers=tuple(server.endpoint for server in each.real_servers),
            quorum=each.quorum,
            hysteresis=each.hysteresis,
            quorum_up=each.quorum_up,
            quorum_down=each.quorum_down,
            sorry_server=each.sorry_server,
            sorry_server_inhibit=each.sorry_server_inhibit,
            sorry_forwarding=(each.sorry_forwarding or each.forwarding) if each.sorry_server else None,
            sorry_tunnel=each.sorry_tunnel if each.sorry_forwarding else each.tunnel,
        )
        for each in declarations
        if each.real_servers
    )
    differ = len({msgspec.structs.replace(block, servers=()) for block in blocks}) > 1
    return blocks if differ else ()


def _positions(fields: Fields, service: VirtualServer) -> Iterator[DeclarationSite]:
    """Yield the source positions of the service's settings, for the diagnostics of later checks."""
    block = ("virtual_server", service.name)
    for keyword in (*fields.origin, ""):
        yield (*block, keyword), *fields.located(keyword)
    servers: list[Fields] = fields.given(REAL_SERVERS, [])
    for server in servers:
        yield (*block, "real_server", endpoint_of(server).address), server.cursor.statement, 1


# -- one service ---------------------------------------------------------------------------------------------------------


def _service(
    fields: Fields, server_enclosing: EnclosingBlocks, groups: Mapping[str, Group], local_groups: Mapping[str, Group]
) -> VirtualServer | None:
    """Build a virtual server from its block. If it is unusable, report that and return ``None``."""
    apply_line_order(fields)
    distribute_checks(fields)
    members = members_of(fields, groups)
    protocol = _protocol(fields)
    if not members:
        return None
    endpoint = members[0].endpoint  # the first member represents a group
    client_ports = {
        port for member in members if not member.mark for port in (member.endpoint.port, member.last_port or member.endpoint.port)
    }
    sources, sorry = fields.given(DISCOVER, ()), fields.given(SORRY_SERVER)
    if not fields.given(REAL_SERVERS) and sorry is None and not sources:
        message = f"virtual server {_describe_header(fields, endpoint)} has no real server: ignored, as in keepalived"
        fields.report(Severity.WARNING if is_empty(fields) else Severity.ERROR, "", message, "add a real_server block")
        return None
    method = fields.effective(KIND)
    sorry_method = fields.given(SORRY_METHOD)
    servers = real_servers(fields, server_enclosing, endpoint, client_ports)
    template = discovered(fields, endpoint, client_ports) if sources else None
    persistence_timeout_s, granularity, netmask = persistence(fields, members)
    sources = _with_ports(sources, None if "mark" in fields else protocol, template)
    primaries = tuple(server for server in servers if not server.backup)
    for key in (keyword.key for keyword in FAILOVER_KEYWORDS if keyword.key in fields and not has_backups(servers)):
        fields.report(Severity.WARNING, key, f"{key} has no effect without backup servers", "add a backup_real_server block")
    quorum, hysteresis = _quorum(fields, () if sources else primaries)
    _report_ineffective_resets(fields, protocol, members, (*servers, template) if template else servers)
    # ``into`` fills every other field from its keyword. Only the values that depend on several lines are passed here.
    return fields.into(
        VirtualServer,
        endpoint=endpoint,
        protocol=protocol,
        mark=fields.get("mark", 0),
        group=fields.get("group", ""),
        members=tuple(member.key(protocol) for member in members) if "group" in fields else (),
        port_ranges=_describe_ranges(members),
        scheduler_flags=tuple(dict.fromkeys(fields.get("scheduler_flags", ()))),
        flood_protection=flood_protection_settings(fields, protocol),
        forwarding=method.forwarding,
        tunnel=method.tunnel,
        local_addresses=_local_addresses(fields, local_groups),
        persistence_timeout_s=persistence_timeout_s,
        persistence_granularity=granularity,
        persistence_netmask=netmask,
        persistence_engine=persistence_engine(fields, persistence_timeout_s),
        quorum=quorum,
        hysteresis=hysteresis,
        sorry_server=sorry and _sorry_server(fields, sorry, endpoint, client_ports),
        sorry_forwarding=None if sorry_method is None else sorry_method.forwarding,
        sorry_tunnel=Tunnel() if sorry_method is None else sorry_method.tunnel,
        real_servers=servers,
        discovery=_discovery(fields, sources) if sources else None,
        discovered=template,
        **_disable_inapplicable_flags(fields, protocol, members),
    )


def _sorry_server(fields: Fields, declared: Endpoint, service: Endpoint, client_ports: set[int]) -> Endpoint | None:
    """Return the destination of the sorry server's packets. With DR and TUN that is the service's port, as for real servers."""
    port = inherited_port(fields, service)
    forwarding = fields.given(SORRY_METHOD, fields.effective(KIND)).forwarding
    if (":" in declared.address) != (":" in service.address) and not may_mix_ip_versions(fields, forwarding):
        message = f"sorry server {declared} and the virtual server have different IP versions: ignored"
        fields.report(Severity.ERROR, SORRY_SERVER.key, message, MIXED_VERSIONS_HINT)
        return None
    if forwarding not in KEEPS_PORT:
        if declared.port:
            return declared
        if port:
            message = f"the sorry server has no port: the service's port {port} is used, whereas keepalived uses port 0"
            fields.report(Severity.NOTE, SORRY_SERVER.key, message, "add the port after the sorry server's address")
    if declared.port and client_ports - {declared.port}:
        message = f"{forwarding} cannot change the port: {port or 'the original destination port'} is used"
        fields.report(Severity.WARNING, SORRY_SERVER.key, message, "use the port of the virtual server")
    return Endpoint(declared.address, port)


def is_empty(fields: Fields) -> bool:
    """Whether a block lists no server, not even in a rejected line. Configuration generators produce such blocks."""
    keywords = (REAL_SERVERS.name, SORRY_SERVER.name, DISCOVER.name)
    return not any(line.block is not None or line.keyword in keywords for line in fields.cursor.statement.block or ())


def _discovery(fields: Fields, sources: tuple[Source, ...]) -> Discovery:
    """Build ``Discovery``. Kubernetes has no removal limit by default, because a pod that it does not list is gone."""
    if MAX_LEAVING.key not in fields and all(source.kind is SourceKind.KUBERNETES for source in sources):
        return Discovery(sources=sources, max_leaving=100)
    return fields.into(Discovery, sources=sources)


def _with_ports(sources: tuple[Source, ...], protocol: Protocol | None, template: RealServer | None) -> tuple[Source, ...]:
    """Give the Kubernetes sources the service's protocol and port, by which they choose among an endpoint's ports."""
    port = template.endpoint.port if template is not None else 0
    return tuple(
        msgspec.structs.replace(source, protocol=protocol, port=port) if source.kind is SourceKind.KUBERNETES else source
        for source in sources
    )


def _disable_inapplicable_flags(fields: Fields, protocol: Protocol, members: Sequence[Member]) -> dict[str, bool]:
    """Report the flags that cannot apply to this service, and return overrides that disable them."""
    off = {}
    if HA_SUSPEND.key in fields and any(member.mark for member in members):
        message = "ha_suspend has no effect for a firewall mark, which has no address: ignored, as in keepalived"
        fields.report(Severity.WARNING, HA_SUSPEND.key, message, "remove the line")
        off["ha_suspend"] = False
    if ONE_PACKET.key in fields and protocol is not Protocol.UDP and not all(member.mark for member in members):
        fields.report(Severity.WARNING, ONE_PACKET.key, "ops applies only to UDP: ignored", "remove the line")
        off["one_packet"] = False
    return off


def _report_ineffective_resets(
    fields: Fields, protocol: Protocol, members: Sequence[Member], servers: Sequence[RealServer]
) -> None:
    if not fields.given(RESET_CONNECTIONS):
        return
    if protocol is not Protocol.TCP and not any(member.mark for member in members):
        fields.report(
            Severity.WARNING, RESET_CONNECTIONS.key, "reset_connections applies only to TCP: ignored", "remove the line"
        )
    elif any(server.inhibit_on_failure for server in servers) and not fields.given(SINGLE_WRITER):
        message = "reset_connections has no effect on a failed server with inhibit_on_failure, which keeps its connections"
        fields.report(Severity.WARNING, RESET_CONNECTIONS.key, message, "remove one of the two")


def _describe_ranges(members: Sequence[Member]) -> str:
    """Return the distinct port ranges of a group as ``5000-5999,7000-7099``; empty if it has none."""
    ranges = list(dict.fromkeys(f"{member.endpoint.port}-{member.last_port}" for member in members if member.last_port))
    return ",".join(ranges[:MAX_NAMED_RANGES]) + (",..." if len(ranges) > MAX_NAMED_RANGES else "")


def _describe_header(fields: Fields, endpoint: Endpoint) -> str:
    if "group" in fields:
        return f"group {fields['group']}"
    return f"fwmark {fields['mark']}" if "mark" in fields else str(endpoint)


def _local_addresses(fields: Fields, local_groups: Mapping[str, Group]) -> tuple[str, ...]:
    name = fields.given(LOCAL_GROUP)
    if name is None:
        return ()
    if name not in local_groups:
        message = f"local_address_group '{name}' does not exist: the node's own address is used"
        fields.report(Severity.ERROR, LOCAL_GROUP.key, message, "declare it in a local_address_group block")
        return ()
    return tuple(member.endpoint.address for member in local_groups[name].members)


def _protocol(fields: Fields) -> Protocol:
    name = fields.given(PROTOCOL)
    if "mark" in fields:
        if name is not None:
            message = "a firewall-mark service matches every protocol: 'protocol' is ignored"
            fields.report(Severity.WARNING, PROTOCOL.key, message, "remove the line")
        return Protocol.TCP
    if name is None:
        name = fields.effective(PROTOCOL)
        message = f"'protocol' is not set: {name} is used, as in keepalived"
        fields.report(Severity.WARNING, "", message, "write protocol TCP or protocol UDP")
    return Protocol(name)


def _quorum(fields: Fields, servers: tuple[RealServer, ...]) -> tuple[int, int]:
    """Return the quorum and the hysteresis, corrected as keepalived corrects them.

    ``servers`` is empty if their total weight is not known, as with discovery; then only the hysteresis is checked.
    """
    total = sum(server.weight for server in servers)
    reachable = max(total, 1)
    quorum = fields.effective(QUORUM)
    if servers and quorum > reachable:
        message = f"quorum {quorum} exceeds the total weight {total}: {reachable} is used"
        fields.report(Severity.WARNING, QUORUM.key, message, "lower the quorum or raise the weights")
        quorum = reachable
    hysteresis = fields.effective(HYSTERESIS)
    if hysteresis >= quorum:
        fields.report(Severity.WARNING, HYSTERESIS.key, f"hysteresis must be below the quorum: {quorum - 1} is used")
        hysteresis = quorum - 1
    needed = quorum + hysteresis  # the weight at which the service comes up
    if servers and needed > reachable:
        message = f"quorum {quorum} with hysteresis {hysteresis} requires weight {needed}, but the total weight is {total}"
        hint = "lower the quorum or the hysteresis; otherwise the quorum is never reached"
        fields.report(Severity.WARNING, HYSTERESIS.key, message, hint)
    return quorum, hysteresis


# The members of a virtual server are the addresses and firewall marks that select its packets: one address and port, one mark
# (``fwmark 7``), or all entries of a ``virtual_server_group``. IPVS has a separate service for each IP version of a mark, so a
# mark needs a version, although files rarely specify it. A group may mix versions only if its servers are reachable from both.


def members_of(fields: Fields, groups: Mapping[str, Group]) -> tuple[Member, ...]:
    """Return the members of a ``virtual_server`` block. If its group is missing or empty, report that and return none."""
    if "endpoint" in fields:
        return (Member(endpoint_of(fields)),)
    if "mark" in fields:
        return (_mark(int(fields["mark"]), ipv6=_marks_are_ipv6(fields)),)
    group = groups.get(fields["group"])
    if group is None or not group.members:
        message = f"virtual_server_group '{fields['group']}' does not exist or is empty: the virtual server is ignored"
        fields.report(Severity.ERROR, "", message, "declare it in a virtual_server_group block with at least one entry")
        return ()
    return _group_members(fields, group)


def _group_members(fields: Fields, group: Group) -> tuple[Member, ...]:
    # The first member with an IP version sets that of unversioned marks, and the version that is kept if mixing is impossible.
    first = next((member for member in group.members if not member.any_version), None)
    ipv6 = ":" in first.endpoint.address if first else _marks_are_ipv6(fields)
    members = tuple(dict.fromkeys(_mark(member.mark, ipv6=ipv6) if member.any_version else member for member in group.members))
    same_version = tuple(member for member in members if (":" in member.endpoint.address) == ipv6)
    if len(same_version) == len(members) or _all_may_mix_ip_versions(fields):
        return members
    message = f"group '{group.name}' mixes IP versions: only IPv{6 if ipv6 else 4}, the version of its first member, is used"
    fields.report(Severity.ERROR, "", message, f"use one group per IP version; {MIXED_VERSIONS_HINT}")
    return same_version


def _mark(number: int, *, ipv6: bool) -> Member:
    return Member(ServiceKey.of_mark(number, ipv6=ipv6).endpoint, number)


def _marks_are_ipv6(fields: Fields) -> bool:
    """Whether the marks of a service are IPv6: set by ``ip_family``, or else by the servers' addresses.

    As in keepalived, the first server without a tunnel decides. If all have one, the mark is IPv6 only if all of them are.
    """
    if family := fields.given(IP_FAMILY):
        return bool(family == "inet6")
    servers = [(address, forwarding) for address, forwarding in _destinations(fields) if address != ANY.address]
    for address, forwarding in servers:
        if forwarding is not Forwarding.TUN:
            return ":" in address
    return bool(servers) and all(":" in address for address, _ in servers)


def _all_may_mix_ip_versions(fields: Fields) -> bool:
    """Whether every real server and the sorry server may have a different IP version than the clients."""
    methods = {forwarding for _, forwarding in _destinations(fields)} or {fields.effective(KIND).forwarding}
    return all(may_mix_ip_versions(fields, method) for method in methods)


def _destinations(fields: Fields) -> Iterator[tuple[str, Forwarding]]:
    """Yield the address and the forwarding method of each real server, and then of the sorry server."""
    default = fields.effective(KIND)
    for server in fields.given(REAL_SERVERS, []):
        yield endpoint_of(server).address, server.given(METHOD, default).forwarding
    if sorry := fields.given(SORRY_SERVER):
        yield sorry.address, fields.given(SORRY_METHOD, default).forwarding


# Line order in a ``virtual_server`` block matters in two cases.
#
# A server normally inherits a setting from anywhere in the service. However, keepalived gives a server the most recent ``lb_kind``
# above it, and so does Relevo:
#
# ::
#
#     virtual_server 192.0.2.80 80 {
#         protocol TCP
#         lb_kind NAT
#         real_server 10.0.0.1 80 { }      # NAT
#         lb_kind DR
#         real_server 10.0.0.2 80 { }      # DR
#     }
#
# keepalived's ``SMTP_CHECK`` also ignores a ``connect_timeout`` below it. Relevo applies that timeout and reports a note.


_TIMEOUT: Final = "connect_timeout"


def apply_line_order(service: Fields) -> None:
    """Set the method of the servers between two ``lb_kind`` lines, and report a ``connect_timeout`` below an ``SMTP_CHECK``."""
    servers: list[Fields] = service.given(REAL_SERVERS, [])
    if KIND.key in service:
        _assign_methods_by_position(service, servers)
    for server in servers:
        if _TIMEOUT in server or _TIMEOUT in service:
            _note_late_timeouts(service, server)


def _assign_methods_by_position(service: Fields, servers: list[Fields]) -> None:
    """Handle the servers above the last ``lb_kind``. Those below it, or above the first, simply inherit the last."""
    method = None
    methods: dict[Statement, Method] = {}  # the method that is in force at each line
    for line in _lines_above(service, KIND.key):
        if line.keyword in (KIND.name, METHOD.name):
            with contextlib.suppress(Rejected):
                method = KIND.argument.read(Cursor(line, Diagnostics()))  # the first parse already reported errors
        elif method is not None and line is service.origin.get(SORRY_SERVER.key):
            service.setdefault(SORRY_METHOD.key, method)
        elif method is not None:
            methods[line] = method
    if not methods:  # the common case; there may be ten thousand servers
        return
    for server in servers:
        if server.cursor.statement in methods:
            server.setdefault(METHOD.key, methods[server.cursor.statement])


def _note_late_timeouts(service: Fields, server: Fields) -> None:
    for check in server.get(CHECKS, ()):
        if check.block.name != SMTP_CHECK.name or _TIMEOUT in check:
            continue
        owner, inheritor = (server, check) if _TIMEOUT in server else (service, server)
        if inheritor.cursor.statement in _lines_above(owner, _TIMEOUT):
            message = "this SMTP_CHECK inherits the connect_timeout that is set below it; in keepalived it does not"
            check.report(Severity.NOTE, "", message, "set connect_timeout inside the check")


def _lines_above(fields: Fields, key: str) -> list[Statement]:
    """Return the lines of a block above the line that set ``key``."""
    lines = fields.cursor.statement.block or []
    return lines[: lines.index(fields.origin[key])]
