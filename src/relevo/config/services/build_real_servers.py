"""Builds the real servers of a virtual server from ``real_server`` blocks.

    real_server 10.0.0.1 80 {
        weight 2
        TCP_CHECK { }
    }

A service may have ten thousand servers that differ only in address and weight. The first such plain server is therefore built in
full, and the others are copied from it (``_Defaults.plain``). ``checks`` builds their health checks.
"""

from __future__ import annotations

from collections.abc import Set
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.config.language.block_values import Fields
from relevo.config.language.defaults import default_of
from relevo.config.language.inheritance import NO_BLOCKS, EnclosingBlocks
from relevo.config.services.checks import CHECKS, checks
from relevo.config.services.discovery import DISCOVER
from relevo.config.services.forwarding import Method
from relevo.config.services.keywords import (
    BACKUP_SERVERS,
    KIND,
    LTHRESHOLD,
    METHOD,
    PROTOCOL,
    REAL_SERVER,
    REAL_SERVERS,
    SERVER_NAME,
    SINGLE_WRITER,
    SLOW_START,
    UTHRESHOLD,
    WEIGHT,
    endpoint_of,
)
from relevo.config.text.diagnostics import Severity
from relevo.model import Endpoint, Forwarding, RealServer
from relevo.model.checks import PRIMARY, REPLICA, AgentCheck, DatabaseCheck, NetworkCheck
from relevo.model.discovery import ANY
from relevo.model.plane_name import PlaneName
from relevo.model.reload import changed_fields
from relevo.model.services import BackupBlock

KEEPS_PORT: Final = (Forwarding.DR, Forwarding.TUN)
"""The forwarding methods that cannot change the port: the server receives the client's packet unmodified."""
MIXED_VERSIONS_HINT: Final = "mixing IP versions requires lb_kind TUN, lb_kind FULLNAT or data_plane proxy"
_PLAIN_KEYS: Final = frozenset(("endpoint", WEIGHT.key, CHECKS))
"""The settings of a plain server. Most ``real_server`` blocks have no others."""
_OWN_FIELDS: Final = frozenset(("weight", "checks", "backup", "backup_block"))
"""The fields in which the ``real_server`` and the ``backup_real_server`` of one server may differ."""


def distribute_checks(service: Fields) -> None:
    """Give the checks of a service to its servers that have none. Without such checks, a server needs its braces."""
    servers: list[Fields] = service.given(REAL_SERVERS, [])
    if CHECKS in service:
        if DISCOVER.key not in service and all(server.cursor.statement.block is not None for server in servers):
            check = service[CHECKS][0]  # in a file for keepalived, a server's block may have been closed too early
            message = f"{check.block.name} applies to each server that has no check; keepalived ignores it here"
            check.report(Severity.NOTE, "", message, "to check only one server, move it into that real_server block")
        for server in servers:
            server.setdefault(CHECKS, service[CHECKS])
        return
    for server in servers:
        if server.cursor.statement.block is None:
            hint = "open it with '{' and close it with '}', or put a health check in the virtual_server"
            server.report(Severity.ERROR, "", f"'{server.cursor.statement.keyword}' needs a block", hint)
    servers[:] = [server for server in servers if server.cursor.statement.block is not None]


def real_servers(fields: Fields, enclosing: EnclosingBlocks, service: Endpoint, client_ports: Set[int]) -> tuple[RealServer, ...]:
    """Return the real servers of a service. Duplicates, and servers of an IP version that cannot be reached, are rejected.

    A ``real_server`` and a ``backup_real_server`` with the same address and port but other checks are one server.

    The servers inherit from ``enclosing``. ``client_ports`` are the ports of the service's addresses; a firewall-mark service has none.
    """
    servers: dict[Endpoint, RealServer] = {}
    blocks: list[Fields] = fields.given(REAL_SERVERS, [])
    defaults = _Defaults.of(fields, service, client_ports)
    ipv6 = ":" in service.address
    for block in blocks:
        declared = endpoint_of(block)
        if declared.address == ANY.address:  # ``real_server *`` is the template for ``discovered``
            if DISCOVER.key not in fields:
                block.report(Severity.WARNING, "", "'real_server *' has no effect without discover", "add a discover line")
            continue
        block.enclosing = enclosing
        server = _server(block, declared, service, defaults)
        server = _with_proxy_header(server, fields, server.endpoint.port or service.port)
        block.enclosing = NO_BLOCKS  # a cycle would keep the whole tree in memory
        _check_agent_weight(block, server)
        if (":" in server.endpoint.address) != ipv6 and not may_mix_ip_versions(fields, server.forwarding):
            message = f"real server {server.endpoint} and the virtual server have different IP versions: ignored"
            block.report(Severity.ERROR, "", message, MIXED_VERSIONS_HINT)
        elif servers.setdefault(server.endpoint, server) is not server:
            servers[server.endpoint] = _listed_again(servers[server.endpoint], server, block, fields)
    return tuple(servers.values())


