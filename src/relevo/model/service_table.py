"""The table of virtual services in a data plane: entries, operations on them, and their observed state.

The vocabulary is that of IPVS. ``fsm.pool`` computes desired entries, ``planes`` store them, ``observe`` reports them.

    Desired         a service and its servers, as configuration and checks have them
    Operation       one step from what a plane has to what is desired
    ServiceState    a service as a plane has it, with counters
    Connection      one connection; ``ConnectionFilter`` selects some, and ``Trace`` says where a new one would go
    SyncTask        what a plane has to tell other directors; ``SyncState`` how far that is

The API sends many of these types, and its OpenAPI document has the texts below their fields (``web.docstrings``).
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterator
from ipaddress import ip_address, ip_network

import msgspec

from relevo.model.configuration import PlaneTimeouts
from relevo.model.endpoint import Endpoint, Protocol
from relevo.model.services import Forwarding, ServiceKey, Shield, Tunnel


def flag_names(scheduler: str) -> tuple[str, ...]:
    """Return the names of a scheduler's three flags, in the order of their bits. ipvsadm calls two of them after sh and mh."""
    if scheduler in ("sh", "mh"):
        return f"{scheduler}-fallback", f"{scheduler}-port", "flag-3"
    return "flag-1", "flag-2", "flag-3"


