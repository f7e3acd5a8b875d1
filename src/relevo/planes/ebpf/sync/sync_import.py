"""Inserts the connections received from peers into the eBPF connection table.

    sync entry ─▶ Target: its service and server in this table ─▶ struct connection ─▶ inserted, 32 at a time
                  no such server ─▶ it waits until the server is added, or its timeout expires

A sync entry identifies its service and server by address, while the table uses indices. A planned failover delivers a million
entries at once, most of which differ only in their client. The lookup result and the rest of the struct are therefore cached as a
``Target``. Entries may be forged, so both the cache and the waiting list are bounded.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from ipaddress import ip_address
from itertools import islice
from operator import attrgetter, itemgetter
from typing import Final

import msgspec

from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey
from relevo.planes.ebpf.control_calls import Keep, Outcome
from relevo.planes.ebpf.layout import (
    MAPPED,
    Connection,
    ConnectionFlag,
    EndpointKey,
    EndpointRole,
    ServiceFlag,
    SettingFlag,
    SyncGrace,
    TcpState,
    address_text,
    jiffies_of,
    mapped,
    packed,
    port_to_network,
)
from relevo.planes.ebpf.loader.loaded_instance import Instance
from relevo.planes.ebpf.map_entries import PROTOCOL_OF, Server, Service, template_key
from relevo.planes.ebpf.table import Table
from relevo.planes.sync_transitions import Phase
from relevo.wire.sync import ipvs_sync
from relevo.wire.sync.ipvs_sync import Entry

MAX_WAITING: Final = 65_536
"""Maximum number of entries that wait for their server, which may be down on this node only, or not configured yet."""
MAX_TARGETS: Final = 65_536
"""Maximum number of cached targets, so that entries with constantly changing addresses cannot exhaust memory."""
TEMPLATE_S: Final = 180
"""The timeout of a persistence template that carries none, as in version 0 of the protocol. IPVS uses the same."""

# The reasons why an entry is not inserted, as counted in ``SyncImport.refused``.
NO_SERVER: Final = "no_server"
NO_ROOM: Final = "no_room"
UNSUITABLE: Final = "unsuitable"
"""This node cannot continue the connection: it uses SCTP, a persistence engine, or FULLNAT without a shared source address."""
SUPERSEDED: Final = "superseded"
"""The table's entry takes precedence: it is newer, or it has another server and the received one is inactive (IPVS's rule)."""

_target_key: Final = attrgetter(
    "protocol", "virtual", "virtual_port", "mark", "server", "server_port", "state", "flags", "seconds"
)


class Target(msgspec.Struct):
    """A ``struct connection`` without its client, ready for all entries that have the same other fields."""

    server: Server
    generation: int
    """The server's generation at the lookup. It changes when the server is removed."""
    virtual: bytes
    tail: bytes
    """The bytes of the struct from the virtual port on."""

    def connection(self, client: bytes, port: bytes) -> bytes:
        return b"".join((client if len(client) == 16 else MAPPED + client, self.virtual, port, self.tail))

    def connection_of(self, entry: Entry) -> bytes:
        connection = self.connection(entry.client, entry.client_port.to_bytes(2))
        if entry.fullnat is None:
            return connection
        offset = Connection.local_port.offset
        return connection[:offset] + entry.fullnat.source_port.to_bytes(2) + connection[offset + 2 :]

    def can_continue(self, entry: Entry) -> bool:
        """Whether the server would receive the connection's packets with the same source as from the peer."""
        if entry.is_template:
            return True
        if self.server.entry.forwarding is not Forwarding.FULLNAT:
            return entry.fullnat is None
        return entry.fullnat is not None


