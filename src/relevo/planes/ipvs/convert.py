"""Conversion between the model's entries and the records of the kernel's IPVS.

The kernel stores less than an entry contains. Its table is therefore compared with a round-tripped entry,
``entry_of(service_of(entry), entry.key)``: the two directions must agree on everything that the kernel stores.
"""

from __future__ import annotations

from ipaddress import ip_address
from typing import Final

import msgspec

from relevo.model import Endpoint, Forwarding, Protocol, ServiceKey, Tunnel, TunnelChecksum, TunnelKind
from relevo.model.plane_state import Traffic
from relevo.model.scheduling import DH_FALLBACK
from relevo.model.service_table import Connection, ServerEntry, ServerState, ServiceEntry, ServiceState, flag_names, split_netmask
from relevo.wire.ipvs_proc import ConnectionLine
from relevo.wire.netlink import ipvs_netlink as wire
from relevo.wire.netlink.ipvs_netlink import Counters, Destination, Method, Service, ServiceId, TunnelType

PROTOCOLS: Final = {Protocol.TCP: wire.TCP, Protocol.UDP: wire.UDP, Protocol.SCTP: wire.SCTP}
FULLNAT: Final = 5
"""DPVS's number for FULLNAT; the kernel has none. ``relevo-ipvsadm`` also uses these records for other data planes."""
METHODS: Final = {
    Forwarding.NAT: Method.MASQUERADE,
    Forwarding.DR: Method.ROUTE,
    Forwarding.TUN: Method.TUNNEL,
    Forwarding.FULLNAT: Method.MASQUERADE,
}
TUNNELS: Final = {TunnelKind.IPIP: TunnelType.IPIP, TunnelKind.GUE: TunnelType.GUE, TunnelKind.GRE: TunnelType.GRE}
CHECKSUMS: Final = {
    TunnelChecksum.NONE: 0,
    TunnelChecksum.PLAIN: wire.TUNNEL_CHECKSUM,
    TunnelChecksum.REMOTE: wire.TUNNEL_REMOTE_CHECKSUM,
}
_FLAG_1, _FLAG_2, _FLAG_3 = wire.SCHEDULER_FLAGS
FLAGS: Final = {
    "sh-fallback": _FLAG_1,
    "sh-port": _FLAG_2,
    "mh-fallback": _FLAG_1,
    "mh-port": _FLAG_2,
    "flag-1": _FLAG_1,
    "flag-2": _FLAG_2,
    "flag-3": _FLAG_3,
}
"""The kernel has three flag bits, whose meaning depends on the scheduler."""

# Reverse mappings.
_PROTOCOL_OF: Final = {number: protocol for protocol, number in PROTOCOLS.items()}
_FORWARDING_OF: Final[dict[int, Forwarding]] = {
    Method.LOCAL: Forwarding.NAT,  # set by another program: the kernel never assigns this method itself
    **{int(method): forwarding for forwarding, method in METHODS.items() if forwarding is not Forwarding.FULLNAT},
}
_TUNNEL_OF: Final[dict[int, TunnelKind]] = {number: kind for kind, number in TUNNELS.items()}
_CHECKSUM_OF: Final = {number: checksum for checksum, number in CHECKSUMS.items()}


def identity_of(key: ServiceKey) -> ServiceId:
    family = wire.AF_INET6 if key.is_ipv6 else wire.AF_INET
    if key.mark:
        return ServiceId(key.mark, family)
    return ServiceId(0, family, PROTOCOLS[key.protocol], key.endpoint.address, key.endpoint.port)


def service_of(entry: ServiceEntry) -> Service:
    # A set, because two names may map to the same bit.
    flags = sum({FLAGS[name] for name in entry.scheduler_flags if name in FLAGS})
    flags |= wire.PERSISTENT if entry.persistence_timeout_s else 0
    flags |= wire.ONE_PACKET if entry.one_packet else 0
    return Service(
        identity=identity_of(entry.key),
        # Like dh, lblc keeps a destination on one server, but it skips those with weight 0.
        scheduler="lblc" if DH_FALLBACK in entry.scheduler_flags else entry.scheduler,
        flags=flags,
        timeout_s=entry.persistence_timeout_s,
        # IPv6 has a prefix length. 0 causes EINVAL, even for a non-persistent service (ip_vs_add_service).
        netmask=max(1, entry.persistence_granularity) if entry.key.is_ipv6 else entry.client_mask,
        engine=entry.persistence_engine,
    )


