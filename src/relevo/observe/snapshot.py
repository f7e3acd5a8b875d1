"""The state of a node at one moment. Status, JSON, metrics, the dashboard and dumps all show a ``Snapshot``, and nothing else.

    Snapshot
    ├── workers
    ├── director ─── instances ─── trackers
    ├── balancer ─── services ─── servers ─── checks
    ├── bgp ─── routes
    └── sources, mail, webhook, …

Times ending in ``_at`` are Unix seconds, durations end in ``_s``. Programs read all of it as JSON: no field goes, or gets another
meaning. A new one has a default, because ``relevo status`` may ask a daemon of the former release that was not restarted.
"""

from __future__ import annotations

import msgspec
from msgspec import UNSET, UnsetType

from relevo.model.certificate import Certificate
from relevo.model.condition import Condition
from relevo.model.endpoint import Endpoint
from relevo.model.reason import Reason, Why
from relevo.model.service_table import ShieldState, SyncState

# -- VRRP and BFD (``observe.vrrp_snapshot``) ------------------------------------------------------------------------------


class TrackerSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A source that an instance tracks, and what it means now."""

    kind: str
    """``interface``, ``script``, ``file``, ``process``, ``virtual_server`` or ``bfd``."""
    name: str
    """Its name."""
    weight: int
    """What it adds to the priority, as configured; 0 makes its failure a fault."""
    reverse: bool = False
    """Whether down counts as up."""
    value: int | None = None
    """0 or 1 for down and up, or the number in a file; ``None`` if it is unknown or cannot be observed."""
    contribution: int = 0
    """The part of the effective priority that comes from it."""
    fault: bool = False
    """Whether it keeps the instance in ``FAULT``."""


class DroppedSnapshot(msgspec.Struct, frozen=True):
    """The last advert that was not admitted: who sent it, when, and why."""

    source: str
    """Who sent it."""
    reason: str
    """Why it was not admitted."""
    at: float
    """When it came."""
    pace_s: float = 1.0
    """Seconds since the one before it; 0 if there was none lately."""


class InstanceSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A virtual router: its state with the reason, the present master, and counters."""

    name: str
    """Its name."""
    state: str
    """``MASTER``, ``BACKUP``, ``FAULT`` or ``INIT``; ``LEAVING`` and ``HANDING_OVER`` until another node takes over."""
    reason: str
    """Why it has this state."""
    why: Reason | UnsetType = UNSET
    """The reason for programs: its kind, and what it is about. Absent if there is none."""
    since_at: float
    """Since when it has this state."""
    took_over_at: float | None = None
    """When it last took over from another master, also before a restart of the daemon; ``None`` if that is not known."""
    took_over: Reason | UnsetType = UNSET
    """Why it last took over."""
    waiting: str = ""
    """Why a backup does not preempt a master of lower priority; empty if it may."""
    interface: str
    """The interface of its adverts."""
    virtual_router_id: int
    """Its number on the network."""
    version: int
    """Version of VRRP."""
    priority: int
    """Its effective priority."""
    base_priority: int
    """Its priority in the configuration."""
    advert_interval_s: float
    """Time between adverts."""
    master_down_s: float
    """Seconds without adverts after which a master counts as down."""
    addresses: tuple[str, ...]
    """Its virtual addresses."""
    advertised: int
    """How many of them, from the first on, are in the adverts; the others are ``virtual_ipaddress_excluded``."""
    own_address: str
    """The address that it sends from."""
    master_address: str
    """The present master; empty if none is heard."""
    master_priority: int
    """The priority of that master."""
    master_hardware_address: str = ""
    """As the master announced its addresses; empty until it does."""
    faults: tuple[str, ...] = ()
    """What keeps it in ``FAULT``."""
    trackers: tuple[TrackerSnapshot, ...] = ()
    """The effective priority is ``base_priority`` and their contributions, limited to 1..254; an owner's is 255. It is 1
    while one fails with ``preempt_failing_master``."""
    adverts_sent: int = 0
    """Adverts sent."""
    adverts_received: int = 0
    """Adverts received."""
    became_master: int = 0
    """Takeovers by this node."""
    released_master: int = 0
    """Ends of mastery of this node."""
    priority_zero_sent: int = 0
    """Adverts by which this node left."""
    priority_zero_received: int = 0
    """Adverts by which other masters left."""
    address_list_mismatches: int = 0
    """Adverts with other addresses than those of this node."""
    unanswered: int = 0
    """Adverts of lower priority that came to this master too soon after an answer."""
    latest_advert_s: float = 0.0
    """The longest delay with which an advert of this node has left."""
    refused: dict[str, int] = {}
    """Adverts that were not admitted, by reason."""
    dropped: DroppedSnapshot | None = None
    """The last advert that was not admitted."""

    @property
    def is_last_resort(self) -> bool:
        """Whether it advertises the lowest priority, and not the sum of its own and the contributions."""
        return self.priority == 1 < self.base_priority + sum(tracker.contribution for tracker in self.trackers)


class GroupSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A sync group."""

    name: str
    """Its name."""
    state: str
    """The state that all members have."""
    members: tuple[str, ...]
    """Its instances."""


class BfdSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A BFD session."""

    name: str
    """Its name."""
    neighbour: str
    """Address of the neighbour."""
    state: str
    """State of the session, as RFC 5880 names it."""
    reason: str
    """Why it has this state."""
    since_at: float
    """Since when it has this state."""
    detection_s: float
    """Seconds without a packet after which the neighbour counts as lost."""


class MissingPeerSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A unicast peer that adverts do not reach, as the network says."""

    address: str
    """Its address."""
    reason: str
    """What the network says."""
    why: Reason | UnsetType = UNSET
    """The reason for programs: its kind, and what it is about. Absent if there is none."""
    since_at: float
    """Since when adverts do not reach it."""


class DirectorSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """State of the director worker."""

    instances: tuple[InstanceSnapshot, ...] = ()
    """Its VRRP instances."""
    groups: tuple[GroupSnapshot, ...] = ()
    """Sync groups."""
    sessions: tuple[BfdSnapshot, ...] = ()
    """BFD sessions."""
    missing_peers: tuple[MissingPeerSnapshot, ...] = ()
    """Unicast peers that adverts do not reach."""
    refused_bfd: dict[str, int] = {}
    """BFD packets that were dropped, by reason."""
    unknown_adverts: dict[str, int] = {}
    """Adverts that belong to no instance, by reason."""
    realtime: str = ""
    """How the system schedules the worker: ``real-time scheduling``, or why not."""


# -- virtual servers (``observe.balancer_snapshot``) and other directors (``observe.cluster_snapshot``)
# ---------------------------------

# ``gc=False``: there may be ten thousand servers, and Python's collector would walk through all of them again and again to find
# cycles, of which plain values have none.


class CheckSnapshot(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A check of a server: its verdict, and the last result with its reason."""

    kind: str
    """Its keyword, such as ``TCP_CHECK``."""
    target: str
    """What it asks: an address, a URL or a command."""
    up: bool
    """Its verdict."""
    state: str
    """``up``, ``retrying`` or ``down``; ``unproven-up`` or ``unproven-down`` before its first result."""
    failures: int = 0
    """Failures in a row that count at present."""
    last_result: str = ""
    """What its last result says: why it failed, or ``ok``; empty before the first."""
    last_at: float | None = None
    """When it had its last result; ``None`` before the first."""
    awaited: bool = False
    """Whether its first result is to come. One that is suspended, or that reads a file or a session, has none to come."""
    certificate: Certificate | None = None
    """What the server showed at the last check over TLS; of several pages the one that ends first."""
    why: Reason | UnsetType = UNSET
    """The last result as a value, where that is more than the words of the server."""

    @property
    def is_hindered(self) -> bool:
        """Whether this node lacks something to ask it. Its verdict is then that of an earlier result."""
        return isinstance(self.why, Reason) and self.why.kind == Why.HINDERED