class SyncImport(msgspec.Struct):
    """Inserts received entries, and counts those that it cannot insert at once."""

    instance: Instance
    table: Table
    refused: Counter[str] = msgspec.field(default_factory=Counter)
    inserted: int = 0
    _default_keep: Keep | None = None
    """The protection of a master's entries; ``None`` on other nodes."""
    _fullnat_sources: frozenset[bytes] = frozenset()
    _targets: dict[tuple[object, ...], Target | None] = {}
    """Keyed by all fields of an entry but its client and FULLNAT port; ``None`` if the server is not in the table."""
    _decoded: dict[tuple[bytes, ...], tuple[Target, Entry]] = {}
    """The targets by the encoded form of those fields, each with one of its entries. Decoding costs more than inserting."""
    _waiting: dict[tuple[object, ...], tuple[Entry, float]] = {}
    """The entries without a server, with the times of their arrival; the oldest first."""

    def set_role(self, *, sole_master: bool, authenticated: bool) -> None:
        """Set which entries of the table a received entry may replace.

        A master cannot ignore all entries, because the previous master sends its newest connections after the takeover. It
        cannot accept them all either: without a key, any host on the link could then redirect or close an open connection.
        """
        keep = None if not sole_master else Keep.NEWER if authenticated else Keep.OPEN
        if keep is not self._default_keep:
            self._default_keep = keep
            self.clear_targets()

    def set_fullnat_sources(self, sources: frozenset[str]) -> None:
        """Accept the FULLNAT connections that have one of these source addresses."""
        self._fullnat_sources = frozenset(map(packed, sources))

    def waiting(self, now: float) -> int:
        """Drop the waiting entries that have expired; return how many still wait for their server."""
        expired = [key for key, (entry, since) in self._waiting.items() if _remaining_s(entry, since, now) <= 0]
        for key in expired:
            del self._waiting[key]
        return len(self._waiting)

    def receive(self, messages: Sequence[bytes], sync_id: int, now: float) -> int:
        """Insert the entries of IPVS sync messages in order; return how many were valid. ``now`` is the monotonic time."""
        connections: list[bytes] = []
        valid = 0
        for message in messages:
            if (plain := ipvs_sync.split(message, sync_id)) is not None:
                valid += self._add_plain(plain, connections, now)
                continue
            entries, dropped = ipvs_sync.decode(message, sync_id)
            self.refused.update(reason.value for reason in dropped)
            valid += len(entries)
            for entry in entries:
                self._add(entry, connections, now)
        self._insert(connections)
        return valid

    def _add_plain(self, entries: Sequence[tuple[bytes, ...]], connections: list[bytes], now: float) -> int:
        """Do the work of ``_add`` for the result of ``ipvs_sync.split``; return how many entries were valid."""
        valid = len(entries)
        for parts in entries:
            head, port, middle, client, tail = parts
            if cached := self._decoded.get((head, middle, tail)):
                target, similar = cached
                if target.server.value.generation == target.generation:
                    if self._waiting:
                        self._waiting.pop(_connection_key(similar, client, int.from_bytes(port)), None)
                    connections.append(target.connection(client, port))
                    continue
            entry = ipvs_sync.decode_parts(parts)
            if not isinstance(entry, Entry):
                self.refused[entry.value] += 1
                valid -= 1
            elif found := self._add(entry, connections, now):
                self._decoded[head, middle, tail] = found, entry
        return valid

    def _add(self, entry: Entry, connections: list[bytes], now: float) -> Target | None:
        """Append an entry's connection and return its target, or count why it cannot be inserted."""
        if entry.protocol not in (0, *PROTOCOL_OF) or entry.engine or entry.engine_data:
            self.refused[UNSUITABLE] += 1
            return None
        if entry.fullnat and entry.fullnat.source not in self._fullnat_sources:
            self.refused[UNSUITABLE] += 1
            return None
        self._waiting.pop(_connection_key(entry, entry.client, entry.client_port), None)  # this entry supersedes it
        target = self._target(entry)
        if target is None:
            self.refused[NO_SERVER] += 1
            self._wait(entry, now)
            return None
        if not target.can_continue(entry):
            self.refused[UNSUITABLE] += 1
            return None
        connections.append(target.connection_of(entry))
        return target

    def _insert(self, connections: Sequence[bytes]) -> None:
        for outcome, count in Counter(map(itemgetter(0), self.instance.insert(connections))).items():
            if outcome is Outcome.NO_ROOM:
                self.refused[NO_ROOM] += count
            elif outcome is Outcome.IGNORED:
                self.refused[SUPERSEDED] += count
            else:
                self.inserted += count

    def table_changed(self, now: float) -> None:
        """Insert the waiting entries whose server has been added, with their remaining timeout."""
        self.clear_targets()
        self.waiting(now)
        # Thousands may wait for a server that is never added: look up only the entries whose address is in some service.
        servers = (server for service in self.table.services.values() for server in service.servers)
        addresses = {packed(server.entry.endpoint.address) for server in servers}
        ready = [(key, entry, since) for key, (entry, since) in self._waiting.items() if _server_of(entry) in addresses]
        connections = []
        for key, entry, since in ready:
            target = self._target(msgspec.structs.replace(entry, seconds=_remaining_s(entry, since, now)))
            if target is not None:
                del self._waiting[key]
                if target.can_continue(entry):
                    connections.append(target.connection_of(entry))
        self._insert(connections)

    def clear_targets(self) -> None:
        """Clear the cache, because services, servers or timeouts have changed."""
        self._targets.clear()
        self._decoded.clear()

    def _wait(self, entry: Entry, now: float) -> None:
        """Keep an entry whose server is not in the table.

        Each node runs its own checks, so a recovered server can get connections on the master before this node has added it.
        If the entry were discarded, an idle connection would not be sent again, and the next failover would lose it.
        """
        if entry.state in (TcpState.TIME_WAIT, TcpState.CLOSE) and entry.protocol == ipvs_sync.TCP:
            return  # the connection is closed
        if len(self._waiting) >= MAX_WAITING:
            del self._waiting[next(iter(self._waiting))]
        self._waiting[_connection_key(entry, entry.client, entry.client_port)] = entry, now

    # -- lookup -----------------------------------------------------------------------------------------------

    def _target(self, entry: Entry) -> Target | None:
        key = _target_key(entry)
        if entry.fullnat:
            key += (entry.fullnat.source, entry.fullnat.server)
        target = self._targets.get(key)
        if target is not None and target.server.value.generation == target.generation:
            return target
        if target is None and key in self._targets:
            return None
        # Not cached, or stale: another thread may just have removed the server.
        if len(self._targets) >= MAX_TARGETS:
            self.clear_targets()
        target = self._targets[key] = self._find(entry)
        return target

    def _find(self, entry: Entry) -> Target | None:
        address = address_text(_server_of(entry))
        for key in _service_keys(entry, self.table):
            service = self.table.services.get(key)
            if service is None:
                continue
            server = service.find(Endpoint(address, entry.server_port))
            # In a port range, a server without a port receives the client's port.
            if server is None and key.last_port and entry.server_port == entry.virtual_port:
                server = service.find(Endpoint(address))
            # For FTP data, and in a service for all ports, the entry has the client's port or none: match the address alone.
            if server is None and (entry.server_port in (0, entry.virtual_port) or service.value.flags & ServiceFlag.ANY_PORT):
                server = next((candidate for candidate in service.servers if candidate.entry.endpoint.address == address), None)
            if server is None:
                continue
            source_index = self.table.source_index(server, address_text(entry.fullnat.source)) if entry.fullnat else 0
            if source_index is not None:
                return self._new_target(entry, service, server, source_index)
        return None

    def _new_target(self, entry: Entry, service: Service, server: Server, source_index: int) -> Target:
        value, settings = server.value, self.instance.settings
        flags = ConnectionFlag.FOREIGN
        if entry.is_template:
            flags |= ConnectionFlag.TEMPLATE | (ConnectionFlag.ASSURED if entry.state else 0)
            state, seconds = 0, entry.seconds or TEMPLATE_S
            max_jiffies = jiffies_of(service.entry.persistence_timeout_s or TEMPLATE_S, settings.hz)
        else:
            if entry.fullnat:
                flags |= ConnectionFlag.FULLNAT
            elif value.forwarding:  # DR or TUN: the replies bypass the eBPF programs
                flags |= ConnectionFlag.NO_OUTPUT
            if service.value.flags & ServiceFlag.ANY_PORT:
                flags |= ConnectionFlag.KEEP_PORT
            if not entry.flags & ipvs_sync.INACTIVE and entry.protocol == ipvs_sync.TCP:
                flags |= ConnectionFlag.ACTIVE
            state = entry.state if entry.protocol == ipvs_sync.TCP else TcpState.UDP
            seconds, max_jiffies = entry.seconds, settings.timeout[state]
        # Cap the timeout at that of a local connection, so that a forged entry cannot stay indefinitely.
        jiffies = min(jiffies_of(seconds, settings.hz) or max_jiffies, max_jiffies)
        virtual = entry.virtual
        if entry.is_template and not entry.protocol:  # a firewall-mark template has the mark in place of the address
            virtual = entry.mark.to_bytes(4, "big")
        protocol, port = entry.protocol, port_to_network(entry.virtual_port)
        # A range or a group has one template per client. A peer may send it for any of their ports.
        if entry.is_template and (service.entry.key.last_port or service.entry.persistence_group is not None):
            virtual, port, protocol = template_key(service)
            flags |= ConnectionFlag.GROUP if service.entry.persistence_group is not None else 0
        connection = Connection(
            virtual_port=port,
            protocol=protocol,
            state=state,
            flags=flags,
            server=server.number,
            generation=value.generation,
            expires=jiffies,
            packets=settings.sync_threshold,  # as in IPVS; a higher count later shows that the client has used it here
            last_sync=self._keep(entry),
            snat_address=source_index,
        )
        return Target(server, value.generation, mapped(virtual), bytes(connection)[Connection.virtual_port.offset :])

    def _keep(self, entry: Entry) -> Keep:
        if self._default_keep is not None and entry.flags & ipvs_sync.IMPORTED:  # a copy of what this node has sent earlier
            return Keep.ALL
        if entry.protocol == ipvs_sync.TCP and entry.state in (TcpState.SYN_RECV, TcpState.SYNACK):
            return Keep.OPEN  # the client may have repeated its SYN to this node, and completed the handshake here
        return self._default_keep or Keep.NEWER


