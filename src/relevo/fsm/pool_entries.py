"""Computes the data plane entries of a pool: the virtual server, and the real servers that receive or keep connections.

A real server has an entry with its weight, an entry with weight 0 (which keeps its connections), or no entry:

                                     by default    with inhibit_on_failure
    up                               its weight    its weight
    down                             removed       0
    down, but only rejects logins    0             0
    up, but replaced                 removed *     0                          * 0 while it is drained

The sorry server replaces all servers, and the primary and backup servers replace each other. With ``single_writer``, only the
writer has an entry, which has weight 0 while the writer is suspended.

These are pure functions of the state in ``pool``.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence, Set

import msgspec

from relevo.fsm.server_health import ServerHealth
from relevo.model import Endpoint, Forwarding, RealServer, ServiceKey, VirtualServer
from relevo.model.checks import SYNCED, MysqlCheck
from relevo.model.scheduling import ANY_HASH, DH_FALLBACK, has_trait
from relevo.model.service_table import Desired, ServerEntry, ServiceEntry, flag_names
from relevo.model.services import QuorumBlock
from relevo.model.single_writer import WriterChoice


def desired(service: VirtualServer, servers: Collection[ServerHealth], *, uses_sorry: bool, uses_backups: bool) -> list[Desired]:
    """Return the entries of a service: one, or one for each member of its group, all with the same servers."""
    sole = sole_backup(service, servers) if uses_backups else None
    entries = []
    for health in servers:
        is_selected = health is sole if sole is not None else health.is_listed(as_backup=uses_backups)
        weight = _weight(health, is_replaced=uses_sorry or not is_selected)
        if weight is not None:
            entries.append(_entry(service, health.server, weight))
    if service.sorry_server is not None and (uses_sorry or service.sorry_server_inhibit):
        entries = _with_sorry(service, service, service.sorry_server, entries, uses_sorry)
    flags = _flags(service, servers)
    return [_desired_for_key(service, key, flags, entries) for key in service.keys]


def sole_backup(service: VirtualServer, servers: Iterable[ServerHealth]) -> ServerHealth | None:
    """Return the Galera node that replaces the other backup servers, because their sessions would write to a second node.

    That applies if the ``fo`` scheduler sends it all new connections.
    """
    if service.scheduler != "fo":
        return None
    usable = [health for health in servers if health.is_listed(as_backup=True) and health.live_weight]
    best = max(usable, key=lambda health: health.live_weight, default=None)
    if best is None or best.server.upper_threshold:
        return None
    is_galera = any(isinstance(check, MysqlCheck) and check.role == SYNCED for check in best.server.checks)
    return best if is_galera else None


def desired_for_blocks(service: VirtualServer, servers: Mapping[Endpoint, ServerHealth], up: Set[int]) -> list[Desired]:
    """Return the entries of a service whose blocks have their own quorums. A server in several blocks has its highest weight."""
    merged: dict[Endpoint, ServerEntry] = {}
    for number, block in enumerate(service.blocks):
        uses_sorry = number not in up and block.sorry_server is not None
        weights = ((servers[each].server, _weight(servers[each], is_replaced=uses_sorry)) for each in block.servers)
        entries = [_entry(service, server, weight) for server, weight in weights if weight is not None]
        if block.sorry_server is not None and (uses_sorry or block.sorry_server_inhibit):
            entries = _with_sorry(service, block, block.sorry_server, entries, uses_sorry)
        merged |= {entry.endpoint: entry for entry in entries if entry.weight >= merged.get(entry.endpoint, entry).weight}
    flags = _flags(service, servers.values())
    return [_desired_for_key(service, key, flags, list(merged.values())) for key in service.keys]


def desired_for_writer(service: VirtualServer, servers: Iterable[ServerHealth], choice: WriterChoice) -> list[Desired]:
    """Return the entries of a ``single_writer`` service."""
    entries = [
        _entry(service, health.server, health.weight if choice.writer else 0)
        for health in servers
        if health.server.endpoint == choice.writer or health.server.endpoint in choice.suspended
    ]
    flags = _flags(service, ())
    return [_desired_for_key(service, key, flags, entries) for key in service.keys]


def _weight(health: ServerHealth, *, is_replaced: bool) -> int | None:
    """Return the weight of a server's entry; ``None`` if it is removed from the table."""
    if health.up and not is_replaced:
        return health.current_weight
    if health.rejects_logins and not health.in_maintenance:  # a full server recovers only if its clients can close their sessions
        return 0
    return 0 if health.server.inhibit_on_failure or (health.up and health.is_draining) else None


