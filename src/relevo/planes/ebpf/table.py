"""The services and servers of the eBPF data plane, in maps that the daemon and the programs share in memory.

The programs read the table without a lock while it changes. An entry is therefore first written where no program reads it, and
then published by a single store: the index of a service, the pointer to a server list (``server_lists.py``), or the generation of
a removed server (``server_slots.py``). Keep that order. Weights and thresholds are single words, and are written in place.

A *retained* server has been removed from its service but may return soon. It gets no new connections, and keeps its slot and its
open connections. The caller of ``apply`` specifies which servers are retained. A new daemon adopts the previous daemon's table.
"""

from __future__ import annotations

import ctypes
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from ipaddress import IPv4Address, ip_address
from typing import Final

from msgspec.structs import replace

from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey, TunnelChecksum
from relevo.model.plane_state import Traffic
from relevo.model.port_ranges import KeyIndex, equivalent_endpoints
from relevo.model.service_table import (
    TRANSLATING,
    AddServer,
    AddService,
    DeleteServer,
    DeleteService,
    EditServer,
    EditService,
    Operation,
    RetainedServers,
    ServerEntry,
    ServerState,
    ServiceEntry,
    ServiceState,
)
from relevo.model.services import PersistenceGroup
from relevo.planes.ebpf.flood_protection import FloodProtection
from relevo.planes.ebpf.fullnat_sources import SnatAddresses
from relevo.planes.ebpf.handshakes import HandshakeCounters
from relevo.planes.ebpf.layout import (
    Connection,
    ConnectionFlag,
    Counters,
    ServerValue,
    ServiceFlag,
    ServiceGroup,
    ServiceValue,
    SettingFlag,
    address_text,
    jiffies_of,
    packed,
    port_to_network,
)
from relevo.planes.ebpf.loader.loaded_instance import Instance
from relevo.planes.ebpf.map_entries import (
    COUNTER_NAMES,
    FORWARDINGS,
    PROTOCOLS,
    TUNNELS,
    AddressFilter,
    Server,
    Service,
    counter_value,
    family_of,
    is_ipv6,
    server_entry,
    service_entry,
    template_key,
    total_traffic,
    traffic_of,
)
from relevo.planes.ebpf.replace_service import SuccessorServers, copy_templates
from relevo.planes.ebpf.requirements import MAX_SERVERS
from relevo.planes.ebpf.server_lists import ServerLists, restart_wrr
from relevo.planes.ebpf.server_slots import ServerSlots
from relevo.planes.ebpf.service_index import ServiceIndex
from relevo.planes.ebpf.shared_arrays import MmapArray, SlotAllocator, clear_value
from relevo.planes.interface import Refused
from relevo.planes.refusals import Kind, Refusal
from relevo.schedulers import maglev
from relevo.schedulers.round_robin import WeightedRoundRobin

NO_SPACE: Final = "the eBPF maps have no space left for its server list or hash table"

SourceTowards = Callable[[str], str]
"""Returns the source address of this node's packets to an address. A local address is returned unchanged."""


