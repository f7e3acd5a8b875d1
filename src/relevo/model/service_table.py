"""The table of virtual services in a data plane: entries, operations on them, and their observed state.

The vocabulary is that of IPVS. ``fsm.pool`` computes desired entries, ``planes`` store them, ``observe`` reports them.

    Desired         a service and its servers, according to the configuration and health checks
    Operation       one step from the data plane's current table towards the desired one
    ServiceState    a service as reported by the data plane, with counters
    Connection      one connection; ``ConnectionFilter`` selects connections, and ``Trace`` predicts the path of a new one
    SyncTask        the connection sync that a data plane must perform

The API returns many of these types, and their field docstrings are published in its OpenAPI document (``web.api.openapi``).
"""

import enum
from collections.abc import Callable, Iterator
from ipaddress import ip_address, ip_network
from typing import Final

import msgspec

from relevo.model.configuration import PlaneTimeouts
from relevo.model.endpoint import Endpoint, Protocol, ServiceKey
from relevo.model.plane_state import ClientOutcomes, FloodProtectionState, Handshakes, SyncRole, Traffic
from relevo.model.scheduling import Trait, has_trait
from relevo.model.services import FloodProtectionSettings, Forwarding, PersistenceGroup, Tunnel, VirtualServer


def flag_names(scheduler: str) -> tuple[str, ...]:
    """Return the names of a scheduler's three flags in bit order. ipvsadm has specific names for two flags of sh and mh."""
    if has_trait(scheduler, Trait.SOURCE_HASH):
        return f"{scheduler}-fallback", f"{scheduler}-port", "flag-3"
    return "flag-1", "flag-2", "flag-3"


def split_netmask(mask: int) -> tuple[int, str]:
    """Return the ``persistence_granularity`` and the ``persistence_netmask`` for an IPv4 netmask."""
    length = mask.bit_count()
    return length, "" if mask == (1 << 32) - (1 << 32 - length) else ".".join(map(str, mask.to_bytes(4)))


def client_mask(service: "ServiceEntry | VirtualServer", bits: int) -> int:
    """Return the netmask of the clients that share a persistence template, for addresses of 32 or 128 ``bits``."""
    if service.persistence_netmask:
        return int.from_bytes(map(int, service.persistence_netmask.split(".")))
    return (1 << bits) - (1 << bits - service.persistence_granularity)