def _server_of(entry: Entry) -> bytes:
    """Return the server's address in 16 bytes."""
    return entry.fullnat.server if entry.fullnat else mapped(entry.server)


def _remaining_s(entry: Entry, since: float, now: float) -> int:
    """Return the seconds until an entry received at ``since`` expires."""
    return (entry.seconds or TEMPLATE_S) - int(now - since)


def _connection_key(entry: Entry, client: bytes, port: int) -> tuple[object, ...]:
    return (entry.protocol, client, port, entry.virtual, entry.virtual_port)


def _service_keys(entry: Entry, table: Table) -> list[ServiceKey]:
    """Return the keys of services to try, in the order of the programs: by mark, port, port range, and address alone."""
    keys = []
    if entry.mark:
        keys.append(ServiceKey.of_mark(entry.mark, ipv6=len(entry.client) == 16))
    protocol: Protocol | None = PROTOCOL_OF.get(entry.protocol)
    if protocol is not None:
        virtual = str(ip_address(entry.virtual))
        key = ServiceKey(protocol, Endpoint(virtual, entry.virtual_port))
        keys += [key] if key in table.services else table.ranges.ranges(key)
        keys.append(ServiceKey(protocol, Endpoint(virtual)))
    elif entry.is_template and (member := table.group_member(entry.mark, ipv6=len(entry.client) == 16)):
        keys.append(member)
    return keys