def entry_for_key(service: VirtualServer, server: RealServer, key: ServiceKey) -> ServerEntry:
    """Return the entry that a server has in one of the services of its pool while it is up."""
    return _at_port(_entry(service, server, server.weight), key)


def _entry(service: VirtualServer, server: RealServer, weight: int) -> ServerEntry:
    return ServerEntry(
        endpoint=server.endpoint,
        weight=weight,
        forwarding=server.forwarding,
        tunnel=server.tunnel,
        local_addresses=_local_addresses(service, server.endpoint, server.forwarding),
        upper_threshold=server.upper_threshold,
        lower_threshold=server.lower_threshold,
        proxy_protocol=server.proxy_protocol,
    )


def _with_sorry(
    service: VirtualServer, block: VirtualServer | QuorumBlock, sorry: Endpoint, entries: list[ServerEntry], uses_sorry: bool
) -> list[ServerEntry]:
    """Return the entries with the sorry server. It may be one of the pool's servers too, and is listed once."""
    if uses_sorry:
        entries = [entry for entry in entries if entry.endpoint != sorry]
    elif any(entry.endpoint == sorry for entry in entries):
        return entries
    forwarding = block.sorry_forwarding or service.forwarding
    sorry_entry = ServerEntry(
        endpoint=sorry,
        weight=1 if uses_sorry else 0,
        forwarding=forwarding,
        tunnel=service.tunnel if block.sorry_forwarding is None else block.sorry_tunnel,
        local_addresses=_local_addresses(service, sorry, forwarding),
    )
    return [*entries, sorry_entry]


def _local_addresses(service: VirtualServer, server: Endpoint, forwarding: Forwarding) -> tuple[str, ...]:
    """Return the local addresses of the server's IP version. Without any, the data plane uses the node's own address."""
    if forwarding is not Forwarding.FULLNAT:
        return ()
    return tuple(address for address in service.local_addresses if (":" in address) == (":" in server.address))


def _desired_for_key(service: VirtualServer, key: ServiceKey, flags: tuple[str, ...], servers: Sequence[ServerEntry]) -> Desired:
    group = service.persistence_group
    entry = ServiceEntry(
        key=key,
        scheduler=service.scheduler,
        scheduler_flags=flags,
        one_packet=service.one_packet,
        refuses_by_reset=service.refuses_by_reset,
        flood_protection=service.flood_protection,
        persistence_timeout_s=service.persistence_timeout_s,
        persistence_granularity=_granularity(service, key),
        persistence_netmask="" if key.is_ipv6 else service.persistence_netmask,
        persistence_engine=service.persistence_engine,
        persistence_group=group if group is not None and (service.persistence_timeout_s or group.chain) else None,
    )
    return Desired(entry, tuple(_at_port(server, key) for server in servers))


def _flags(service: VirtualServer, servers: Iterable[ServerHealth]) -> tuple[str, ...]:
    """Return the flags as a data plane reads them back, so that a restarted daemon finds no difference to correct.

    A hash scheduler refuses the clients of a server with weight 0, so it has its fallback flag while a server is drained. The
    other causes of that weight exist in keepalived too, and keep its behaviour.
    """
    flags = set(service.scheduler_flags)
    if has_trait(service.scheduler, ANY_HASH) and any(each.is_draining or each.is_drained_by_command for each in servers):
        if service.scheduler == "dh":
            return (DH_FALLBACK,)
        flags.add("flag-1")
    if not flags:
        return ()
    synonyms = zip(flag_names(service.scheduler), flag_names(""), flag_names("sh"), flag_names("mh"), strict=True)
    return tuple(names[0] for names in synonyms if not flags.isdisjoint(names))


def _granularity(service: VirtualServer, key: ServiceKey) -> int:
    """Return the persistence prefix length: as configured, or a host prefix for the other IP version in a mixed group."""
    if key.is_ipv6 == service.keys[0].is_ipv6:
        return service.persistence_granularity
    return 128 if key.is_ipv6 else 32


def _at_port(server: ServerEntry, key: ServiceKey) -> ServerEntry:
    endpoint = at_port(server.endpoint, key)
    return server if endpoint is server.endpoint else msgspec.structs.replace(server, endpoint=endpoint)


def at_port(server: Endpoint, key: ServiceKey) -> Endpoint:
    """Return the server with the port of ``key`` if it has none of its own. In a range, port 0 keeps the client's port."""
    return server if server.port or key.last_port or not key.endpoint.port else Endpoint(server.address, key.endpoint.port)