def destination_of(entry: ServerEntry) -> Destination:
    """Return the record of a server for a listing; FULLNAT has a number that the kernel does not use."""
    tunnel = entry.tunnel
    return Destination(
        address=entry.endpoint.address,
        port=entry.endpoint.port,
        method=FULLNAT if entry.forwarding is Forwarding.FULLNAT else METHODS[entry.forwarding],
        weight=entry.weight,
        upper_threshold=entry.upper_threshold,
        lower_threshold=entry.lower_threshold,
        tunnel_type=TUNNELS[tunnel.kind],
        tunnel_port=tunnel.port,
        tunnel_flags=CHECKSUMS[tunnel.checksum],
    )


def kernel_destination(entry: ServerEntry) -> Destination:
    """Return the record that the kernel gets. FULLNAT is NAT there (``fullnat``)."""
    if entry.forwarding is Forwarding.FULLNAT:
        entry = msgspec.structs.replace(entry, forwarding=Forwarding.NAT)
    return destination_of(entry)


def key_of(identity: ServiceId) -> ServiceKey | None:
    """Return a service's key; ``None`` for one that no configuration can declare."""
    if identity.mark:
        return ServiceKey.of_mark(identity.mark, ipv6=identity.family == wire.AF_INET6)
    protocol = _PROTOCOL_OF.get(identity.protocol)
    return None if protocol is None else ServiceKey(protocol, Endpoint(identity.address, identity.port))


def entry_of(service: Service, key: ServiceKey) -> ServiceEntry:
    names = flag_names(service.scheduler)
    flags = tuple(name for name, bit in zip(names, wire.SCHEDULER_FLAGS, strict=True) if service.flags & bit)
    length, netmask = (service.netmask, "") if key.is_ipv6 else split_netmask(service.netmask)
    return ServiceEntry(
        key=key,
        scheduler=service.scheduler,
        scheduler_flags=flags,
        one_packet=bool(service.flags & wire.ONE_PACKET),
        persistence_timeout_s=service.timeout_s if service.flags & wire.PERSISTENT else 0,
        persistence_granularity=length,
        persistence_netmask=netmask,
        persistence_engine=service.engine,
    )


def server_of(destination: Destination) -> ServerEntry:
    tunnel = Tunnel()
    if destination.method == Method.TUNNEL:
        kind = _TUNNEL_OF.get(destination.tunnel_type, TunnelKind.IPIP)
        tunnel = Tunnel(kind, destination.tunnel_port, _CHECKSUM_OF.get(destination.tunnel_flags, TunnelChecksum.NONE))
    return ServerEntry(
        endpoint=Endpoint(destination.address, destination.port),
        weight=destination.weight,
        forwarding=_FORWARDING_OF.get(destination.method, Forwarding.NAT),
        tunnel=tunnel,
        upper_threshold=destination.upper_threshold,
        lower_threshold=destination.lower_threshold,
    )


def traffic_of(counters: Counters) -> Traffic:
    return msgspec.convert(counters, Traffic, from_attributes=True)


def server_state(destination: Destination, entry: ServerEntry) -> ServerState:
    """Return the state of a server. The kernel does not report overload: it is derived from the counters."""
    connections = destination.active + destination.inactive
    return ServerState(
        server=entry,
        active=destination.active,
        inactive=destination.inactive,
        persistent=destination.persistent,
        # Between the two thresholds a server may still be overloaded, which cannot be detected here.
        overloaded=bool(destination.upper_threshold) and connections >= destination.upper_threshold,
        traffic=traffic_of(destination.counters),
    )


def service_state(service: Service, entry: ServiceEntry, servers: tuple[ServerState, ...]) -> ServiceState:
    return ServiceState(service=entry, servers=servers, traffic=traffic_of(service.counters))


def connection_of(line: ConnectionLine) -> Connection | None:
    """Convert a line of ``/proc/net/ip_vs_conn``; ``None`` for a protocol that no configuration can declare."""
    try:
        # The template of a firewall mark applies to every protocol; a ``ServiceKey.of_mark`` has TCP.
        protocol = Protocol.TCP if line.protocol == "IP" else Protocol(line.protocol)
    except ValueError:
        return None
    return Connection(
        protocol=protocol,
        client=Endpoint(line.client, line.client_port),
        virtual=Endpoint(line.virtual, line.virtual_port),
        server=Endpoint(line.server, line.server_port),
        mark=mark_of(line),
        state=line.state,
        expires_s=float(line.expires_s),
        template=line.client_port == 0,  # ip_vs_sched_persist; no client has this port
    )


def mark_of(line: ConnectionLine) -> int:
    """Return the firewall mark of a template, which the kernel lists as if it were an address; 0 where there is none."""
    if line.protocol != "IP":
        return 0
    address = ip_address(line.virtual)
    return int(address) >> (address.max_prefixlen - 32)  # for IPv6, the first 32 bits