class ServiceEntry(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """How a service schedules connections."""

    key: ServiceKey
    """What clients connect to."""
    scheduler: str = "wlc"
    """Which algorithm picks servers."""
    scheduler_flags: tuple[str, ...] = ()
    """Its flags."""
    one_packet: bool = False
    """Whether every datagram is scheduled by itself, and creates no connection."""
    refuses_by_reset: bool = False
    """Whether a client gets a TCP reset instead of an ICMP error when there is no server."""
    persistence_timeout_s: int = 0
    """How long a client stays with its server; 0 is off."""
    persistence_granularity: int = 32
    """Length of the prefix that counts as one client."""
    shield: Shield = Shield()
    """What protects it from floods."""


class ServerEntry(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """One server of a service."""

    endpoint: Endpoint
    """Its address and port."""
    weight: int = 1
    """0 takes no new connections."""
    forwarding: Forwarding = Forwarding.NAT
    """How packets reach it."""
    tunnel: Tunnel = Tunnel()
    """For ``TUN``."""
    local_addresses: tuple[str, ...] = ()
    """Addresses that replace the client's, for ``FULLNAT``."""
    upper_threshold: int = 0
    """Connections from which on it gets no more; 0 is off."""
    lower_threshold: int = 0
    """Connections below which it gets some again; 0 is three quarters of the upper one."""
    proxy_protocol: int = 0
    """Version of the PROXY header that connections begin with; 0 is none."""


class Desired(msgspec.Struct, frozen=True):
    """A service and its servers, in the order of their addition."""

    service: ServiceEntry
    servers: tuple[ServerEntry, ...] = ()


# -- operations of a plane -------------------------------------------------------------------------------------------


class AddService(msgspec.Struct, frozen=True, tag="AddService"):
    """Create a service without servers."""

    service: ServiceEntry


class EditService(msgspec.Struct, frozen=True, tag="EditService"):
    """Change the settings of a service; its connections stay."""

    service: ServiceEntry


class DeleteService(msgspec.Struct, frozen=True, tag="DeleteService"):
    """Remove a service with its servers."""

    key: ServiceKey


class AddServer(msgspec.Struct, frozen=True, tag="AddServer"):
    """Add a server at the head of a service's list, as IPVS does."""

    key: ServiceKey
    server: ServerEntry


class EditServer(msgspec.Struct, frozen=True, tag="EditServer"):
    """Change a server in place."""

    key: ServiceKey
    server: ServerEntry


class DeleteServer(msgspec.Struct, frozen=True, tag="DeleteServer"):
    """Remove a server. The plane resets its connections if it can; otherwise they hang until they time out."""

    key: ServiceKey
    endpoint: Endpoint


Operation = AddService | EditService | DeleteService | AddServer | EditServer | DeleteServer

Spared = frozenset[tuple[ServiceKey, Endpoint]]
"""Servers whose connections go on although they are removed: they may be back soon (``node.balancer.connection_retention``)."""


# -- observation ------------------------------------------------------------------------------------------------------


class Traffic(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """Connections, packets and bytes since the entry was made; *in* is towards the server. The proxy plane counts no packets."""

    connections: int = 0
    """Connections."""
    packets_in: int = 0
    """Packets to the server."""
    packets_out: int = 0
    """Packets from the server."""
    bytes_in: int = 0
    """Bytes to the server."""
    bytes_out: int = 0
    """Bytes from the server."""


class ServerState(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A server as the plane reports it."""

    server: ServerEntry
    """Its entry."""
    active: int = 0
    """Open connections."""
    inactive: int = 0
    """Connections that are being opened or closed."""
    persistent: int = 0
    """Clients that persistence binds to it."""
    overloaded: bool = False
    """Whether it is over its upper threshold."""
    traffic: Traffic = Traffic()
    """What it got so far."""


class Offender(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A source above its limits."""

    source: str
    """Its address or prefix."""
    refused: int
    """Connections that it did not get."""


class ShieldState(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """What protects a virtual server from floods (``syn_proof``, ``src_conn_rate``, ``src_conn_cur``)."""

    up: bool
    """Whether unknown clients must prove their address now."""
    above: int | None
    """SYNs a second of unknown clients from which on it goes up by itself; 0: it is always up, ``None``: never."""
    since_at: float | None = None
    """Since when it is up; ``None`` if it is down."""
    strangers_per_s: int = 0
    """SYNs of unknown clients in the last second."""
    asked: int = 0
    """How many of them were asked for a proof."""
    proven: int = 0
    """How many proofs came."""
    refused: int = 0
    """Connections that sources above their limits did not get."""
    refused_at: float | None = None
    """When one was refused last."""
    offenders: tuple[Offender, ...] = ()
    """The sources with the most of them, while some are refused."""


class ServiceState(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A service as the plane reports it."""

    service: ServiceEntry
    """Its entry."""
    servers: tuple[ServerState, ...] = ()
    """Its servers."""
    traffic: Traffic = Traffic()
    """What it got so far."""
    refused: dict[str, int] = {}  # msgspec makes a new one for each value
    """Connections that no server got, by reason."""
    listening: str = ""
    """Why it cannot accept connections; empty if it can."""
    shield: ShieldState | None = None
    """How its shield is; ``None`` if it has none."""

    @property
    def cannot_listen(self) -> bool:
        """Whether it should listen and cannot. Without servers it should not: the kernel then refuses its clients at once."""
        return bool(self.listening and self.servers)


class PlaneSettings(msgspec.Struct, frozen=True):
    """Settings of a plane. ``table_size`` is the number of buckets of the connection table; 0 if it has none."""

    table_size: int = 0
    timeouts: PlaneTimeouts = PlaneTimeouts()


class Connection(msgspec.Struct, frozen=True, kw_only=True):
    """One connection, or a persistence template."""

    protocol: Protocol
    """Its transport protocol."""
    client: Endpoint
    """The client; of a template, with port 0."""
    virtual: Endpoint
    """What the client connected to."""
    server: Endpoint
    """The real server."""
    mark: int = 0
    """The firewall mark of a template's service, else 0."""
    state: str
    """Its state, such as ``ESTABLISHED``."""
    expires_s: float | None = None
    """Seconds until it expires; ``None`` if it does not."""
    template: bool = False
    """Whether it is a persistence template: it binds a client to its server."""


class Flow(msgspec.Struct, frozen=True):
    """The first packet of a connection: from ``client`` to ``virtual``, with firewall mark ``mark`` (0: none)."""

    client: Endpoint
    virtual: Endpoint
    protocol: Protocol = Protocol.TCP
    mark: int = 0

    def checked(self) -> Flow:
        """Return the packet with its addresses as planes have them; ``ValueError`` if there is no such packet."""
        client, virtual = ip_address(self.client.address), ip_address(self.virtual.address)
        if client.version != virtual.version:
            raise ValueError("both addresses must be of the same IP version")
        if "%" in f"{client}{virtual}":
            raise ValueError("leave the interface of the address out")
        if not self.virtual.port and not self.mark:
            raise ValueError("name the port that the client connects to")
        ends = Endpoint(str(client), self.client.port), Endpoint(str(virtual), self.virtual.port)
        return Flow(*ends, self.protocol, self.mark)


class Traced(enum.StrEnum):
    """What decides where the first packet of a connection goes."""

    CONNECTION = "connection"
    """The connection exists."""
    TEMPLATE = "template"
    """Its client has a persistence template."""
    SCHEDULER = "scheduler"
    NO_SERVICE = "no_service"
    """No virtual server has this address and port."""
    NO_SERVER = "no_server"
    """Every server has weight 0 or is overloaded."""
    ELSEWHERE = "elsewhere"
    """Another node has the address."""
    DENIED = "denied"
    """The client is denied (``relevo access``)."""


class Trace(msgspec.Struct, frozen=True, kw_only=True):
    """Where a connection would go now. Nothing is opened, and the scheduler's next pick stays the same."""

    by: Traced
    """What decides."""
    service: ServiceKey | None = None
    """The virtual server; ``None`` if there is none."""
    server: Endpoint | None = None
    """The real server; ``None`` if there is none, or one of ``candidates``."""
    expires_s: float | None = None
    """Seconds until the connection or template expires."""
    candidates: tuple[Endpoint, ...] = ()
    """Those of which the scheduler picks one, where the plane cannot read its state."""


class SyncRole(enum.StrEnum):
    """Role of a node in connection synchronisation: a master sends, a backup receives."""

    MASTER = "master"
    BACKUP = "backup"


class SyncPeer(msgspec.Struct, frozen=True, kw_only=True):
    """Another director with the same key."""

    address: str
    """Its address."""
    state: str
    """How far it is in step with this node."""
    heard_at: float
    """When it was last heard."""
    missing_here: int
    """How many of its messages are missing here."""
    missing_there: int
    """How many of ours are missing there."""


class SyncState(msgspec.Struct, frozen=True, kw_only=True):
    """State of connection synchronisation in a plane. A field is ``None`` if the plane cannot know it."""

    roles: tuple[SyncRole, ...] = ()
    """Whether this node sends, receives, or both."""
    interface: str = ""
    """The interface of the messages."""
    sync_id: int = 0
    """Number of the group that syncs (``syncid``)."""
    group: str = ""
    """Multicast address; empty if the peers are listed."""
    peers: tuple[str, ...] = ()
    """Addresses that are sent to, if they are listed."""
    port: int = 0
    """Their UDP port."""
    local: int | None = None
    """Connections of this node."""
    received: int | None = None
    """Connections that another node synced."""
    waiting: int = 0
    """Connections whose server is not in the table."""
    entries_sent: int | None = None
    """Connections sent so far."""
    entries_received: int | None = None
    """Connections received so far."""
    last_sent_at: float | None = None
    """When a message was last sent."""
    last_received_at: float | None = None
    """When one was last received."""
    refused: dict[str, int] = {}
    """Entries that were discarded, by reason."""
    in_sync: bool | None = None
    """Whether every connection of the master is here; only with a key."""
    directors: tuple[SyncPeer, ...] = ()
    """The others, only with a key."""
    problem: str = ""
    """Why synchronisation does not work; empty if it does."""


class SyncTask(msgspec.Struct, frozen=True, kw_only=True):
    """Connection synchronisation that a plane must do: with a multicast ``group``, or with ``peers`` if there are any.

    ``max_length`` 0 fits an Ethernet frame. A backup listens on ``ports`` ports from ``port`` on, one for each thread of a
    kernel's master. With a ``key_file``, messages are authenticated, and others are refused.
    """

    roles: frozenset[SyncRole]
    interface: str
    sync_id: int
    max_length: int = 0
    group: str = "224.0.0.81"
    port: int = 8848
    ttl: int = 1
    ports: int = 1
    peers: tuple[str, ...] = ()
    key_file: str = ""


class ConnectionFilter(msgspec.Struct, frozen=True, kw_only=True):
    """Selects the connections that match every given field.

    Addresses are literals or networks (``10.0.0.0/8``), port 0 is any port. ``templates`` False excludes persistence templates,
    True selects only them.
    """

    protocol: Protocol | None = None
    client: str = ""
    client_port: int = 0
    virtual: str = ""
    virtual_port: int = 0
    server: str = ""
    server_port: int = 0
    state: str = ""
    templates: bool | None = None

    def test(self) -> Callable[[Connection], bool]:
        """Return the predicate of this filter; ``ValueError`` for an invalid address.

        Only fields that are given have a condition: there may be a million connections to test.
        """
        conditions: list[Callable[[Connection], bool]] = []
        if self.protocol is not None:  # the template of a firewall mark has one without meaning
            conditions.append(lambda connection: connection.protocol is self.protocol and not connection.mark)
        if self.state:
            conditions.append(lambda connection: connection.state == self.state)
        if self.templates is not None:
            conditions.append(lambda connection: connection.template is self.templates)
        for end in ("client", "virtual", "server"):
            conditions += _conditions(end, getattr(self, end), getattr(self, f"{end}_port"))
        return lambda connection: all(holds(connection) for holds in conditions)


def _conditions(end: str, address: str, port: int) -> Iterator[Callable[[Connection], bool]]:
    """Yield the conditions for one end of a connection."""
    if port:
        yield lambda connection: getattr(connection, end).port == port
    if not address:
        return
    network = ip_network(address, strict=False)
    if network.num_addresses > 1:
        yield lambda connection: ip_address(getattr(connection, end).address) in network
        return
    canonical = str(network.network_address)  # as the connection has it: to compare texts takes a fraction of the time
    yield lambda connection: getattr(connection, end).address == canonical
