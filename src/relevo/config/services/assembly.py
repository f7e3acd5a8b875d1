"""Builds the virtual servers of the model from their blocks, which have one of three heads:

    virtual_server 192.0.2.80 80 { … }     one address and port
    virtual_server fwmark 7 { … }          one firewall mark
    virtual_server group web { … }         all addresses and marks of a ``virtual_server_group``

Each address or mark is a key by which the data plane finds the service of a packet, so two services cannot share one. Blocks with
the same keys are one service. An invalid service is left out with a finding, and the others are still used.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

import msgspec

from relevo.config.language.inheritance import NO_BLOCKS, Fields, Outer
from relevo.config.services.discovery import DISCOVER
from relevo.config.services.groups import Group, Member
from relevo.config.services.keywords import (
    HA_SUSPEND,
    HYSTERESIS,
    IP_FAMILY,
    KIND,
    LOCAL_GROUP,
    MAX_LEAVING,
    METHOD,
    ONE_PACKET,
    PROTOCOL,
    QUORUM,
    REAL_SERVERS,
    SCHEDULER_FLAGS,
    SORRY_METHOD,
    SORRY_SERVER,
    endpoint_of,
)
from relevo.config.services.order import follow_the_order
from relevo.config.services.persistence import persistence
from relevo.config.services.servers import KEEPS_PORT, MIXING, discovered, inherited_port, may_mix, real_servers
from relevo.config.services.shield import shield
from relevo.config.text.diagnostics import Severity
from relevo.config.text.place import Places, Position
from relevo.model import Endpoint, Forwarding, Protocol, RealServer, ServiceKey, Tunnel, VirtualServer
from relevo.model.discovery import ANY, Discovery, Source, SourceKind


def services(
    blocks: Sequence[Fields], defaults: Fields, groups: Mapping[str, Group], pools: Mapping[str, Group], places: Places
) -> tuple[VirtualServer, ...]:
    """Return the services that can be used. ``groups`` are address groups by name, ``pools`` the source addresses of FULLNAT."""
    usable: dict[frozenset[ServiceKey], VirtualServer] = {}  # by the keys that their blocks declare
    taken: dict[ServiceKey, str] = {}  # the name of the service that has each key
    heads: Counter[tuple[str, int]] = Counter()  # how many services have each group or mark: their names must differ
    above = heritage = NO_BLOCKS.with_block(defaults)
    for fields in blocks:
        fields.above = above
        if not heritage.serves(fields):  # a thousand services may differ in nothing that their servers inherit
            heritage = above.with_block(fields)
        service = _service(fields, heritage, groups, pools)
        if service is None:
            continue
        keys, head = frozenset(service.keys), (service.group, service.mark)
        if keys in usable:
            service = _joined(usable[keys], service, fields)
        else:
            if heads[head] and (service.group or service.mark):
                service = msgspec.structs.replace(service, namesakes=heads[head])
            service = _without_taken(service, taken, fields)
            if service is None:
                continue
            heads[head] += 1
            taken.update(dict.fromkeys(service.keys, service.name))
        usable[keys] = service
        places.record(_positions(fields, service))
    return tuple(usable.values())


def _joined(first: VirtualServer, second: VirtualServer, fields: Fields) -> VirtualServer:
    """Return one service with the servers of two blocks. keepalived takes IPVS's "exists" for success, and so gets the same."""
    message = f"virtual server {first.name} is declared above too: it gets the real servers of both blocks"
    if msgspec.structs.replace(second, real_servers=first.real_servers, namesakes=first.namesakes) == first:  # nothing is lost
        fields.report(Severity.NOTE, "", message)
    else:
        message += ", and scheduler, persistence, quorum, sorry server and sources of the first alone"
        fields.report(Severity.WARNING, "", message, "put its servers into one block")
    listed = {server.endpoint for server in first.real_servers}
    added = (server for server in second.real_servers if server.endpoint not in listed)
    return msgspec.structs.replace(first, real_servers=(*first.real_servers, *added))


def _without_taken(service: VirtualServer, taken: Mapping[ServiceKey, str], fields: Fields) -> VirtualServer | None:
    """Return a service without the addresses and marks that others have; ``None`` if it has no other."""
    conflict = next((key for key in service.keys if key in taken), None)
    if conflict is None:
        return service
    free = tuple(key for key in service.keys if key not in taken)
    consequence = f"serves {len(free)} of its {len(service.keys)} members" if free else "is left out"
    message = f"{conflict} belongs to virtual server {taken[conflict]} already: {service.name} {consequence}"
    fields.report(Severity.ERROR, "", message, "let every address and mark be in one virtual server")
    return msgspec.structs.replace(service, endpoint=free[0].endpoint, members=free) if free else None


def _positions(fields: Fields, service: VirtualServer) -> Iterator[Position]:
    """Yield where the service's settings are written, for findings that later checks make."""
    block = ("virtual_server", service.name)
    for keyword in (*fields.origin, ""):
        yield (*block, keyword), *fields.located(keyword)
    servers: list[Fields] = fields.given(REAL_SERVERS, [])
    for server in servers:
        yield (*block, "real_server", endpoint_of(server).address), server.cursor.statement, 1