def _listed_again(first: RealServer, second: RealServer, block: Fields, service: Fields) -> RealServer:
    """Return the server after ``block``, which has declared it a ``second`` time."""
    if first.backup is second.backup or first.backup_block or service.given(SINGLE_WRITER):
        block.report(Severity.ERROR, "", f"duplicate real server {second.endpoint}: ignored", "remove one of the two")
        return first
    if first.checks == second.checks and block.get(CHECKS) is service.get(CHECKS):
        first, second = _with_other_role(first), _with_other_role(second)
    server = with_both_blocks(first, second)
    if server is None:
        hint = "give its real_server and its backup_real_server different health checks, such as role replica and role primary"
        block.report(Severity.ERROR, "", f"duplicate real server {second.endpoint}: ignored", hint)
        return first
    backup = first if first.backup else second
    ignored = changed_fields(server, backup) - _OWN_FIELDS
    if not backup.display_name:
        ignored -= {"display_name"}
    if ignored:
        message = f"the two blocks of server {server.endpoint} differ in more than weight and checks: real_server applies"
        block.report(Severity.WARNING, "", message, "give both blocks the same other settings")
    return server


def _with_other_role(server: RealServer) -> RealServer:
    """A host that is listed again as a backup of the replicas can only be meant to serve while it is the primary."""
    if not server.backup:
        return server
    checks = (
        replace(check, role=PRIMARY) if isinstance(check, DatabaseCheck) and check.role == REPLICA else check
        for check in server.checks
    )
    return replace(server, checks=tuple(checks))


def with_both_blocks(one: RealServer, other: RealServer) -> RealServer | None:
    """Combine the ``real_server`` and the ``backup_real_server`` of one server; ``None`` if no checks distinguish two such blocks."""
    if one.backup is other.backup or one.backup_block or other.backup_block:
        return None
    primary, backup = (other, one) if one.backup else (one, other)
    if not primary.checks or not backup.checks or primary.checks == backup.checks:
        return None
    block = BackupBlock(weight=backup.weight, check_count=len(backup.checks))
    return replace(primary, checks=primary.checks + backup.checks, backup_block=block)


def may_mix_ip_versions(service: Fields, forwarding: Forwarding) -> bool:
    """Whether a server may have a different IP version than its clients.

    In keepalived's syntax only a tunnel allows this. A line that keepalived ignores must not make Relevo select another data
    plane.
    """
    return (
        forwarding in (Forwarding.TUN, Forwarding.FULLNAT)
        or service.enclosing.value((("global_defs", "data_plane"),), "") == PlaneName.PROXY
    )


def discovered(fields: Fields, service: Endpoint, client_ports: Set[int]) -> RealServer:
    """Return the template for discovered servers: the last ``real_server *``, or the defaults if there is none."""
    blocks: list[Fields] = [block for block in fields.given(REAL_SERVERS, []) if endpoint_of(block).address == ANY.address]
    template = blocks[-1] if blocks else Fields(fields.cursor, REAL_SERVER)
    template.setdefault(CHECKS, fields.get(CHECKS, ()))
    declared: Endpoint = template.get("endpoint", ANY)
    template.enclosing = fields.enclosing.with_block(fields)
    # The template is built without its port, so that checks use the port that the source supplies for each server.
    server = _server(template, ANY, service, _Defaults.of(fields, service, client_ports))
    template.enclosing = NO_BLOCKS
    _check_agent_weight(template, server)
    port = service.port if server.forwarding in KEEPS_PORT else declared.port or service.port
    if server.display_name:
        template.report(Severity.ERROR, SERVER_NAME.key, "discovered servers cannot share a name: ignored", "remove this line")
    return _with_proxy_header(replace(server, endpoint=declared, display_name=""), fields, port)


def inherited_port(fields: Fields, service: Endpoint) -> int:
    """Return the default port of a server. For a ``group`` it is 0: each packet keeps its port."""
    return 0 if "group" in fields else service.port