class ServiceEntry(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The settings of a virtual service in the data plane."""

    key: ServiceKey
    """Protocol, address and port, or firewall mark, that identify the service."""
    scheduler: str = "wlc"
    """Scheduling algorithm."""
    scheduler_flags: tuple[str, ...] = ()
    """Flags of the scheduler."""
    one_packet: bool = False
    """Whether each datagram is scheduled separately, without creating a connection entry."""
    refuses_by_reset: bool = False
    """Whether a client receives a TCP reset instead of an ICMP error when no server is available."""
    persistence_timeout_s: int = 0
    """Seconds for which a client stays bound to its server; 0 disables persistence."""
    persistence_granularity: int = 32
    """Prefix length by which clients are grouped for persistence."""
    persistence_netmask: str = ""
    """A non-contiguous IPv4 netmask, whose bits ``persistence_granularity`` then counts; empty for a prefix."""
    persistence_engine: str = ""
    """IPVS module that identifies a persistent session, such as ``sip``; empty for the client's address."""
    persistence_group: PersistenceGroup | None = None
    """The group with which the service shares its persistence templates; ``None`` if it has its own."""
    flood_protection: FloodProtectionSettings = FloodProtectionSettings()
    """SYN flood protection and per-source limits."""

    @property
    def client_mask(self) -> int:
        return client_mask(self, 128 if self.key.is_ipv6 else 32)


class ServerEntry(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The settings of a real server in the data plane."""

    endpoint: Endpoint
    """Address and port of the server."""
    weight: int = 1
    """Scheduling weight; a server with weight 0 receives no new connections."""
    forwarding: Forwarding = Forwarding.NAT
    """Forwarding method."""
    tunnel: Tunnel = Tunnel()
    """Tunnel settings for the ``TUN`` method."""
    local_addresses: tuple[str, ...] = ()
    """Source addresses that replace the client's address with the ``FULLNAT`` method."""
    upper_threshold: int = 0
    """Connection count at which the server stops receiving new connections; 0 means no limit."""
    lower_threshold: int = 0
    """Connection count below which the server receives new connections again; 0 means 75% of ``upper_threshold``."""
    proxy_protocol: int = 0
    """Version of the PROXY protocol header sent at the start of each connection; 0 for none."""


class Desired(msgspec.Struct, frozen=True):
    """A service and its servers, in the order in which they were added."""

    service: ServiceEntry
    servers: tuple[ServerEntry, ...] = ()


# -- data plane operations -------------------------------------------------------------------------------------------


class AddService(msgspec.Struct, frozen=True, tag=True):
    """Create a service without servers."""

    service: ServiceEntry


class EditService(msgspec.Struct, frozen=True, tag=True):
    """Change the settings of a service; its connections are kept."""

    service: ServiceEntry


class DeleteService(msgspec.Struct, frozen=True, tag=True):
    """Remove a service with its servers."""

    key: ServiceKey
    successors: tuple[ServiceKey, ...] = ()
    """Services that take over ports of this one, because a port range has changed. Connections to their servers are kept."""


class AddServer(msgspec.Struct, frozen=True, tag=True):
    """Add a server at the head of a service's list, as IPVS does."""

    key: ServiceKey
    server: ServerEntry


class EditServer(msgspec.Struct, frozen=True, tag=True):
    """Change a server in place."""

    key: ServiceKey
    server: ServerEntry


class DeleteServer(msgspec.Struct, frozen=True, tag=True):
    """Remove a server. The data plane resets its connections if it can; otherwise they hang until they time out."""

    key: ServiceKey
    endpoint: Endpoint


Operation = AddService | EditService | DeleteService | AddServer | EditServer | DeleteServer

ServerKey = tuple[ServiceKey, Endpoint]
"""The identity of a server in a data plane: one endpoint may be in many services."""

RetainedServers = frozenset[ServerKey]
"""Removed servers whose connections are retained because they may return soon (``node.balancer.connections.reset_policy``)."""


# -- observation ------------------------------------------------------------------------------------------------------

TRANSLATING: Final = frozenset((Forwarding.NAT, Forwarding.FULLNAT))
"""The forwarding methods whose replies pass this node."""


class ServerState(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A real server as reported by the data plane."""

    server: ServerEntry
    """Settings of the server."""
    active: int = 0
    """Open connections, including half-open ones."""
    inactive: int = 0
    """Connections that are being closed, and UDP flows."""
    half_open: int | None = None
    """Active connections whose TCP handshake is not complete; ``None`` if the data plane does not count them."""
    answered: int = 0
    """Inactive UDP flows that no longer count towards the connection thresholds; only the proxy data plane has these."""
    persistent: int = 0
    """Number of clients bound to the server by persistence."""
    overloaded: bool = False
    """Whether the server has exceeded its upper connection threshold."""
    traffic: Traffic = Traffic()
    """Traffic counters of the server."""
    handshakes: Handshakes | None = None
    """TCP handshakes since the server was last added; ``None`` if the data plane cannot count them."""
    ended_without_data: int | None = None
    """TCP connections that the server has ended first, without having sent data; ``None`` if the data plane cannot see that."""
    icmp_errors: int = 0
    """ICMP errors for datagrams to a UDP server, if the data plane counts them as outgoing traffic."""


class ServiceState(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A virtual service as reported by the data plane."""

    service: ServiceEntry
    """Settings of the service."""
    servers: tuple[ServerState, ...] = ()
    """Real servers of the service."""
    traffic: Traffic = Traffic()
    """Traffic counters of the service."""
    refused: dict[str, int] = {}  # msgspec copies this default for each instance
    """Number of connections that were not sent to any server, by reason."""
    listen_error: str = ""
    """Why the service cannot accept connections; empty if it can."""
    flood_protection: FloodProtectionState | None = None
    """State of SYN flood protection and per-source limits; ``None`` if they are not configured."""
    clients: ClientOutcomes | None = None
    """Attempts of the service's clients; ``None`` if the data plane does not count them."""
    counters_frozen: bool = False
    """Whether the kernel has stopped updating the traffic counters of the service and its servers."""

    @property
    def cannot_listen(self) -> bool:
        """Whether listening has failed. A service without servers must not listen, so that the kernel refuses its clients."""
        return bool(self.listen_error and self.servers)

    @property
    def counts_clients(self) -> bool:
        """Whether ``clients`` is complete. On ``ipvs``, the clients may use an interface that is not observed."""
        return self.clients is not None and (self.clients.arrived > 0 or not self.traffic.connections)

    @property
    def is_translated(self) -> bool:
        return all(state.server.forwarding in TRANSLATING for state in self.servers)

    @property
    def servers_in_use(self) -> set[Endpoint]:
        return {state.server.endpoint for state in self.servers if state.server.weight}

    @property
    def is_full(self) -> bool:
        """Whether all servers that may receive connections are at their ``uthreshold``."""
        has_capacity = any(state.server.weight and not state.overloaded for state in self.servers)
        return not has_capacity and any(state.overloaded for state in self.servers)


class PlaneSettings(msgspec.Struct, frozen=True):
    """Settings of a data plane. ``table_size`` is the number of buckets in the connection table; 0 if it has none."""

    table_size: int = 0
    timeouts: PlaneTimeouts = PlaneTimeouts()


class Connection(msgspec.Struct, frozen=True, kw_only=True):
    """One connection, or a persistence template."""

    protocol: Protocol
    """Transport protocol."""
    client: Endpoint
    """Address and port of the client; the port is 0 for a persistence template."""
    virtual: Endpoint
    """Virtual address and port that the client connected to."""
    server: Endpoint
    """Address and port of the real server."""
    mark: int = 0
    """Firewall mark of a persistence template's service; otherwise 0."""
    state: str
    """Connection state, such as ``ESTABLISHED``."""
    expires_s: float | None = None
    """Seconds until the entry expires; ``None`` if it does not expire."""
    template: bool = False
    """Whether the entry is a persistence template, which binds a client to a server."""


class Flow(msgspec.Struct, frozen=True):
    """The first packet of a connection: from ``client`` to ``virtual``, with firewall mark ``mark`` (0: none)."""

    client: Endpoint
    virtual: Endpoint
    protocol: Protocol = Protocol.TCP
    mark: int = 0

    def validated(self) -> "Flow":
        """Return the flow with its addresses in canonical form. Raise ``ValueError`` if it is invalid."""
        client, virtual = ip_address(self.client.address), ip_address(self.virtual.address)
        if client.version != virtual.version:
            raise ValueError("the client and service addresses must have the same IP version")
        if "%" in f"{client}{virtual}":
            raise ValueError("the address must not have an interface suffix (%zone)")
        if not self.virtual.port and not self.mark:
            raise ValueError("the service address must include a port")
        ends = Endpoint(str(client), self.client.port), Endpoint(str(virtual), self.virtual.port)
        return Flow(*ends, self.protocol, self.mark)


class TraceDecision(enum.StrEnum):
    """What determines the destination of a connection's first packet."""

    CONNECTION = "connection"
    """The connection already exists."""
    TEMPLATE = "template"
    """The client has a persistence template."""
    SCHEDULER = "scheduler"
    NO_SERVICE = "no_service"
    """No virtual server has this address and port."""
    NO_SERVER = "no_server"
    """Every server has weight 0 or is overloaded."""
    ELSEWHERE = "elsewhere"
    """The VIP is on another node."""
    DENIED = "denied"
    """The client is denied (``relevo access``)."""


class Trace(msgspec.Struct, frozen=True, kw_only=True):
    """Where a connection would be sent now. Tracing opens no connection and does not advance the scheduler."""

    by: TraceDecision
    """What determines the destination."""
    service: ServiceKey | None = None
    """Matching virtual server; ``None`` if there is none."""
    server: Endpoint | None = None
    """Selected real server; ``None`` if there is none, or if it is one of ``candidates``."""
    expires_s: float | None = None
    """Seconds until the connection or template expires."""
    candidates: tuple[Endpoint, ...] = ()
    """Servers that the scheduler may select, if the data plane cannot read the scheduler's state."""


class SyncTask(msgspec.Struct, frozen=True, kw_only=True):
    """The connection sync that a data plane must perform: with ``peers`` if there are any, otherwise with the multicast
    ``group``.

    A ``max_length`` of 0 fits an Ethernet frame. A backup listens on ``ports`` consecutive ports starting at ``port``, one for
    each sync thread of a kernel master. With a ``key_file``, messages are authenticated, and unauthenticated ones are rejected.
    """

    roles: frozenset[SyncRole]
    interface: str
    sync_id: int
    accepts_any_id: bool = False
    max_length: int = 0
    group: str = "224.0.0.81"
    port: int = 8848
    ttl: int = 1
    ports: int = 1
    peers: tuple[str, ...] = ()
    key_file: str = ""
    secondary_key_file: str = ""
    masters: frozenset[str] = frozenset()
    """The VRRP instances of which this node is master. Connections move to a peer with each of them."""
    is_backup: bool = False
    """Whether this node is not master of some instance with virtual servers, whose master may hand connections over."""
    vrrp_interfaces: frozenset[str] = frozenset()
    """The interfaces of all instances and of their VIPs."""
    fullnat_sources: frozenset[str] = frozenset()
    """The source addresses whose FULLNAT connections are synchronised. They are VIPs, and there are none without a key."""
    fullnat_servers: frozenset[Endpoint] = frozenset()
    """The configured servers for these addresses. After a start, they can send segments before they have passed a check."""

    @property
    def accepted_id(self) -> int:
        """The sync ID with which connections are received. 0 accepts every ID."""
        return 0 if self.accepts_any_id else self.sync_id

    @property
    def uses_vrrp(self) -> bool:
        return bool(self.vrrp_interfaces)


class ConnectionFilter(msgspec.Struct, frozen=True, kw_only=True):
    """Selects the connections that match every given field.

    Addresses are literals or networks (``10.0.0.0/8``), port 0 is any port. ``templates`` False excludes persistence templates,
    True selects only them. With ``virtual_last_port``, the virtual port is a range.
    """

    protocol: Protocol | None = None
    client: str = ""
    client_port: int = 0
    virtual: str = ""
    virtual_port: int = 0
    virtual_last_port: int = 0
    server: str = ""
    server_port: int = 0
    state: str = ""
    templates: bool | None = None

    def predicate(self) -> Callable[[Connection], bool]:
        """Return the predicate for this filter. Raise ``ValueError`` if an address is invalid.

        Only the fields that are set are tested, because there may be a million connections.
        """
        conditions: list[Callable[[Connection], bool]] = []
        if self.protocol is not None:  # the protocol of a firewall mark template is meaningless
            conditions.append(lambda connection: connection.protocol is self.protocol and not connection.mark)
        if self.state:
            conditions.append(lambda connection: connection.state == self.state)
        if self.templates is not None:
            conditions.append(lambda connection: connection.template is self.templates)
        conditions += _conditions("client", self.client, self.client_port)
        conditions += _conditions("virtual", self.virtual, self.virtual_port, self.virtual_last_port)
        conditions += _conditions("server", self.server, self.server_port)
        return lambda connection: all(condition(connection) for condition in conditions)


def _conditions(end: str, address: str, port: int, last_port: int = 0) -> Iterator[Callable[[Connection], bool]]:
    """Yield the conditions for one end of a connection."""
    if last_port:
        yield lambda connection: port <= getattr(connection, end).port <= last_port
    elif port:
        yield lambda connection: getattr(connection, end).port == port
    if not address:
        return
    network = ip_network(address, strict=False)
    if network.num_addresses > 1:
        yield lambda connection: ip_address(getattr(connection, end).address) in network
        return
    canonical = str(network.network_address)  # comparing canonical strings is much faster than parsing
    yield lambda connection: getattr(connection, end).address == canonical
