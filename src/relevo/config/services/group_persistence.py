"""``nftables_ipvs``: persistence across all addresses and ports of a ``virtual_server_group``.

::

    global_defs {
        nftables_ipvs
    }

keepalived gives each group and protocol a firewall mark, in the order of the virtual servers, unless the group lists marks of its
own. The numbering here is the same, so that connection sync works between Relevo and keepalived.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from itertools import count
from typing import Any, Final

from msgspec.structs import replace

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import Argument, integer
from relevo.config.language.block_values import Fields
from relevo.config.language.registry import Keyword
from relevo.config.services.groups import MAX_MARK
from relevo.config.text.diagnostics import Severity
from relevo.model import Endpoint, Forwarding, Protocol, RealServer, VirtualServer
from relevo.model.services import MarkChain, PersistenceGroup, QuorumBlock
from relevo.non_utf8 import encode_lossless

FIRST_MARK: Final = 1000
"""keepalived's default."""
_HASH_MODULUS: Final = 0xD6E8_FEB8_666B
"""A prime of 48 bits, so that a hash is exact in JSON."""


def _table(cursor: Cursor) -> str:
    name = cursor.word() if cursor.has_more() else MarkChain().table
    if not re.fullmatch(r"[A-Za-z_][A-Za-z0-9_./-]{0,254}", name):  # nft could not load a saved ruleset with another name
        cursor.warn(f"invalid nftables table name '{name}': {MarkChain().table} is used", "use letters, digits and underscores")
        return MarkChain().table
    return name


ENABLE: Final = Keyword(
    "nftables_ipvs",
    Argument(_table, "[TABLE]"),
    "apply persistence across all addresses and ports of a `virtual_server_group`; the `ipvs` data plane marks their packets "
    "in this nftables table",
    default_text=f"off; {MarkChain().table} without a value",
)
PRIORITY: Final = Keyword(
    "nftables_ipvs_priority",
    integer(-(2**31), 2**31 - 1, "a priority"),
    "priority of the nftables input chain for `nftables_ipvs` on the `ipvs` data plane; it must be below that of IPVS, 99",
    default_text=str(MarkChain().priority),
)
START_MARK: Final = Keyword(
    "nftables_ipvs_start_fwmark",
    integer(1, MAX_MARK, "a mark"),
    "firewall mark of the first group with `nftables_ipvs`; IPVS and connection sync identify a group by its mark",
    default_text=str(FIRST_MARK),
)
GROUP_KEYWORDS: Final[tuple[Keyword[Any], ...]] = (ENABLE, PRIORITY, START_MARK)


def mark_chain(defaults: Fields) -> MarkChain | None:
    """Return the nftables settings, or ``None`` without ``nftables_ipvs``."""
    table = defaults.given(ENABLE)
    return None if table is None else MarkChain(table, defaults.given(PRIORITY, MarkChain().priority))


def with_group_persistence(
    services: Sequence[VirtualServer], blocks: Mapping[str, Fields], defaults: Fields
) -> tuple[VirtualServer, ...]:
    """Return the services, with a ``persistence_group`` where persistence or limits need one. ``blocks`` are theirs, by name."""
    if ENABLE.key not in defaults:
        return tuple(services)
    declared = {key.mark for service in services for key in service.keys}
    numbers = ((number - 1) % MAX_MARK + 1 for number in count(defaults.given(START_MARK, FIRST_MARK)))
    free_marks = (mark for mark in numbers if mark not in declared)
    marks: dict[tuple[str, Protocol], int] = {}
    result = []
    for service in services:
        if not service.group or any(key.mark for key in service.keys):
            if service.group and service.persistence_timeout_s and len(service.keys) > 1:
                message = f"group '{service.group}' lists a firewall mark: each member has its own persistence, as in keepalived"
                blocks[service.name].report(Severity.NOTE, "", message, "list only addresses and ports, or only one mark")
            result.append(service)
            continue
        if (service.group, service.protocol) not in marks:
            marks[service.group, service.protocol] = next(free_marks)
        if not service.persistence_timeout_s and not any(server.upper_threshold for server in service.possible_servers):
            result.append(service)  # on ``ipvs``, a group would lose the separate counters of its members
            continue
        group = PersistenceGroup(_number(service), marks[service.group, service.protocol])
        adapted = _with_client_ports(service, blocks[service.name]) if service.persistence_timeout_s else service
        result.append(replace(adapted, persistence_group=group))
    return tuple(result)


def _number(service: VirtualServer) -> int:
    """Return a hash of the group's name and protocol."""
    return int.from_bytes(encode_lossless(f"{service.protocol} {service.group}")) % _HASH_MODULUS


def _with_client_ports(service: VirtualServer, fields: Fields) -> VirtualServer:
    """Remove the port of the NAT servers that have one of the group's ports, so that each connection keeps its port.

    IPVS does not translate ports in a persistent firewall-mark service. In a file for keepalived, a group with the ports 80 and 443
    therefore often has servers with port 80, which only their health checks use.
    """
    ports = {key.endpoint.port for key in service.keys if not key.last_port} - {0}
    if len({(key.endpoint.port, key.last_port) for key in service.keys}) == 1:
        return service
    servers: dict[Endpoint, RealServer] = {}
    for server in service.real_servers:
        keeps_port = server.forwarding is Forwarding.NAT and server.endpoint.port in ports
        endpoint = Endpoint(server.endpoint.address) if keeps_port else server.endpoint
        if endpoint in servers:
            message = f"with nftables_ipvs, real server {server.endpoint} is the same as an earlier one: ignored"
            fields.report(Severity.WARNING, "", message, "list each address once, with the checks of all its ports")
        servers.setdefault(
            endpoint, replace(server, endpoint=endpoint, written_port=server.endpoint.port) if keeps_port else server
        )

    def sorry(owner: VirtualServer | QuorumBlock) -> Endpoint | None:
        server, is_nat = owner.sorry_server, (owner.sorry_forwarding or service.forwarding) is Forwarding.NAT
        return Endpoint(server.address) if server is not None and is_nat and server.port in ports else server

    def renamed(endpoints: Sequence[Endpoint]) -> tuple[Endpoint, ...]:
        return tuple(dict.fromkeys(each if each in servers else Endpoint(each.address) for each in endpoints))

    blocks = tuple(replace(block, servers=renamed(block.servers), sorry_server=sorry(block)) for block in service.blocks)
    changed = replace(service, real_servers=tuple(servers.values()), sorry_server=sorry(service), blocks=blocks)
    if changed != service:
        message = "with nftables_ipvs and persistence, each connection keeps its destination port, as in keepalived"
        fields.report(Severity.NOTE, "", message, "a server's port applies only to its health checks")
    return changed