class Table:
    """The services of an instance. With ``adopt``, the table starts with the services that a previous daemon left."""

    def __init__(
        self, instance: Instance, source_towards: SourceTowards, *, maglev_size: int = maglev.DEFAULT_SIZE, adopt: bool = True
    ) -> None:
        self._instance = instance
        self._source_towards = source_towards
        self._service_values = MmapArray(instance.maps["services"], ServiceValue)
        self._free_services = SlotAllocator(0, instance.maps["services"].max_entries, ())
        self.slots = ServerSlots(instance)
        self._lists = ServerLists(instance.maps["server_lists"], maglev_size)
        self.snat_addresses = SnatAddresses(instance.maps["snat_addresses"])
        self._flood_protection = FloodProtection(instance)
        self.handshakes = HandshakeCounters(instance)
        self._virtual_filter = AddressFilter(instance.settings.virtual_filter)
        self._server_filter = AddressFilter(instance.settings.server_filter)
        self._closed: frozenset[str] | None = None  # VIPs that another node holds; ``None`` until that is known
        self._removed: deque[tuple[Service, Server]] = deque()  # deleted by ``apply``, until ``_release_removed``
        self._retained: RetainedServers = frozenset()
        self._index = ServiceIndex(instance)
        self._added: list[Service] = []  # by ``apply``, until ``_activate_added``
        self._replaced: list[tuple[Service, tuple[ServiceKey, ...]]] = []  # deleted with successors, likewise
        self.has_unpublished = False
        """Whether the server list or hash table of a service did not fit. Each ``apply`` retries it."""
        self.services: dict[ServiceKey, Service] = {}
        self.ranges = KeyIndex()
        """The keys of ``services`` that are port ranges."""
        if adopt:
            self._adopt()

    # -- operations --------------------------------------------------------------------------------------------

    def apply(self, operations: Sequence[Operation], retained: RetainedServers | None = None) -> list[Refused]:
        """Apply operations in order; return those that were refused, with reasons. A refused operation changes nothing.

        If a service's server list does not fit, that service refuses new clients, and its state has the reason.
        """
        retained_before = self._retained
        if retained is not None:
            self._retained = retained
        self._lists.reclaim()  # by now no program still reads a list that the previous call has replaced
        refused = []
        for operation in operations:
            # A slot may be freed only after its service's list has been published without it. Publishing after each deletion
            # would rebuild a hash table once for each server, so consecutive deletions are released together. Any other
            # operation may add the same server again, or need its slot.
            if self._removed and not isinstance(operation, DeleteServer):
                self._release_removed()
            if reason := self._apply(operation):
                refused.append(Refused(operation, reason))
        self._release_removed()
        self._free_retained(retained_before - self._retained)  # after the operations, which may have added such a server again
        self._publish_changed()
        self._activate_added()
        self._set_flags()
        return refused

    def _apply(self, operation: Operation) -> Refusal | None:
        match operation:
            case AddService(service=entry):
                return self._add_service(entry)
            case EditService(service=entry):
                return self._edit_service(entry)
            case DeleteService(key=key, successors=successors):
                return self._delete_service(key, successors)
            case AddServer(key=key, server=server):
                return self._add_server(key, server)
            case EditServer(key=key, server=server):
                return self._edit_server(key, server)
            case DeleteServer(key=key, endpoint=endpoint):
                return self._delete_server(key, endpoint)

    def _set_flags(self) -> None:
        """Set the flags of the features that some service uses. The programs skip the others for every packet."""
        values = [service.value for service in self.services.values()]
        self._instance.set_flag(SettingFlag.MARKS, on=self.has_marks)
        self._instance.set_flag(SettingFlag.SYN_CHALLENGE, on=any(value.flags & ServiceFlag.SYN_PROOF for value in values))
        self._instance.set_flag(SettingFlag.LIMITS, on=any(value.flags & ServiceFlag.LIMITED for value in values))
        self._instance.set_flag(SettingFlag.SERVES_ITSELF, on=any(server.value.is_local for server in self._servers()))

    def _publish_changed(self) -> None:
        # Publish services that already have a list first: a shorter new list may free space for a service that has none.
        for service in sorted(self.services.values(), key=lambda service: not service.written):
            if service.dirty:
                self._publish(service)
        self.has_unpublished = any(service.dirty for service in self.services.values())

    def _publish(self, service: Service) -> None:
        if len(service.servers) > WeightedRoundRobin.batches_above and service.entry.scheduler == "wrr":
            restart_wrr(service)
        # The new list is written beside the previous one, so a nearly full map may lack the space for both. The previous list
        # cannot simply stay: it refers to slots that another service may soon reuse, which would then get this service's clients.
        # It is therefore dropped, and the second attempt can use its space.
        for _ in range(2 if service.written else 1):
            try:
                self._lists.publish(service)
            except MemoryError:
                self._lists.drop(service)
            else:
                return

    def remap(self) -> None:
        """Continue with maps that have been resized, and publish the services whose lists did not fit."""
        self._free_services.extend(self._instance.maps["services"].max_entries)
        self.slots.extend()
        self._lists.remap()
        self.snat_addresses.remap()
        for service in self.services.values():
            service.value = self._service_values[service.number]
        for slot in (slot for server in self._servers() for slot in server.slots()):
            slot.value = self.slots[slot.number]
        self._lists.reclaim()
        self._publish_changed()

    # -- services ----------------------------------------------------------------------------------------------

    def _add_service(self, entry: ServiceEntry) -> Refusal | None:
        if entry.key in self.services:
            return Refusal(Kind.SERVICE_EXISTS)
        if entry.key.protocol is Protocol.SCTP:
            return Refusal(Kind.NO_SCTP)
        if not (entry.key.endpoint.port or entry.key.mark or entry.persistence_timeout_s):
            return Refusal(Kind.NOT_PERSISTENT)
        if not self._free_services:
            return Refusal(Kind.TOO_MANY_SERVICES, limit=self._instance.maps["services"].max_entries)
        number = self._free_services.allocate()
        value = self._service_values[number]
        clear_value(value)
        service = self.services[entry.key] = Service(entry, number, value)
        self.handshakes.add_service(service)
        self._write_service(service)
        self._mark_changed(service)
        self._add_to_filter(entry.key)
        self._added.append(service)
        return None

    def _edit_service(self, entry: ServiceEntry) -> Refusal | None:
        service = self.services.get(entry.key)
        if service is None:
            return Refusal(Kind.NO_SERVICE)
        previous, service.entry = service.entry, entry
        self._write_service(service)
        if previous.scheduler != entry.scheduler:
            service.value.cursor = service.value.threshold = 0
            self._mark_changed(service)
        granularity_changed = previous.client_mask != entry.client_mask
        if previous.persistence_timeout_s and (granularity_changed or not entry.persistence_timeout_s):
            self._delete_templates(service)
        return None

    def _delete_service(self, key: ServiceKey, successors: tuple[ServiceKey, ...]) -> Refusal | None:
        service = self.services.pop(key, None)
        if service is None:
            return Refusal(Kind.NO_SERVICE)
        if successors:
            self._replaced.append((service, successors))
        else:
            self._free_service(service)
        return None

    def _free_service(self, service: Service) -> None:
        key = service.entry.key
        self._index.remove(key, service.number)  # first, so that no packet finds the service any more
        service.value.flags = 0
        if not key.mark:
            self._virtual_filter.discard(key.endpoint.address)
        for server in service.all_servers():
            self._free_server(service, server)
        self._lists.drop(service)
        self._free_services.release(service.number)

    def _activate_added(self) -> None:
        """Direct packets to the added services. Then free the services that they replace.

        A reload that turns port 80 into the range 80-90 arrives as a deletion and an addition. Applied literally, the deletion
        would end all connections, and the addition would refuse clients until its servers had followed. Both therefore take
        effect here, after the last operation: the new service gets its templates, then the packets, and then the old slots.
        """
        added = dict.fromkeys(service for service in self._added if self.services.get(service.entry.key) is service)
        replaced, self._added, self._replaced = self._replaced, [], []
        successor_servers = {
            server: target
            for service, successors in replaced
            for server in service.all_servers()
            if (target := self._successor(server, service.entry.key, successors))
        }
        obsolete_templates = copy_templates(self._instance, successor_servers, added)
        for service in added:
            self._index.add(service.entry.key, service.number)
        for service, successors in replaced:
            self._hand_over(service, successor_servers)
            self._free_service(service)
            if successor := self.services.get(successors[0]):
                _add_traffic(successor.value.former, service.value.former)
        if replaced:
            self.slots.hand_over({service.entry.key: successors[0] for service, successors in replaced})
        for slot in obsolete_templates:
            self._instance.delete(slot, 0)
        self.ranges = KeyIndex(key for key in self.services if key.last_port)

    def _successor(self, server: Server, key: ServiceKey, successors: tuple[ServiceKey, ...]) -> tuple[Service, Server] | None:
        """Return the successor of service ``key`` and its server that inherit the connections of ``server``, if there are any."""
        for successor in filter(None, map(self.services.get, successors)):
            for endpoint in equivalent_endpoints(server.entry.endpoint, key, successor.entry.key):
                target = successor.find(endpoint) or successor.retained.get(endpoint)
                if target is None and (successor.entry.key, endpoint) in self._retained and not self.slots.is_full:
                    target = successor.retained[endpoint] = self._new_server(successor, replace(server.entry, endpoint=endpoint))
                    target.value.is_retained = True
                    self._write_server(target)
                if target is not None and target.entry.forwarding is server.entry.forwarding:
                    return successor, target
        return None

    def _hand_over(self, service: Service, successor_servers: SuccessorServers) -> None:
        """Move the server slots of a replaced service to their successors. The other servers are freed with the service."""
        for server in filter(successor_servers.__contains__, service.all_servers()):
            successor, target = successor_servers[server]
            slots, server.inherited = server.slots(), []
            for slot in slots:
                slot.value.service = successor.number
                self._write_inherited(slot, target)
            target.inherited += slots
        service.servers, service.retained = [server for server in service.all_servers() if server not in successor_servers], {}

    def _add_to_filter(self, key: ServiceKey) -> None:
        """Add a service's address to the programs' Bloom filter. A firewall-mark service has no address."""
        if not key.mark:
            self._virtual_filter.add(key.endpoint.address)

    def _write_service(self, service: Service) -> None:
        """Write a service's value, except for the fields that ``ServerLists`` writes."""
        entry, value = service.entry, service.value
        key = entry.key
        flags = ServiceFlag.USED
        if {"sh-fallback", "mh-fallback", "dh-fallback"} & set(entry.scheduler_flags):
            flags |= ServiceFlag.FALLBACK
        if {"sh-port", "mh-port"} & set(entry.scheduler_flags):
            flags |= ServiceFlag.HASH_PORT
        # In a persistent service without a port, IPVS keeps the client's destination port (``ip_vs_sched_persist``). For example,
        # a firewall mark may combine ports 80 and 443, while its servers specify only one port, for their health checks.
        if entry.persistence_timeout_s and not key.endpoint.port:
            flags |= ServiceFlag.ANY_PORT
        if key.last_port:
            flags |= ServiceFlag.RANGE
        if (group := entry.persistence_group) is not None:
            self._instance.maps["service_groups"].update(
                service.number.to_bytes(4, "little"), bytes(ServiceGroup(group.number, group.mark))
            )
            flags |= ServiceFlag.GROUPED
        if entry.one_packet:
            flags |= ServiceFlag.ONE_PACKET
        if entry.refuses_by_reset:
            flags |= ServiceFlag.RESET
        if key.endpoint.address in (self._closed or ()):
            flags |= ServiceFlag.CLOSED
        flags |= self._flood_protection.write(service.number, value.flags, entry.flood_protection, ipv6=key.is_ipv6)
        # Templates store a firewall mark as an address, as IPVS and its sync protocol do: mark 7 is 0.0.0.7.
        value.address.bytes[:] = packed(str(IPv4Address(key.mark)) if key.mark else key.endpoint.address)
        value.mask.bytes[:] = entry.client_mask.to_bytes(16 if key.is_ipv6 else 4).rjust(16, b"\xff")  # IPv4 is mapped
        value.port = port_to_network(key.endpoint.port)
        value.protocol = 0 if key.mark else PROTOCOLS[key.protocol]
        value.family = family_of(key)
        value.persistence = jiffies_of(entry.persistence_timeout_s, self._instance.settings.hz)
        value.flags = flags

    def _delete_templates(self, service: Service) -> None:
        virtual = template_key(service)
        for slot, entry in self._instance.entries():
            if not entry.flags & ConnectionFlag.TEMPLATE:
                continue
            if (bytes(entry.virtual.bytes), entry.virtual_port, entry.protocol) == virtual:
                self._instance.delete(slot, 0)  # a template has no client port

    @staticmethod
    def _mark_changed(service: Service) -> None:
        """Mark a service's scheduler or servers as changed. The list is written once, after the last operation."""
        service.dirty = True
        if len(service.servers) <= WeightedRoundRobin.batches_above and service.entry.scheduler == "wrr":
            restart_wrr(service)  # immediately, because the new wrr state depends on the state after the previous operation

    # -- servers -----------------------------------------------------------------------------------------------

    def _find(self, key: ServiceKey, endpoint: Endpoint) -> tuple[Service | None, Server | None]:
        service = self.services.get(key)
        return service, service.find(endpoint) if service else None

    def _add_server(self, key: ServiceKey, entry: ServerEntry) -> Refusal | None:
        service, present = self._find(key, entry.endpoint)
        if service is None:
            return Refusal(Kind.UNDEFINED_SERVICE)
        if present is not None:
            return Refusal(Kind.DESTINATION_EXISTS)
        if len(service.servers) >= MAX_SERVERS:
            return Refusal(Kind.TOO_MANY_SERVERS_PER_SERVICE, limit=MAX_SERVERS)
        if self.slots.is_full and entry.endpoint not in service.retained:
            return Refusal(Kind.TOO_MANY_SERVERS, limit=self.slots.capacity)
        if reason := self._unsupported_reason(key, entry):
            return reason
        server = self._reuse_retained_server(service, entry) or self._new_server(service, entry)
        server.value.is_retained = False
        self.handshakes.add_server(service, server)
        self._write_server(server)
        service.servers.insert(0, server)
        service.by_endpoint[entry.endpoint] = server
        self._mark_changed(service)
        return None

    def _reuse_retained_server(self, service: Service, entry: ServerEntry) -> Server | None:
        """Return a retained server for reuse. If the forwarding method differs, free it: its connections use the old method."""
        server = service.retained.pop(entry.endpoint, None)
        if server is None:
            return None
        if server.entry.forwarding is not entry.forwarding:
            self._free_server(service, server)
            return None
        return Server(entry, server.number, server.value, entry.weight, server.inherited)

    def _new_server(self, service: Service, entry: ServerEntry) -> Server:
        server = self._occupy(service, entry, *self.slots.allocate(service.entry.key, entry))
        for endpoint, number, value in self.slots.reallocate_inherited(service.entry.key, entry):
            server.inherited.append(self._occupy(service, replace(entry, endpoint=endpoint), number, value))
        return server

    def _occupy(self, service: Service, entry: ServerEntry, number: int, value: ServerValue) -> Server:
        value.service = service.number
        self._instance.maps["traffic"].update(number.to_bytes(4, "little"), bytes(ctypes.sizeof(Counters)))
        self._server_filter.add(entry.endpoint.address)
        return Server(entry, number, value, entry.weight)

    def _edit_server(self, key: ServiceKey, entry: ServerEntry) -> Refusal | None:
        service, server = self._find(key, entry.endpoint)
        if service is None or server is None:
            return Refusal(Kind.NO_DESTINATION)
        if reason := self._unsupported_reason(key, entry):
            return reason
        server.entry = entry
        server.last_weight = entry.weight or server.last_weight
        self._write_server(server)
        self._mark_changed(service)
        return None

    def _delete_server(self, key: ServiceKey, endpoint: Endpoint) -> Refusal | None:
        service, server = self._find(key, endpoint)
        if service is None or server is None:
            return Refusal(Kind.NO_DESTINATION)
        service.servers.remove(server)
        del service.by_endpoint[endpoint]
        self._mark_changed(service)
        self._removed.append((service, server))
        return None

    def _release_removed(self) -> None:
        """Publish the lists without the removed servers, so that no scheduler picks them; then retain or free these servers."""
        for service in dict.fromkeys(service for service, _ in self._removed):
            self._publish(service)
        while self._removed:
            service, server = self._removed.popleft()
            if (service.entry.key, server.entry.endpoint) in self._retained:
                for slot in server.slots():
                    slot.value.is_retained, slot.value.weight = True, 0
                service.retained[server.entry.endpoint] = server
            else:
                self._free_server(service, server)

    def _free_retained(self, servers: RetainedServers) -> None:
        for key, endpoint in servers:
            service = self.services.get(key)
            if service is not None and endpoint in service.retained:
                self._free_server(service, service.retained.pop(endpoint))

    def _free_server(self, service: Service, server: Server) -> None:
        """Free a removed server's slots, which orphans its connections, and add its traffic counters to the service's."""
        for slot in server.slots():
            _add_traffic(service.value.former, self._traffic(slot.number))
            self._server_filter.discard(slot.entry.endpoint.address)
        self.slots.release(service.entry.key, server)

    def _unsupported_reason(self, key: ServiceKey, entry: ServerEntry) -> Refusal | None:
        if entry.forwarding is Forwarding.TUN:
            if entry.tunnel.kind not in TUNNELS:
                return Refusal(Kind.NO_TUNNEL, entry.tunnel.kind)
            if entry.tunnel.checksum is not TunnelChecksum.NONE:
                return Refusal(Kind.NO_TUNNEL_CHECKSUM)
        elif (":" in entry.endpoint.address) != key.is_ipv6 and not _can_translate_family(entry):
            return Refusal(Kind.NO_TRANSLATION)
        if entry.forwarding is Forwarding.FULLNAT:
            addresses = entry.local_addresses or (self._source_towards(entry.endpoint.address),)
            # This already stores the addresses, for ``_write_server`` to find. If that is not called, they stay unused.
            if self.snat_addresses.find_or_add(addresses) is None:
                return Refusal(Kind.TOO_MANY_LOCAL_ADDRESSES, limit=self.snat_addresses.capacity)
        return None

    def _write_server(self, server: Server) -> None:
        entry, value = server.entry, server.value
        source = self._source_towards(entry.endpoint.address)
        value.address.bytes[:] = packed(entry.endpoint.address)
        value.port = port_to_network(entry.endpoint.port)
        value.forwarding = FORWARDINGS[entry.forwarding]
        value.upper, value.lower = entry.upper_threshold, entry.lower_threshold
        value.weight = 0 if value.is_retained else entry.weight
        value.is_local = source == entry.endpoint.address
        if entry.forwarding is Forwarding.TUN:
            value.outer_source.bytes[:] = packed(source)
            value.tunnel, value.tunnel_port = TUNNELS[entry.tunnel.kind], port_to_network(entry.tunnel.port)
        if entry.forwarding is Forwarding.FULLNAT:
            addresses = entry.local_addresses or (source,)
            first = self.snat_addresses.find_or_add(addresses)  # ``None`` only after the node's address has changed
            value.snat_first, value.snat_count = (0, 0) if first is None else (first, len(addresses))
        _update_overload(value)
        for slot in server.inherited:
            self._write_inherited(slot, server)

    def _write_inherited(self, slot: Server, target: Server) -> None:
        """Give an inherited slot the settings of its successor. It keeps its port, which its connections use."""
        slot.entry, slot.value.is_retained = replace(target.entry, endpoint=slot.entry.endpoint), target.value.is_retained
        self._write_server(slot)

    def _free_unused_inherited(self) -> None:
        for service in self.services.values():
            for server in (server for server in service.all_servers() if server.inherited):
                slots, server.inherited = server.inherited, []
                for slot in slots:
                    if counter_value(slot.value.active) or counter_value(slot.value.inactive):
                        server.inherited.append(slot)
                    else:
                        self._free_server(service, slot)

    def _local_addresses(self, value: ServerValue) -> tuple[str, ...]:
        """Return a server's configured local addresses, or none if it uses only the default, this node's own address."""
        if value.forwarding != FORWARDINGS[Forwarding.FULLNAT]:
            return ()
        addresses = self.snat_addresses.read_range(value.snat_first, value.snat_count)
        return () if addresses == (self._source_towards(address_text(bytes(value.address.bytes))),) else addresses

    # -- addresses of this node --------------------------------------------------------------------------------

    def refresh_addresses(self) -> None:
        """Update which servers are local, and their source addresses, after this node's addresses or routes have changed."""
        addresses = {server.entry.endpoint.address for server in self._servers()}
        sources = {address: self._source_towards(address) for address in addresses}  # a system call each
        for server in self._servers():
            if self._is_stale(server, sources[server.entry.endpoint.address]):
                self._write_server(server)
        self._set_flags()

    def _is_stale(self, server: Server, source: str) -> bool:
        """Whether a server's slot was written for another source address than ``source``."""
        entry, value = server.entry, server.value
        if bool(value.is_local) is not (source == entry.endpoint.address):
            return True
        if entry.forwarding is Forwarding.TUN:
            return bytes(value.outer_source.bytes) != packed(source)
        if entry.forwarding is Forwarding.FULLNAT and not entry.local_addresses:
            return self.snat_addresses.read_range(value.snat_first, 1) != (source,)
        return False

    def close_addresses(self, closed: frozenset[str]) -> None:
        """Stop balancing packets to the addresses in ``closed``, which another node now holds."""
        if closed == self._closed:
            return
        self._closed = closed
        for service in self.services.values():
            self._write_service(service)

    @property
    def has_marks(self) -> bool:
        return any(key.mark for key in self.services)

    @property
    def has_connections(self) -> bool:
        values = (slot.value for server in self._servers() for slot in server.slots())
        return any(counter_value(value.active) or counter_value(value.inactive) for value in values)

    def source_index(self, server: Server, source: str) -> int | None:
        """Return the index by which a connection to a FULLNAT server refers to one of the server's source addresses."""
        first: int = server.value.snat_first
        sources = self.snat_addresses.read_range(first, server.value.snat_count)
        return first + sources.index(source) if source in sources else None

    def local_server_addresses(self) -> set[str]:
        """Return the addresses of the NAT and FULLNAT servers on this node."""
        entries = (server.entry for server in self._servers() if server.value.is_local)
        return {entry.endpoint.address for entry in entries if entry.forwarding in TRANSLATING}

    def fullnat_addresses(self) -> set[str]:
        """Return the source addresses that FULLNAT uses."""
        values = (server.value for server in self._servers() if server.entry.forwarding is Forwarding.FULLNAT)
        ranges = {(value.snat_first, value.snat_count) for value in values}
        return {address for first, count in ranges for address in self.snat_addresses.read_range(first, count)}

    def equivalent_server(self, member: Service, template: Connection) -> ServerEntry | None:
        """Return the server that a group's template selects in ``member``, after the template's own slot has been freed."""
        freed = self.slots[template.server]
        address = address_text(bytes(freed.address.bytes)) if freed.generation == template.generation + 1 else ""
        return next((server.entry for server in member.servers if server.entry.endpoint.address == address), None)

    def group_member(self, mark: int, *, ipv6: bool) -> ServiceKey | None:
        """Return a member of the group that has this firewall mark in IPVS."""
        groups = ((key, service.entry.persistence_group) for key, service in list(self.services.items()))
        return next((key for key, group in groups if group is not None and group.mark == mark and key.is_ipv6 == ipv6), None)

    def families(self) -> set[int]:
        """Return the address families (4, 6) of the servers and of their clients."""
        clients = {6 if key.is_ipv6 else 4 for key, service in self.services.items() if service.all_servers()}
        return clients | {6 if ":" in server.entry.endpoint.address else 4 for server in self._servers()}

    # -- observation -------------------------------------------------------------------------------------------

    def _servers(self) -> Iterator[Server]:
        return (server for service in self.services.values() for server in service.all_servers())

    def _traffic(self, number: int) -> Traffic:
        return traffic_of(self._instance.maps["traffic"].lookup(number.to_bytes(4, "little")) or bytes(ctypes.sizeof(Counters)))

    def observe(self) -> list[ServiceState]:
        """Return the whole table; servers in the order in which they were added, oldest first."""
        self._flood_protection.rotate_keys()
        self._free_unused_inherited()
        services = self.services.values()
        if any(self._flood_protection.refused_recently(service.number, service.value.flags) for service in services):
            self._flood_protection.find_limited_sources()
        return [self._service_state(service) for service in self.services.values()]

    def _service_state(self, service: Service) -> ServiceState:
        traffic = [self._traffic(server.number) for server in service.servers]
        passive = [self.handshakes.read(service, server) for server in service.servers]
        servers = [
            ServerState(
                server=server.entry,
                active=sum(counter_value(slot.value.active) for slot in server.slots()),
                inactive=sum(counter_value(slot.value.inactive) for slot in server.slots()),
                persistent=counter_value(server.value.templates),
                overloaded=bool(server.value.overloaded),
                traffic=counted,
                half_open=half_open,
                handshakes=handshakes,
                ended_without_data=without_data,
            )
            for server, counted, (handshakes, half_open, without_data) in zip(service.servers, traffic, passive, strict=True)
        ]
        removed = [*service.retained.values(), *(slot for server in service.all_servers() for slot in server.inherited)]
        # Removed servers are included, so that the totals never decrease.
        parts: list[Traffic | Counters] = [*traffic, *(self._traffic(slot.number) for slot in removed), service.value.former]
        total = total_traffic(parts)
        return ServiceState(
            service=service.entry,
            servers=tuple(reversed(servers)),
            traffic=total,
            clients=self.handshakes.outcomes(service, total),
            refused=self.handshakes.refused(service),
            listen_error=NO_SPACE if service.dirty else "",
            flood_protection=self._flood_protection.state(service.number, service.value.flags),
        )

    def server_value(self, number: int) -> ServerValue:
        """Return a copy, which stays valid if the slot is reused."""
        return ServerValue.from_buffer_copy(self.slots[number])

    def is_closed(self, address: str) -> bool:
        """Whether another node holds this VIP."""
        return self._closed is not None and address in self._closed

    def server_numbers(self) -> dict[int, tuple[ServiceKey, ServerEntry, int]]:
        """Return service key, entry and generation of each server, by index."""
        return {
            slot.number: (key, slot.entry, int(slot.value.generation))
            for key, service in self.services.items()
            for server in service.all_servers()
            for slot in server.slots()
        }

    # -- adoption ----------------------------------------------------------------------------------------------

    def _adopt(self) -> None:
        last_ports = self._index.last_ports()
        for number, copy in self._service_values.copies():  # the memory of free slots need not be mapped
            if copy.flags & ServiceFlag.RANGE and number not in last_ports:  # the daemon was killed before it activated the range
                self._service_values[number].flags = 0
            elif copy.flags & ServiceFlag.USED:
                self._adopt_service(number, self._service_values[number], last_ports.get(number, 0))
        self.ranges = KeyIndex(key for key in self.services if key.last_port)
        numbers = {service.number: service for service in self.services.values()}
        for number in self.slots.inherited({server.number for server in self._servers()}):
            self._adopt_inherited(number, numbers.get(self.slots[number].service))
        self._free_services = SlotAllocator(0, self._instance.maps["services"].max_entries, numbers.keys())
        self.slots.adopt(set(self.server_numbers()))
        self._set_flags()

    def _adopt_service(self, number: int, value: ServiceValue, last_port: int) -> None:
        flood_protection = self._flood_protection.read(number, value.flags, ipv6=is_ipv6(value))
        service = Service(service_entry(value, self._instance.settings.hz, flood_protection, last_port), number, value)
        if value.flags & ServiceFlag.GROUPED:
            group = ServiceGroup.from_buffer_copy(
                self._instance.maps["service_groups"].lookup(number.to_bytes(4, "little")) or b""
            )
            service.entry = replace(service.entry, persistence_group=PersistenceGroup(group.number, group.mark))
        self._lists.adopt(service)
        service.servers = [self._adopted_server(slot, self.slots[slot]) for slot in service.written]
        service.by_endpoint = {server.entry.endpoint: server for server in service.servers}
        for server in service.servers:
            self.handshakes.adopt_server(service, server)
        self.services[service.entry.key] = service
        self._add_to_filter(service.entry.key)
        if not last_port:
            self._index.add(service.entry.key, number)  # the daemon may have been killed before it activated the service

    def _adopt_inherited(self, number: int, service: Service | None) -> None:
        """Return a slot that no service lists to the server that has inherited it. Without one, its connections are orphaned."""
        value = self.slots[number]
        entry = server_entry(value, ())
        servers = (
            (server for server in service.servers if server.entry.endpoint.address == entry.endpoint.address) if service else ()
        )
        ports = (0, entry.endpoint.port)
        target = next((server for server in servers if server.entry.endpoint.port in ports or not entry.endpoint.port), None)
        if target is None:
            value.generation += 1
        else:
            target.inherited.append(self._adopted_server(number, value))

    def _adopted_server(self, slot: int, value: ServerValue) -> Server:
        entry = server_entry(value, self._local_addresses(value))
        self._server_filter.add(entry.endpoint.address)
        return Server(entry, slot, value, last_weight=value.weight or 1)  # a drained server's previous weight is not stored


def _add_traffic(total: Counters, part: Counters | Traffic) -> None:
    for name in COUNTER_NAMES:
        setattr(total, name, getattr(total, name) + getattr(part, name))


def _can_translate_family(entry: ServerEntry) -> bool:
    """Whether a server can have clients of the other IP version. An incoming packet must not have a loopback address."""
    return entry.forwarding is Forwarding.FULLNAT and not ip_address(entry.endpoint.address).is_loopback


def _update_overload(value: ServerValue) -> None:
    """Update the overload flag now, as the programs do when a connection opens or closes (``bpf/count.h``)."""
    connections = value.active + value.inactive
    if not value.upper:
        value.overloaded = 0
    elif connections >= value.upper:
        value.overloaded = 1
    elif connections < (value.lower or value.upper - value.upper // 4):
        value.overloaded = 0