class ServerSnapshot(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A real server: its declaration, the verdicts of its checks, and its state in the plane."""

    address: str
    """Its address."""
    port: int
    """Its port."""
    up: bool
    """Whether all of its checks succeed."""
    in_plane: bool
    """Whether the data plane has it."""
    weight: int
    """Its weight in the data plane; 0 gets no new connections."""
    declared_weight: int
    """Its weight in the configuration."""
    forwarding: str
    """How packets reach it (``lb_kind``)."""
    active: int = 0
    """Open connections."""
    inactive: int = 0
    """Connections that are being opened or closed."""
    persistent: int = 0
    """Clients that persistence binds to it."""
    connections: int = 0
    """Connections that it got since the data plane has it."""
    bytes_in: int = 0
    """Bytes to it."""
    bytes_out: int = 0
    """Bytes from it."""
    since_at: float
    """Since when it is up, or down."""
    sorry: bool = False
    """Whether it is the sorry server."""
    source: str = ""
    """The source of ``discover`` that has named it; empty if it is in the file."""
    order: str = ""
    """What ``relevo server`` said: drain, maint, or a weight."""
    ordered_by: str = ""
    """Who gave that order; empty if that is not known."""
    ordered_at: float | None = None
    """When the order was given."""
    order_reason: str = ""
    """The ``--reason`` of the order."""
    kept: bool = False
    """Whether it is in service although a check fails, because of ``max_unavailable``."""
    grows: bool = False
    """Whether its weight grows at present, because of ``slow_start``."""
    unused: Reason | UnsetType = UNSET
    """Why it gets no new connections although it is up. Absent if it gets them, or is down."""
    checks: tuple[CheckSnapshot, ...] = ()
    """Its checks, in the order of the file."""

    @property
    def endpoint(self) -> str:
        """Its address and port, by which it can be named."""
        return str(Endpoint(self.address, self.port))

    @property
    def gets_connections(self) -> bool:
        """Whether the data plane gives it new ones."""
        return self.in_plane and self.weight > 0


class ServiceSnapshot(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A virtual server and its pool; the members of a group share one pool."""

    name: str = ""
    """As logs and mails name it."""
    protocol: str
    """``TCP``, ``UDP`` or ``SCTP``; without meaning for a firewall mark."""
    address: str
    """Its virtual address."""
    port: int
    """Its port."""
    mark: int = 0
    """The firewall mark that its packets have; 0 without one."""
    group: str = ""
    """The ``virtual_server_group`` that it belongs to."""
    scheduler: str
    """Which algorithm picks servers (``lb_algo``)."""
    scheduler_flags: tuple[str, ...] = ()
    """Flags of the scheduler."""
    one_packet: bool = False
    """Whether every datagram is scheduled by itself."""
    persistence_timeout_s: int
    """How long a client stays with its server; 0 is off."""
    persistence_granularity: int
    """Length of the prefix that counts as one client; 32 or 128 is one address."""
    up: bool
    """Whether its servers have the quorum."""
    since_at: float
    """Since when it is up, or down."""
    quorum: int
    """Weight that it needs to be up."""
    live_weight: int
    """Sum of the weights of its servers that are up."""
    uses_sorry_server: bool
    """Whether the sorry server answers its clients."""
    sorry_server: str = ""
    """Its address and port, also while it is not used; empty without one."""
    waits: bool = False
    """Whether it takes no connections yet, because checks have had no result (``wait_for_checks``)."""
    listening: str = ""
    """Why it cannot accept connections; empty if it can."""
    refused: dict[str, int] = {}
    """Connections that no server got, by reason."""
    shield: ShieldState | None = None
    """What protects it from floods; ``None`` without that."""
    connections: int = 0
    """Connections since the data plane has it."""
    bytes_in: int = 0
    """Bytes from clients."""
    bytes_out: int = 0
    """Bytes to clients."""
    servers: tuple[ServerSnapshot, ...] = ()
    """Its real servers, and the sorry server while that is used."""

    @property
    def endpoint(self) -> str:
        """Its address and port."""
        return str(Endpoint(self.address, self.port))

    @property
    def real_servers(self) -> list[ServerSnapshot]:
        """Its servers without the sorry server."""
        return [server for server in self.servers if not server.sorry]


class DirectorPeerSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A director that works at the same time; the first one is this node itself."""

    name: str
    """Its name (``router_id``)."""
    address: str = ""
    """Its address; empty for this node."""
    services: str
    """Digest of the virtual servers that its file declares."""
    table: str
    """Digest of what its data plane has."""
    routes: int = 0
    """How many prefixes it announces."""
    announced: tuple[str, ...] = ()
    """Up to 16 of these prefixes."""
    connections: int = 0
    """Its open connections."""
    rate: float = 0.0
    """New connections a second."""
    level: str = ""
    """Of its worst problem: ok, warning or critical; empty if it does not say that."""
    problems: int = 0
    """How many problems it has."""
    worst: str = ""
    """The worst of them, in words for people."""
    why: Reason | UnsetType = UNSET
    """The worst problem for programs: its kind, and what it is about. Absent if that director does not send it."""
    masters: tuple[str, ...] = ()
    """Up to 8 of the instances that are master there."""
    heard_at: float
    """When it was last heard."""


class SilentDirectorSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A director of this cluster that is not heard."""

    address: str
    """Its address."""
    name: str = ""
    """Its name; empty if it was never heard."""
    since_at: float
    """Since when it is silent."""


class BalancerSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """State of the balancer worker."""

    plane: str = ""
    """The data plane in use: ``ipvs``, ``ebpf`` or ``proxy``."""
    plane_reason: str = ""
    """Why it is this one."""
    plane_error: str = ""
    """Why it does not take its table; empty if it does."""
    plane_attachments: tuple[str, ...] = ()
    """Attachment points of the plane (interfaces and hooks), as text."""
    plane_notes: tuple[str, ...] = ()
    """``plane_attachments`` by their name in the first release."""
    plane_lacks: tuple[str, ...] = ()
    """What the plane does not do for this configuration, on this host."""
    packets: dict[str, int] = {}
    """Packets that were dropped or passed on, by reason."""
    filtered_at: float | None = None
    """When ``drop_filtered`` was last seen to grow, at most 5 s late; ``None`` if this balancer has not seen that."""
    denied: int = 0
    """Prefixes whose packets are dropped (``relevo access``)."""
    allowed: int = 0
    """Prefixes that the shield always lets in."""
    everybody_denied: tuple[str, ...] = ()
    """``IPv4``, ``IPv6``: the versions of which no client is let in."""
    sync: SyncState | None = None
    """Connection synchronisation; ``None`` if the plane has none."""
    directors: tuple[DirectorPeerSnapshot, ...] = ()
    """Directors that work at the same time, this one first; empty without ``directors``."""
    silent_directors: tuple[SilentDirectorSnapshot, ...] = ()
    """Directors that should be heard and are not."""
    check_lateness_s: float = 0.0
    """Of the last checks, 99 in 100 began within this time after they were due."""
    certificates: tuple[Certificate, ...] = ()
    """Files of the ``SSL`` block: what checks show to servers, and the authority that lasts longest."""
    services: tuple[ServiceSnapshot, ...] = ()
    """The virtual servers, in the order of the file."""
    other_services: tuple[str, ...] = ()
    """Names of services that the plane has and the file has not: those of ``relevo ipvsadm -A``, or of another program."""

    @property
    def servers(self) -> list[ServerSnapshot]:
        """The servers of all virtual servers."""
        return [server for service in self.services for server in service.servers]

    @property
    def checks(self) -> list[CheckSnapshot]:
        """The checks of all servers."""
        return [check for server in self.servers for check in server.checks]


# -- routes -----------------------------------------------------------------------------------------------------------


class BgpRouteSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A route that a routing daemon announces for this node, or why it does not."""

    prefix: str
    """The network that the route is for, such as ``192.0.2.80/32``."""
    announced: bool
    """Whether it is announced."""
    reason: str = ""
    """Why it is withheld; empty if it is announced."""
    detail: str = ""
    """The reason in words for people."""
    since_at: float
    """Since when it is announced, or withheld."""
    neighbours: tuple[str, ...] = ()
    """Who is told the route, as the routing daemon says."""


class BgpSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """The program that speaks BGP for this node."""

    daemon: str = ""
    """The program: ``bird``, ``frr`` or ``exabgp``."""
    error: str = ""
    """Why it cannot be told our routes; empty if it can."""
    neighbours: dict[str, bool] = {}
    """Neighbours, and whether each is connected."""
    routes: tuple[BgpRouteSnapshot, ...] = ()
    """Routes that lead to this node."""


# -- the daemon -------------------------------------------------------------------------------------------------------


class SourceSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A source of real servers (``discover``)."""

    service: str
    """The virtual server that it is for."""
    source: str
    """The source, as its ``discover`` line names it."""
    servers: int
    """How many servers it has named."""
    changed_at: float | None
    """When they last changed; ``None`` before the first answer."""
    problem: str = ""
    """Why its last answer is not used; empty if it is."""


class WorkerSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A process of the daemon."""

    role: str
    """What it does."""
    pid: int
    """Its process ID."""
    restarts: int
    """How often it died and was started again."""
    since_at: float
    """When it started."""
    answered: bool = True
    """Whether its part of the snapshot is there."""


class MailSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A queue of alerts."""

    waiting: int = 0
    """Alerts that are not delivered yet."""
    delivered: int = 0
    """Delivered alerts."""
    dropped: int = 0
    """Alerts that were given up."""
    last_error: str = ""
    """Why an attempt failed last; empty if none did."""
    last_status: int = 0
    """HTTP status of the webhook's last answer; 0 before the first one, and for mails."""


class Snapshot(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a node at one moment."""

    version: str
    """Version of Relevo."""
    router_id: str
    """Name of the node."""
    pid: int
    """Process ID of the daemon."""
    file: str
    """The configuration file."""
    started_at: float
    """When the daemon started."""
    taken_at: float
    """When this state was collected."""
    reloaded_at: float
    """Since when the configuration is in use."""
    reload_error: str = ""
    """Why the last reload was refused; empty if it was not."""
    state_error: str = ""
    """Why nothing can be kept in the state folder; empty if it can."""
    workers: tuple[WorkerSnapshot, ...] = ()
    """The processes of the daemon."""
    director: DirectorSnapshot = DirectorSnapshot()
    """The side of VRRP and BFD."""
    balancer: BalancerSnapshot = BalancerSnapshot()
    """The side of virtual servers and the data plane."""
    bgp: BgpSnapshot = BgpSnapshot()
    """Routes that lead to this node."""
    sources: tuple[SourceSnapshot, ...] = ()
    """Where real servers are discovered."""
    mail: MailSnapshot = MailSnapshot()
    """Alerts by mail."""
    webhook: MailSnapshot = MailSnapshot()
    """Alerts by webhook."""
    web_certificate: Certificate | None = None
    """The file that the dashboard, the API and the metrics show."""
    scripts_failed: int = 0
    """Notify scripts that failed."""
    conditions: tuple[Condition, ...] = ()
    """What is wrong, and shows nowhere else in this state. The health route has all problems."""
    noticed_at: dict[str, float] = {}
    """When the daemon first saw a problem that this state shows, by its kind and subject."""