def _service(fields: Fields, heritage: Outer, groups: Mapping[str, Group], pools: Mapping[str, Group]) -> VirtualServer | None:
    """Make a virtual server of its block; ``None`` (with a finding) when it cannot be used."""
    follow_the_order(fields)
    members = _members(fields, groups)
    protocol = _protocol(fields)
    if not members:
        return None
    endpoint = members[0].endpoint  # the first member stands for a group
    client_ports = {member.endpoint.port for member in members if not member.mark}
    sources, sorry = fields.given(DISCOVER, ()), fields.given(SORRY_SERVER)
    if not fields.given(REAL_SERVERS) and sorry is None and not sources:
        message = f"virtual server {_named(fields, endpoint)} has no real server: left out, as in keepalived"
        fields.report(Severity.WARNING if is_empty(fields) else Severity.ERROR, "", message, "add a real_server block")
        return None
    method = fields.effective(KIND)
    sorry_method = fields.given(SORRY_METHOD)
    servers = real_servers(fields, heritage, endpoint, client_ports)
    template = discovered(fields, endpoint, client_ports) if sources else None  # what each server that is found will be like
    persistence_timeout_s, granularity = persistence(fields, members)
    sources = _with_ports(sources, None if "mark" in fields else protocol, template)
    quorum, hysteresis = _quorum(fields, () if sources else servers)
    # ``into`` takes every other field from the keyword that targets it. Only what depends on several lines is named here.
    return fields.into(
        VirtualServer,
        endpoint=endpoint,
        protocol=protocol,
        mark=fields.get("mark", 0),
        group=fields.get("group", ""),
        members=_keys(members, protocol) if "group" in fields else (),
        scheduler_flags=tuple(dict.fromkeys(fields.given(SCHEDULER_FLAGS[0], ()))),
        shield=shield(fields, protocol),
        forwarding=method.forwarding,
        tunnel=method.tunnel,
        local_addresses=_local_addresses(fields, pools),
        persistence_timeout_s=persistence_timeout_s,
        persistence_granularity=granularity,
        quorum=quorum,
        hysteresis=hysteresis,
        sorry_server=sorry and _sorry_server(fields, sorry, endpoint, client_ports),
        sorry_forwarding=None if sorry_method is None else sorry_method.forwarding,
        sorry_tunnel=Tunnel() if sorry_method is None else sorry_method.tunnel,
        real_servers=servers,
        discovery=_discovery(fields, sources) if sources else None,
        discovered=template,
        **_without_effect(fields, protocol, members),
    )


def _sorry_server(fields: Fields, declared: Endpoint, service: Endpoint, client_ports: set[int]) -> Endpoint | None:
    """Return the destination of the sorry server's packets. With DR and TUN that is the service's port, as for real servers."""
    port = inherited_port(fields, service)
    forwarding = fields.given(SORRY_METHOD, fields.effective(KIND)).forwarding
    if (":" in declared.address) != (":" in service.address) and not may_mix(fields, forwarding):
        message = f"{declared} and the virtual server are of different IP versions: left out"
        fields.report(Severity.ERROR, SORRY_SERVER.key, message, MIXING)
        return None
    if forwarding not in KEEPS_PORT:
        if declared.port:
            return declared
        if port:
            message = f"the sorry server gets port {port}, that of the service; keepalived's gets port 0"
            fields.report(Severity.NOTE, SORRY_SERVER.key, message, "write the port behind its address")
    if declared.port and client_ports - {declared.port}:
        message = f"{forwarding} cannot change the port: {port or 'that of the packet'} is used"
        fields.report(Severity.WARNING, SORRY_SERVER.key, message, "write the port of the virtual server")
    return Endpoint(declared.address, port)


def is_empty(fields: Fields) -> bool:
    """Whether a block names no server, not even in a line that was refused. Programs that write pools leave such blocks."""
    keywords = (REAL_SERVERS.name, SORRY_SERVER.name, DISCOVER.name)
    return not any(line.block is not None or line.keyword in keywords for line in fields.cursor.statement.block or ())


def _discovery(fields: Fields, sources: tuple[Source, ...]) -> Discovery:
    """Return the sources with their guard. Kubernetes needs none unless asked: a pod that it does not list is gone."""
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


def _without_effect(fields: Fields, protocol: Protocol, members: Sequence[Member]) -> dict[str, bool]:
    """Report the switches that cannot apply to this service; return overrides that turn them off."""
    off = {}
    if HA_SUSPEND.key in fields and any(member.mark for member in members):
        message = "ha_suspend has no effect for a firewall mark, which has no address: ignored, as in keepalived"
        fields.report(Severity.WARNING, HA_SUSPEND.key, message, "remove the line")
        off["ha_suspend"] = False
    if ONE_PACKET.key in fields and protocol is not Protocol.UDP and not all(member.mark for member in members):
        fields.report(Severity.WARNING, ONE_PACKET.key, "ops is for UDP alone: ignored", "remove the line")
        off["one_packet"] = False
    return off