class _Defaults(msgspec.Struct):
    """The settings that the servers of a service inherit."""

    method: Method
    weight: int
    slow_start_s: float
    port: int
    keeps_port: bool
    client_ports: Set[int]
    in_group: bool
    plain: RealServer | None = None
    """A server that has only ``_PLAIN_KEYS`` and caused no diagnostic. Further plain servers are copied from it."""

    @classmethod
    def of(cls, service: Fields, endpoint: Endpoint, client_ports: Set[int]) -> _Defaults:
        method = service.effective(KIND)
        weight = service.given(WEIGHT, default_of(REAL_SERVER, WEIGHT))
        slow_start_s = service.given(SLOW_START, default_of(REAL_SERVER, SLOW_START))
        return cls(
            method,
            weight,
            slow_start_s,
            inherited_port(service, endpoint),
            method.forwarding in KEEPS_PORT,
            client_ports,
            "group" in service,
        )


def _server(fields: Fields, declared: Endpoint, service: Endpoint, defaults: _Defaults) -> RealServer:
    # With DR or TUN, a server whose port differs from the service's gets a warning, so it cannot be a copy.
    is_plain = (
        fields.keys() <= _PLAIN_KEYS and bool(declared.port) and (declared.port == defaults.port or not defaults.keeps_port)
    )
    if is_plain and defaults.plain is not None:
        weight, own_checks = fields.get(WEIGHT.key, defaults.weight), checks(fields, declared, declared.port)
        return replace(defaults.plain, endpoint=declared, weight=weight, checks=own_checks)
    method = fields.given(METHOD, defaults.method)
    endpoint = _forwarded_to(fields, declared, method, defaults)
    server = fields.into(
        RealServer,
        slow_start_s=_slow_start(fields, defaults),
        endpoint=endpoint,
        backup=BACKUP_SERVERS.name in fields,
        written_port=declared.port if defaults.in_group and not endpoint.port else 0,
        forwarding=method.forwarding,
        tunnel=method.tunnel,
        checks=checks(fields, declared, endpoint.port or service.port),
        **_thresholds(fields),
    )
    if is_plain and not defaults.slow_start_s:
        defaults.plain = server
    return server


def _forwarded_to(fields: Fields, declared: Endpoint, method: Method, defaults: _Defaults) -> Endpoint:
    """Return the destination of a server's packets. With DR and TUN that is always the service's port, as in IPVS."""
    keeps_port = method.forwarding in KEEPS_PORT
    if keeps_port and declared.port and defaults.client_ports - {declared.port}:
        message = f"{method.forwarding} cannot change the port: {defaults.port or 'the original destination port'} is used"
        message += f"; health checks use port {declared.port}" if fields.get(CHECKS) else ""
        fields.report(Severity.WARNING, "", message, "use the port of the virtual server")
    return Endpoint(declared.address, defaults.port) if keeps_port or not declared.port else declared


def _thresholds(fields: Fields) -> dict[str, int]:
    """Return overrides that clear both thresholds if they contradict each other; otherwise no overrides."""
    if LTHRESHOLD.key not in fields or not 0 < fields.effective(UTHRESHOLD) < fields[LTHRESHOLD.key]:
        return {}
    fields.report(Severity.ERROR, LTHRESHOLD.key, "lthreshold exceeds uthreshold: both are ignored")
    return {"upper_threshold": 0, "lower_threshold": 0}


def _slow_start(fields: Fields, defaults: _Defaults) -> float:
    slow_start_s = fields.given(SLOW_START, defaults.slow_start_s)
    if not slow_start_s or fields.given(WEIGHT, defaults.weight) != 1:
        return slow_start_s
    # Weights are integers: there is no step between 0 and 1.
    message = "slow_start requires a weight above 1: this server gets its full weight immediately"
    hint = "scale up the weights of all servers of the service, for example to 100"
    fields.report(Severity.WARNING, SLOW_START.key, message, hint)
    return 0.0


def _check_agent_weight(fields: Fields, server: RealServer) -> None:
    if server.weight == 1 and AgentCheck in map(type, server.checks):
        message = (
            "AGENT_CHECK percentages require a weight above 1: this server keeps its full weight at any percentage except 0%"
        )
        hint = "scale up the weights of all servers of the service, for example to 100"
        fields.report(Severity.NOTE, WEIGHT.key, message, hint)


def _with_proxy_header(server: RealServer, service: Fields, port: int) -> RealServer:
    """Make the checks of the served ``port`` send the PROXY header too: the server refuses a connection without it."""
    if not server.proxy_protocol:
        return server
    served, protocol = (Endpoint(server.endpoint.address, port), Endpoint(server.endpoint.address)), service.effective(PROTOCOL)
    checks = (
        replace(check, proxy_protocol=server.proxy_protocol)
        if isinstance(check, NetworkCheck) and check.transport == protocol and check.connect in served
        else check
        for check in server.checks
    )
    return replace(server, checks=tuple(checks))