# -- the grace period, in which the programs drop TCP segments of unknown connections (bpf/sync_grace.h) ---------------

GRACE_S: Final = {
    Phase.STEADY: 0.1,  # less than TCP's retransmission timeout; the end of a short partition is not announced
    Phase.STANDBY: 1.0,  # the interval of the hellos with which the nodes find each other again
    Phase.TRANSFER: 5.0,
}


class GracePeriod:
    """The grace period of one instance. It is off until ``set_phase`` is called."""

    def __init__(self, instance: Instance, table: Table) -> None:
        self._instance, self._table = instance, table
        self._phase: Phase | None = None
        self._written: dict[Endpoint, int] | None = None  # as in the map; ``None`` while it has those of a previous worker
        self._fullnat_sources: frozenset[str] = frozenset()
        self._fullnat_servers: frozenset[Endpoint] = frozenset()

    def set_phase(self, phase: Phase) -> None:
        if phase is self._phase:
            return
        self._phase, instance = phase, self._instance
        instance.maps["sync_grace"].update(bytes(4), bytes(SyncGrace(jiffies=round(GRACE_S[phase] * instance.settings.hz))))
        instance.set_flag(SettingFlag.SYNC_GRACE, on=True)
        instance.set_flag(SettingFlag.SYNC_GRACE_REPLIES, on=phase is not Phase.STEADY)  # routed traffic is otherwise untouched
        instance.set_flag(SettingFlag.SYNC_TRANSFER, on=phase is Phase.TRANSFER)

    def set_fullnat(self, sources: frozenset[str], servers: frozenset[Endpoint]) -> None:
        """Extend the period to the replies to these source addresses, from the table's FULLNAT servers and from ``servers``."""
        if (sources, servers) != (self._fullnat_sources, self._fullnat_servers):
            self._fullnat_sources, self._fullnat_servers = sources, servers
            self.update_servers()

    def update_servers(self) -> None:
        """Write the endpoints to the map by which the programs recognise the replies of servers."""
        roles = self._roles()
        listed = self._instance.maps["nat_servers"]
        if self._written is None:
            removed = set(listed.keys()) - set(map(_key, roles))
        else:
            removed = set(map(_key, self._written.keys() - roles.keys()))
        for key in removed:
            listed.delete(key)
        for endpoint, role in roles.items() - (self._written or {}).items():
            listed.update(_key(endpoint), role.to_bytes())
        self._written = roles

    def _roles(self) -> dict[Endpoint, int]:
        roles: defaultdict[Endpoint, int] = defaultdict(int)
        services = [service for key, service in self._table.services.items() if key.protocol is Protocol.TCP or key.mark]
        for entry in (server.entry for service in services for server in service.all_servers()):
            if entry.forwarding is Forwarding.NAT:
                roles[entry.endpoint] |= EndpointRole.NAT_SERVER
            elif entry.forwarding is Forwarding.FULLNAT:
                roles[entry.endpoint] |= EndpointRole.FULLNAT_SERVER
        for source in self._fullnat_sources:
            roles[Endpoint(source)] |= EndpointRole.FULLNAT_SOURCE
        for server in self._fullnat_servers:
            roles[server] |= EndpointRole.FULLNAT_SERVER
        # The configured servers do not fit until a reload has resized the maps.
        return dict(islice(roles.items(), self._instance.maps["nat_servers"].max_entries))


def _key(endpoint: Endpoint) -> bytes:
    key = EndpointKey(port=port_to_network(endpoint.port))
    key.address.bytes[:] = packed(endpoint.address)
    return bytes(key)