def _named(fields: Fields, endpoint: Endpoint) -> str:
    if "group" in fields:
        return f"group {fields['group']}"
    return f"fwmark {fields['mark']}" if "mark" in fields else str(endpoint)


def _keys(members: Sequence[Member], protocol: Protocol) -> tuple[ServiceKey, ...]:
    # A mark has no protocol. Its key always says TCP, so that the keys of equal marks compare equal.
    return tuple(ServiceKey(Protocol.TCP if member.mark else protocol, member.endpoint, member.mark) for member in members)


def _members(fields: Fields, groups: Mapping[str, Group]) -> tuple[Member, ...]:
    """Return the keys of the service: one address or mark, or those of its group.

    All are of one IP version, unless every server can be reached from both.
    """
    if "endpoint" in fields:
        return (Member(endpoint_of(fields)),)
    if "mark" in fields:
        return (_mark(int(fields["mark"]), ipv6=_marks_are_ipv6(fields)),)
    group = groups.get(fields["group"])
    if group is None or not group.members:
        message = f"virtual_server_group '{fields['group']}' does not exist or lists nothing: the virtual server is left out"
        fields.report(Severity.ERROR, "", message, "declare it in a block of its own")
        return ()
    # A mark without an IP version gets that of the first member that has one.
    first = next((member for member in group.members if not member.any_version), None)
    ipv6 = ":" in first.endpoint.address if first else _marks_are_ipv6(fields)
    members = tuple(dict.fromkeys(_mark(member.mark, ipv6=ipv6) if member.any_version else member for member in group.members))
    fitting = tuple(member for member in members if (":" in member.endpoint.address) == ipv6)
    if len(fitting) == len(members) or _all_may_mix(fields):
        return members
    message = f"group '{group.name}' mixes IP versions: only IPv{6 if ipv6 else 4} is used, as of its first member"
    fields.report(Severity.ERROR, "", message, f"make a group for each; {MIXING}")
    return fitting


def _mark(number: int, *, ipv6: bool) -> Member:
    return Member(ServiceKey.of_mark(number, ipv6=ipv6).endpoint, number)


def _marks_are_ipv6(fields: Fields) -> bool:
    """Return the IP version of a mark, for which IPVS has a service each: that of ``ip_family``, else that of the servers.

    As in keepalived, the first server without a tunnel decides. If all have one, the mark is IPv6 only if all of them are.
    """
    if family := fields.given(IP_FAMILY):
        return bool(family == "inet6")
    servers = [(address, forwarding) for address, forwarding in _destinations(fields) if address != ANY.address]
    for address, forwarding in servers:
        if forwarding is not Forwarding.TUN:
            return ":" in address
    return bool(servers) and all(":" in address for address, _ in servers)


def _all_may_mix(fields: Fields) -> bool:
    """Whether every server of a service, and its sorry server, may have another IP version than its clients."""
    methods = {forwarding for _, forwarding in _destinations(fields)} or {fields.effective(KIND).forwarding}
    return all(may_mix(fields, method) for method in methods)


def _destinations(fields: Fields) -> Iterator[tuple[str, Forwarding]]:
    """Yield the address and the forwarding method of each real server, and then of the sorry server."""
    default = fields.effective(KIND)
    for server in fields.given(REAL_SERVERS, []):
        yield endpoint_of(server).address, server.given(METHOD, default).forwarding
    if sorry := fields.given(SORRY_SERVER):
        yield sorry.address, fields.given(SORRY_METHOD, default).forwarding


def _local_addresses(fields: Fields, pools: Mapping[str, Group]) -> tuple[str, ...]:
    name = fields.given(LOCAL_GROUP)
    if name is None:
        return ()
    if name not in pools:
        message = f"local_address_group '{name}' does not exist: the node's own address is used"
        fields.report(Severity.ERROR, LOCAL_GROUP.key, message, "declare it in a block of its own")
        return ()
    return tuple(member.endpoint.address for member in pools[name].members)


def _protocol(fields: Fields) -> Protocol:
    name = fields.given(PROTOCOL)
    if "mark" in fields:
        if name is not None:
            message = "a firewall mark's service takes every protocol: 'protocol' is ignored"
            fields.report(Severity.WARNING, PROTOCOL.key, message, "remove the line")
        return Protocol.TCP
    if name is None:
        name = fields.effective(PROTOCOL)
        message = f"'protocol' is not given: {name} is used, as keepalived does"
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
        message = f"quorum {quorum} is above the total weight {total}: {reachable} is used"
        fields.report(Severity.WARNING, QUORUM.key, message, "lower the quorum or raise the weights")
        quorum = reachable
    hysteresis = fields.effective(HYSTERESIS)
    if hysteresis >= quorum:
        fields.report(Severity.WARNING, HYSTERESIS.key, f"hysteresis must be below the quorum: {quorum - 1} is used")
        hysteresis = quorum - 1
    needed = quorum + hysteresis  # the weight at which the service comes up
    if servers and needed > reachable:
        message = f"quorum {quorum} with hysteresis {hysteresis} is gained at weight {needed}; all servers have {total}"
        fields.report(Severity.WARNING, HYSTERESIS.key, message, "lower one of the two: this quorum is never gained")
    return quorum, hysteresis
