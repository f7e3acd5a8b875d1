"""Builds the virtual servers of the model from their ``virtual_server`` blocks.

``_service`` builds one service: ``members`` finds its addresses and marks, ``servers`` its real servers, and this module the
settings that depend on several lines. ``_ServiceTable`` then settles conflicts between services. An invalid service is left out
with a finding, and the others are still used.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

import msgspec

from relevo.config.language.fields import Fields
from relevo.config.language.inheritance import NO_BLOCKS, Outer
from relevo.config.services.discovery import DISCOVER
from relevo.config.services.groups import Group, Member
from relevo.config.services.keywords import (
    HA_SUSPEND,
    HYSTERESIS,
    KIND,
    LOCAL_GROUP,
    MAX_LEAVING,
    ONE_PACKET,
    PROTOCOL,
    QUORUM,
    REAL_SERVERS,
    SORRY_METHOD,
    SORRY_SERVER,
    endpoint_of,
)
from relevo.config.services.members import keys_of, members_of
from relevo.config.services.order import follow_the_order
from relevo.config.services.persistence import persistence
from relevo.config.services.servers import KEEPS_PORT, MIXING, discovered, inherited_port, may_mix, real_servers
from relevo.config.services.shield import shield
from relevo.config.text.diagnostics import Severity
from relevo.config.text.place import Places, Position
from relevo.model import Endpoint, Protocol, RealServer, ServiceKey, Tunnel, VirtualServer
from relevo.model.discovery import Discovery, Source, SourceKind


def services(
    blocks: Sequence[Fields], defaults: Fields, groups: Mapping[str, Group], local_groups: Mapping[str, Group], places: Places
) -> tuple[VirtualServer, ...]:
    """Return the usable services. ``groups`` are the ``virtual_server_group``s by name, ``local_groups`` those for FULLNAT."""
    table = _ServiceTable()
    above_services = above_servers = NO_BLOCKS.with_block(defaults)
    for fields in blocks:
        fields.above = above_services
        if not above_servers.serves(fields):  # a thousand services may differ in nothing that their servers inherit
            above_servers = above_services.with_block(fields)
        declared = _service(fields, above_servers, groups, local_groups)
        service = None if declared is None else table.add(declared, fields)
        if service is not None:
            places.record(_positions(fields, service))
    return tuple(table.by_declared_keys.values())


# -- conflicts between services ------------------------------------------------------------------------------------------


class _ServiceTable:
    """The services so far. The data plane finds the service of a packet by a key, an address or a mark: no two may share one."""

    def __init__(self) -> None:
        self.by_declared_keys: dict[frozenset[ServiceKey], VirtualServer] = {}
        self._owners: dict[ServiceKey, str] = {}  # the name of the service that has each key
        self._namesakes: Counter[tuple[str, int]] = Counter()  # services by group and mark: their names must differ

    def add(self, service: VirtualServer, fields: Fields) -> VirtualServer | None:
        """Add a service, and return what it has become; ``None`` if earlier services have all its keys."""
        keys, head = frozenset(service.keys), (service.group, service.mark)
        if keys in self.by_declared_keys:
            joined = self.by_declared_keys[keys] = _joined(self.by_declared_keys[keys], service, fields)
            return joined
        if (service.group or service.mark) and self._namesakes[head]:
            service = msgspec.structs.replace(service, namesakes=self._namesakes[head])
        remaining = _without_taken(service, self._owners, fields)
        if remaining is not None:
            self.by_declared_keys[keys] = remaining
            self._owners.update(dict.fromkeys(remaining.keys, remaining.name))
            self._namesakes[head] += 1
        return remaining


def _joined(first: VirtualServer, second: VirtualServer, fields: Fields) -> VirtualServer:
    """Join two blocks with the same keys. keepalived adds the service twice, ignores IPVS's "exists", and gets the same."""
    message = f"virtual server {first.name} is declared above too: it gets the real servers of both blocks"
    same_settings = msgspec.structs.replace(second, real_servers=first.real_servers, namesakes=first.namesakes) == first
    if same_settings:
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


# -- one service ---------------------------------------------------------------------------------------------------------


def _service(
    fields: Fields, above_servers: Outer, groups: Mapping[str, Group], local_groups: Mapping[str, Group]
) -> VirtualServer | None:
    """Make a virtual server of its block; ``None`` (with a finding) when it cannot be used."""
    follow_the_order(fields)
    members = members_of(fields, groups)
    protocol = _protocol(fields)
    if not members:
        return None
    endpoint = members[0].endpoint  # the first member stands for a group
    client_ports = {member.endpoint.port for member in members if not member.mark}
    sources, sorry = fields.given(DISCOVER, ()), fields.given(SORRY_SERVER)
    if not fields.given(REAL_SERVERS) and sorry is None and not sources:
        message = f"virtual server {_head_as_written(fields, endpoint)} has no real server: left out, as in keepalived"
        fields.report(Severity.WARNING if is_empty(fields) else Severity.ERROR, "", message, "add a real_server block")
        return None
    method = fields.effective(KIND)
    sorry_method = fields.given(SORRY_METHOD)
    servers = real_servers(fields, above_servers, endpoint, client_ports)
    template = discovered(fields, endpoint, client_ports) if sources else None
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
        members=keys_of(members, protocol) if "group" in fields else (),
        scheduler_flags=tuple(dict.fromkeys(fields.get("scheduler_flags", ()))),
        shield=shield(fields, protocol),
        forwarding=method.forwarding,
        tunnel=method.tunnel,
        local_addresses=_local_addresses(fields, local_groups),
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


def _head_as_written(fields: Fields, endpoint: Endpoint) -> str:
    if "group" in fields:
        return f"group {fields['group']}"
    return f"fwmark {fields['mark']}" if "mark" in fields else str(endpoint)


def _local_addresses(fields: Fields, local_groups: Mapping[str, Group]) -> tuple[str, ...]:
    name = fields.given(LOCAL_GROUP)
    if name is None:
        return ()
    if name not in local_groups:
        message = f"local_address_group '{name}' does not exist: the node's own address is used"
        fields.report(Severity.ERROR, LOCAL_GROUP.key, message, "declare it in a block of its own")
        return ()
    return tuple(member.endpoint.address for member in local_groups[name].members)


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
