"""The state of a node at one point in time. Status, JSON, metrics, the dashboard and dumps are rendered only from a ``Snapshot``.

    Snapshot
    ├── workers
    ├── vrrp ─── instances ─── trackers
    ├── balancer ─── services ─── servers ─── checks
    ├── bgp ─── routes
    └── sources, mail, webhook, …

Times ending in ``_at`` are Unix seconds; durations end in ``_s``. The JSON form is a stable interface: no field is removed or
changes its meaning. A new field needs a default, because ``relevo status`` may query a daemon that was not restarted yet.
"""

import msgspec
from msgspec import UNSET, UnsetType

from relevo.errors import NoResponse
from relevo.model.active_problem import Problem, process_label
from relevo.model.endpoint import Endpoint, Protocol, ServiceKey
from relevo.model.plane_state import FloodProtectionState, Handshakes, SyncState, Traffic
from relevo.model.readiness import CheckedPort, HostReadiness, Readiness
from relevo.model.reason import Reason, ReasonKind
from relevo.model.server_states import ServerRole, ServerStatus, ServiceStatus
from relevo.model.tls import Certificate

# -- VRRP and BFD (``observe.vrrp_snapshot``) ------------------------------------------------------------------------------


class TrackerSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A tracker of a VRRP instance, with its current value and effect."""

    kind: str
    """Type of tracker: ``interface``, ``script``, ``file``, ``process``, ``virtual_server`` or ``bfd``."""
    name: str
    """Name of the tracked object."""
    weight: int
    """Configured priority adjustment; with 0, a failure puts the instance in ``FAULT``."""
    reverse: bool = False
    """Whether the tracker is inverted, so that down is treated as up."""
    value: int | None = None
    """0 for down, 1 for up, or the value of a tracked file; ``None`` if the value is unknown or unavailable."""
    contribution: int = 0
    """Amount that the tracker currently adds to the effective priority."""
    fault: bool = False
    """Whether the tracker keeps the instance in ``FAULT``."""
    finding: Reason | UnsetType = UNSET
    """What a script, file or process tracker has looked for and found, or why it has no result."""
    passes_on: str = ""
    """The ``passes_on`` setting of a script: ``all_nodes`` or ``one_node``; empty if it has none."""
    has_other_role: bool = False
    """Whether a script with ``passes_on one_node`` is down because the service works, but has another role."""

    @property
    def display_state(self) -> str:
        if self.value is None:
            return "unknown"
        if self.has_other_role:
            return "other role"
        if self.kind == "file":
            return f"value {self.value}"
        return "up" if self.value else "down"


class DroppedSnapshot(msgspec.Struct, frozen=True):
    """The most recent VRRP advert that was rejected."""

    source: str
    """Source address of the advert."""
    reason: str
    """Why the advert was rejected."""
    at: float
    """When the advert was received."""
    pace_s: float = 1.0
    """Seconds since the previous rejected advert; 0 if there was none recently."""


class InstanceSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A VRRP instance: its state and the reason for it, the current master, and counters."""

    name: str
    """Name of the instance."""
    state: str
    """VRRP state: ``MASTER``, ``BACKUP``, ``FAULT`` or ``INIT``; ``LEAVING`` or ``HANDING_OVER`` until a peer takes over."""
    reason: str
    """Why the instance entered its current state."""
    why: Reason | UnsetType = UNSET
    """Machine-readable form of ``reason``; absent if there is none."""
    since_at: float
    """When the instance entered its current state."""
    took_over_at: float | None = None
    """When this node last took over from another master, even before a daemon restart; ``None`` if unknown."""
    took_over: Reason | UnsetType = UNSET
    """Reason for the last takeover by this node."""
    waiting: str = ""
    """Why this backup does not preempt a lower-priority master; empty if preemption is not blocked."""
    in_maintenance: bool = False
    """Whether ``relevo failover --keep`` holds the instance in maintenance, with priority 1."""
    interface: str
    """Interface on which adverts are sent and received."""
    interface_description: str = ""
    """The interface as keepalived's state dump describes it, such as ``vrrp.51, vmac on eth0`` with ``use_vmac``."""
    virtual_router_id: int
    """Virtual router ID (VRID)."""
    ordinal: int = 0
    """Distinguishes the instances that have the same VRID on other interfaces or IP versions. It is the same on all nodes."""
    version: int
    """VRRP version."""
    priority: int
    """Effective priority, including tracker contributions."""
    base_priority: int
    """Configured priority."""
    advert_interval_s: float
    """Seconds between adverts."""
    master_interval_s: float = 0.0
    """Advert interval of the master. It can differ from the configured interval only with VRRPv3."""
    garp_delay_s: float = 0.0
    """Delay between a takeover and the second burst of gratuitous ARP."""
    master_down_s: float
    """Seconds without an advert after which the master is considered down."""
    takeover_s: float | None = None
    """Longest time from a crash of the master to the takeover or, with fencing, to the start of ``fence_script``."""
    takeover_by: str = ""
    """What determines ``takeover_s``: ``vrrp``, ``heartbeats`` or ``fencing``."""
    successor: str = ""
    """Address in ``directors`` of the peer that would take over from this master; empty if it is unknown."""
    no_successor: Reason | UnsetType = UNSET
    """Why no peer can take over from this master; absent if one can, or if that is unknown."""
    addresses: tuple[str, ...]
    """Virtual IP addresses (VIPs) of the instance."""
    devices: tuple[str, ...] = ()
    """Interface of each of the ``addresses``, such as ``eth0`` or ``vrrp.51@eth0``."""
    not_set: tuple[str, ...] = ()
    """Addresses, routes and rules that this master should have but the kernel does not have."""
    advertised: int
    """Number of leading ``addresses`` that are listed in adverts; the rest are ``virtual_ipaddress_excluded``."""
    own_address: str
    """Source address of this node's adverts."""
    master_address: str
    """IP address of the current master; empty if no master is detected."""
    master_priority: int
    """Priority of the current master."""
    has_foreign_master: bool = False
    """Whether the master is known to be none of the nodes in ``directors``."""
    master_hardware_address: str = ""
    """MAC address with which the master announced the VIPs; empty until it has announced them."""
    faults: tuple[str, ...] = ()
    """Faults that keep the instance in ``FAULT``."""
    is_standby: bool = False
    """Whether the instance is in ``FAULT`` only because this node lacks a role (``passes_on one_node``)."""
    trackers: tuple[TrackerSnapshot, ...] = ()
    """Trackers of the instance. The effective priority is ``base_priority`` plus their contributions, limited to 1..254. It is
    255 for the address owner, and 1 while a tracker fails with ``preempt_failing_master`` or ``passes_on all_nodes``.
    """
    adverts_sent: int = 0
    """Adverts sent."""
    adverts_received: int = 0
    """Adverts received."""
    became_master: int = 0
    """Number of times that this node became master."""
    released_master: int = 0
    """Number of times that this node left MASTER state."""
    priority_zero_sent: int = 0
    """Adverts with priority 0 that this node sent when stepping down."""
    priority_zero_received: int = 0
    """Adverts with priority 0 received from masters that stepped down."""
    address_list_mismatches: int = 0
    """Adverts received whose address list differs from this node's."""
    unanswered: int = 0
    """Lower-priority adverts that this master did not reply to, because it had replied very recently."""
    latest_advert_s: float = 0.0
    """Longest delay, in seconds, between the scheduled and actual transmission of an advert."""
    adverts_late: int = 0
    """Adverts that were more than one advert interval late."""
    refused: dict[str, int] = {}
    """Number of rejected adverts, by reason."""
    dropped: DroppedSnapshot | None = None
    """The most recent rejected advert."""

    @property
    def display_state(self) -> str:
        is_healthy = all(tracker.has_other_role for tracker in self.trackers if tracker.fault)
        return "STANDBY" if self.is_standby and is_healthy else self.state

    @property
    def is_last_resort(self) -> bool:
        """Whether the instance advertises priority 1 instead of its base priority plus tracker contributions."""
        return self.priority == 1 < self.base_priority + sum(tracker.contribution for tracker in self.trackers)


class GroupSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A VRRP sync group."""

    name: str
    """Name of the sync group."""
    state: str
    """State shared by all members of the group."""
    members: tuple[str, ...]
    """Names of the member instances."""


class BfdSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A BFD session."""

    name: str
    """Name of the BFD session."""
    neighbour: str
    """Address of the neighbour."""
    state: str
    """State of the session, as RFC 5880 names it."""
    reason: str
    """Why the session entered its current state."""
    since_at: float
    """When the session entered its current state."""
    detection_s: float
    """Detection time: seconds without a packet after which the neighbour is considered down."""


class MissingPeerSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A unicast peer that does not receive adverts, according to ICMP errors."""

    address: str
    """IP address of the peer."""
    reason: str
    """Why the peer is unreachable, as derived from the ICMP error."""
    why: Reason | UnsetType = UNSET
    """Machine-readable form of ``reason``; absent if there is none."""
    since_at: float
    """When the peer became unreachable."""


class VrrpSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """State of the VRRP process."""

    instances: tuple[InstanceSnapshot, ...] = ()
    """VRRP instances."""
    groups: tuple[GroupSnapshot, ...] = ()
    """VRRP sync groups."""
    sessions: tuple[BfdSnapshot, ...] = ()
    """BFD sessions."""
    missing_peers: tuple[MissingPeerSnapshot, ...] = ()
    """Unicast peers that adverts do not reach."""
    static_not_set: tuple[str, ...] = ()
    """Static addresses, routes and rules that the kernel does not have."""
    process_counts: dict[str, int] = {}
    """Number of matching processes, by the name of the ``vrrp_track_process``. A tracker without a count is omitted."""
    refused_bfd: dict[str, int] = {}
    """Number of dropped BFD packets, by reason."""
    unknown_adverts: dict[str, int] = {}
    """Number of adverts that match no instance, by reason."""
    refused_commands: dict[str, int] = {}
    """Number of rejected cluster commands (``relevo server --all-nodes``), by reason."""
    realtime: str = ""
    """Scheduling of the VRRP process: ``real-time scheduling``, or the reason why it is not in use."""


# -- virtual servers (``observe.balancer_snapshot``) and peers (``observe.cluster_snapshot``) ------------------------

# ``gc=False``: these values cannot form cycles, and the garbage collector would otherwise rescan up to 10,000 servers repeatedly.


class TrafficRates(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """Traffic per second through this node, averaged over about 10 s. ``None`` means that a rate cannot be measured."""

    connections: float
    """New connections that were sent to a server."""
    refused: float | None = None
    """New connections that were not sent to any server; always ``None`` for a real server."""
    packets_in: float | None = None
    """Packets from clients. The proxy data plane does not count packets."""
    packets_out: float | None = None
    """Packets to clients. With DR and TUN, replies bypass this node."""
    bytes_in: float | None = None
    """Bytes from clients."""
    bytes_out: float | None = None
    """Bytes to clients. With DR and TUN, replies bypass this node."""


class Usage(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The use of a resource, and its limit."""

    used: int
    """Amount in use."""
    peak: int
    """Highest amount that was read since the balancer process started."""
    limit: int | None = None
    """Maximum amount; ``None`` if there is no limit."""

    @property
    def fraction(self) -> float | None:
        """The part of the limit that is in use; ``None`` if there is no limit."""
        return self.used / self.limit if self.limit else None


class CheckSnapshot(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A health check of a real server: its status and its last result."""

    kind: str
    """Check type, such as ``TCP_CHECK``."""
    target: str
    """Target of the check: an address, a URL or a command."""
    up: bool
    """Whether the check status is up."""
    state: str
    """Check state: ``up``, ``retrying`` or ``down``; ``unproven-up`` or ``unproven-down`` before the first result."""
    failures: int = 0
    """Current number of consecutive failures."""
    last_result: str = ""
    """Last result: the failure reason, or ``ok``; empty before the first result."""
    last_at: float | None = None
    """Time of the last result; ``None`` before the first result."""
    duration_s: float | None = None
    """Duration of the last probe; ``None`` before the first result, and for file checks and BFD checks."""
    awaited: bool = False
    """Whether the first result with the current settings is pending. Always false for suspended, file and BFD checks."""
    suspended: bool = False
    """Whether the check does not run because another node has the VIP (``ha_suspend``)."""
    other_role: bool = False
    """Whether the check is down only because the server has another role, which is not a failure."""
    is_slow: bool = False
    """Whether an HTTP check has passed, but has taken more than twice its ``connect_timeout``, which restarts with each read."""
    certificate: Certificate | None = None
    """Certificate that the server presented in the last TLS check; with several URLs, the one that expires first."""
    why: Reason | UnsetType = UNSET
    """Machine-readable form of ``last_result``; absent if the result is only text from the server."""

    @property
    def cannot_run(self) -> bool:
        """Whether a local error prevents the check from running. The status of an earlier result then applies."""
        return isinstance(self.why, Reason) and self.why.kind == ReasonKind.NOT_RUN


class ServerSnapshot(Traffic, frozen=True, kw_only=True, gc=False):
    """A real server: its configuration, its health checks, and its state in the data plane."""

    address: str
    """IP address of the server."""
    port: int
    """Port of the server."""
    display_name: str = ""
    """The optional ``name`` of the server."""
    up: bool
    """Whether all health checks of the server pass."""
    in_plane: bool
    """Whether the server is installed in the data plane."""
    weight: int
    """Weight in the data plane; a server with weight 0 receives no new connections."""
    declared_weight: int
    """Configured weight."""
    forwarding: str
    """Forwarding method (``lb_kind``)."""
    active: int = 0
    """Open connections, including half-open ones."""
    inactive: int = 0
    """Connections that are being closed, and UDP flows."""
    half_open: int | None = None
    """Active connections whose TCP handshake is not complete; ``None`` if the data plane does not count them."""
    handshakes: Handshakes | None = None
    """Results of the TCP handshakes with the server; ``None`` if the data plane cannot count them."""
    persistent: int = 0
    """Number of clients bound to the server by persistence."""
    rates: TrafficRates | None = None
    """Current traffic of the server; ``None`` if it is not in the data plane, and until its counters have been read twice."""
    share: float | None = None
    """The server's part of the recent new connections of its virtual server, from 0 to 1; ``None`` if there were none."""
    expected_share: float | None = None
    """The share that follows from the weights; ``None`` if the scheduler does not distribute connections in fixed proportions."""
    usage: Usage | None = None
    """Connections that count towards ``uthreshold``, which is the limit; ``None`` if the server is not in the data plane."""
    since_at: float
    """When the server last changed between up and down."""
    failed_checks: int = 0
    """Total failed health checks, including those that were retried. This and the next two counters survive a reload."""
    recent_checks: str = ""
    """Results of the last 30 health checks, the oldest first: ``+`` for a success and ``-`` for a failure."""
    state_changes: int = 0
    """Total changes between up and down."""
    downtime_s: float = 0.0
    """Total time for which the server was down or in maintenance, including a current outage."""
    sorry: bool = False
    """Whether this is the sorry server."""
    backup: bool = False
    """Whether this is a ``backup_real_server``. One that is also a ``real_server`` counts while it passes only as a backup."""
    writer: bool = False
    """Whether this is the writer of a ``single_writer`` service."""
    standby: bool = False
    """Whether this is a backup server that is not needed, or a server with another role than its checks require."""
    source: str = ""
    """The ``discover`` source that listed the server; empty for a server in the configuration."""
    override: str = ""
    """Override set with ``relevo server``: drain, maint or a weight; empty if there is none."""
    overridden_by: str = ""
    """User who set the override; empty if unknown."""
    overridden_at: float | None = None
    """When the override was set."""
    override_reason: str = ""
    """The ``--reason`` given with the override."""
    fail_open: bool = False
    """Whether the server stays in service although a check fails, because of ``max_unavailable`` or ``last_node``."""
    last_node: bool = False
    """Whether the server is a desynced Galera node that stays in service, because no other server can serve."""
    grows: bool = False
    """Whether the server's weight is ramping up because of ``slow_start``."""
    unused: Reason | UnsetType = UNSET
    """Why the server receives no new connections although it is up; absent if it receives them or is down."""
    checks: tuple[CheckSnapshot, ...] = ()
    """Health checks of the server, in configuration order."""

    @property
    def endpoint(self) -> str:
        """Address and port, in the form that commands accept."""
        return str(Endpoint(self.address, self.port))

    @property
    def established(self) -> int:
        """Active connections without the half-open ones, as far as the data plane counts those."""
        return max(0, self.active - (self.half_open or 0))

    @property
    def check_duration_s(self) -> float | None:
        """The longest duration of the last probe of any check; ``None`` if no probe has finished."""
        return max((check.duration_s for check in self.checks if check.duration_s is not None), default=None)

    @property
    def replies_measured(self) -> bool:
        return self.includes_replies(self.forwarding)

    @property
    def failed_handshakes(self) -> int | None:
        return None if self.handshakes is None else self.handshakes.failed + self.handshakes.refused

    @property
    def has_failed_check(self) -> bool:
        """Whether a check is down because of a result, and not only because it has had none yet."""
        return any(check.state == "down" for check in self.checks)

    @property
    def is_disabled(self) -> bool:
        """Whether the server is drained or in maintenance, so that a failed check is not a problem."""
        return self.override in ("drain", "maint")

    @property
    def role(self) -> ServerRole:
        """Views use this instead of the flags from which it is derived, which are the format of the JSON output."""
        if self.sorry:
            return ServerRole.SORRY
        if self.writer:
            return ServerRole.WRITER
        if self.backup:
            return ServerRole.BACKUP
        if self.standby:
            return ServerRole.REPLICA
        return ServerRole.REGULAR

    @property
    def accepts_overrides(self) -> bool:
        """Whether ``relevo server`` applies to the server."""
        return self.role is not ServerRole.SORRY

    @property
    def is_in_reserve(self) -> bool:
        """Whether the server receives no connections only because its role does not require that now."""
        if self.role is ServerRole.SORRY:
            return not self.gets_connections
        return self.standby

    @property
    def state(self) -> ServerStatus:
        if self.is_disabled:
            return ServerStatus(self.override.upper())
        if self.role is ServerRole.SORRY:
            return ServerStatus.SORRY
        if self.fail_open:
            return ServerStatus.KEPT
        return ServerStatus.UP if self.up else ServerStatus.DOWN

    @property
    def display_state(self) -> str:
        """The state for people. Generated API clients reject a new value of ``ServerStatus``."""
        return "STANDBY" if self.standby else self.state

    @property
    def gets_connections(self) -> bool:
        """Whether the data plane sends new connections to the server."""
        return self.in_plane and self.weight > 0


class ServiceSnapshot(Traffic, frozen=True, kw_only=True, gc=False):
    """A virtual server and its pool; the members of a group share one pool."""

    name: str = ""
    """Name of the virtual server, as used in logs and emails."""
    display_name: str = ""
    """The optional ``name`` of the virtual server."""
    protocol: str
    """Protocol: ``TCP``, ``UDP`` or ``SCTP``; not meaningful for a firewall mark service."""
    address: str
    """Virtual IP address (VIP) of the service."""
    port: int
    """Port of the service. For a port range: the first port, or the port by which the request has selected the range."""
    first_port: int = 0
    """First port of a port range; 0 if the service is not a range. Only the ``ebpf`` data plane has one service for a range."""
    last_port: int = 0
    """Last port of a port range; 0 if the service is not a range."""
    port_range: str = ""
    """For one port of a range that is one service: the name of the range, whose entry has the counters; else empty."""
    mark: int = 0
    """Firewall mark that selects the service's packets; 0 if there is none."""
    group: str = ""
    """The ``virtual_server_group`` that the service belongs to."""
    scheduler: str
    """Scheduling algorithm (``lb_algo``)."""
    scheduler_flags: tuple[str, ...] = ()
    """Flags of the scheduler."""
    one_packet: bool = False
    """Whether each datagram is scheduled separately (one-packet scheduling)."""
    persistence_timeout_s: int
    """Seconds for which a client stays bound to its server; 0 disables persistence."""
    persistence_granularity: int
    """Prefix length by which clients are grouped for persistence; 32 or 128 means a single address."""
    up: bool
    """Whether the virtual server has quorum, or its backup servers have taken over."""
    since_at: float
    """When the virtual server last changed between up and down."""
    critical_problem: str = ""
    """Kind of a critical problem that affects the clients of the virtual server, with or without quorum; empty if it has none."""
    critical_since_at: float | None = None
    """When ``critical_problem`` started; ``None`` if there is none, or if the time is unknown."""
    quorum: int
    """Minimum total server weight for the virtual server to be up."""
    live_weight: int
    """Total weight of the servers that are up."""
    uses_sorry_server: bool
    """Whether traffic is sent to the sorry server."""
    sorry_server: str = ""
    """Address and port of the sorry server, whether or not it is in use; empty if none is configured."""
    uses_backup_servers: bool = False
    """Whether traffic is sent to the backup servers."""
    single_writer: bool = False
    """Whether at most one server receives connections, and the others are expected to fail their checks."""
    no_writer: Reason | UnsetType = UNSET
    """Why a ``single_writer`` service has no writer although a server passes; absent otherwise."""
    awaiting_checks: bool = False
    """Whether the service accepts no connections yet because check results are pending (``wait_for_checks``)."""
    servers_missing: bool = False
    """Whether the data plane has no server with a weight, although the virtual server has servers that should be in use."""
    listen_error: str = ""
    """Why the service cannot accept connections; empty if it can."""
    refused: dict[str, int] = {}
    """Number of connections that were not sent to any server, by reason."""
    flood_protection: FloodProtectionState | None = None
    """State of SYN flood protection and per-source limits; ``None`` if they are not configured."""
    rates: TrafficRates | None = None
    """Current traffic of the service; ``None`` until its counters have been read twice."""
    recent_attempts: int | None = None
    """New TCP connections or UDP flows in about the last ten seconds; ``None`` if their outcomes are not measured."""
    success_rate: float | None = None
    """Share of ``recent_attempts`` that succeeded, from 0 to 1; ``None`` if there were none, or if it is not measured."""
    usage: Usage | None = None
    """Total ``usage`` of the servers. It has a limit if every server that receives connections has a ``uthreshold``."""
    servers: tuple[ServerSnapshot, ...] = ()
    """Real servers of the service, and the sorry server while it is in use."""

    @property
    def key(self) -> ServiceKey:
        endpoint = Endpoint(self.address, self.first_port or self.port)
        return ServiceKey(Protocol(self.protocol), endpoint, self.mark, self.last_port)

    @property
    def endpoint(self) -> str:
        """Its address and its port or port range."""
        if self.last_port:
            return f"{Endpoint(self.address, self.first_port)}-{self.last_port}"
        return str(Endpoint(self.address, self.port))

    @property
    def replies_measured(self) -> bool:
        """Whether ``bytes_out`` includes the replies of all real servers."""
        return all(server.replies_measured for server in self.real_servers)

    @property
    def real_servers(self) -> list[ServerSnapshot]:
        """Its servers without the sorry server."""
        return [server for server in self.servers if server.role is not ServerRole.SORRY]

    @property
    def backup_servers(self) -> list[ServerSnapshot]:
        return [server for server in self.servers if server.backup]

    @property
    def writer(self) -> ServerSnapshot | None:
        return next((server for server in self.servers if server.role is ServerRole.WRITER), None)

    @property
    def failing_servers(self) -> list[ServerSnapshot]:
        """The servers whose failed checks are a problem."""
        failing = [server for server in self.real_servers if not (server.up or server.is_disabled or server.standby)]
        if not (self.single_writer and self.up):
            return failing
        # A writer that cannot be checked has its own problem, and all other servers start as down.
        return [server for server in failing if not server.writer and server.has_failed_check]

    @property
    def servers_with_other_role(self) -> list[ServerSnapshot]:
        return [server for server in self.servers if server.standby and not server.up]

    @property
    def server_count(self) -> int:
        return len(self.real_servers)

    @property
    def servers_up(self) -> int:
        """The number of real servers that are in service for new connections."""
        return sum(server.gets_connections for server in self.real_servers)

    @property
    def servers_standby(self) -> int:
        return sum(server.standby for server in self.servers)

    @property
    def active(self) -> int:
        return sum(server.active for server in self.servers)

    @property
    def established(self) -> int:
        return sum(server.established for server in self.servers)

    @property
    def is_suspended(self) -> bool:
        """Whether its checks do not run (``ha_suspend``). Their results are then outdated."""
        return any(check.suspended for server in self.servers for check in server.checks)

    @property
    def state(self) -> ServiceStatus:
        if self.awaiting_checks or self.listen_error:
            return ServiceStatus.DOWN
        if not self.up:
            return ServiceStatus.SORRY if self.uses_sorry_server else ServiceStatus.DOWN
        return ServiceStatus.CRITICAL if self.critical_problem else ServiceStatus.UP

    @property
    def state_since_at(self) -> float | None:
        """When the quorum or the critical problem that determines ``state`` began; ``None`` if that is unknown."""
        return self.critical_since_at if self.up and (self.listen_error or self.critical_problem) else self.since_at


class DirectorPeerSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """An active node of the cluster. The first entry in a list is the local node."""

    name: str
    """Name of the node (``router_id``)."""
    address: str = ""
    """IP address of the node; empty for the local node."""
    services: str
    """Digest of the virtual servers in the node's configuration."""
    table: str
    """Digest of the node's data plane table."""
    routes: int = 0
    """Number of prefixes that the node announces."""
    announced: tuple[str, ...] = ()
    """Up to 16 of the prefixes that the node announces."""
    connections: int = 0
    """Total connections that the node's services have received."""
    rate: float = 0.0
    """New connections per second, averaged over about 10 s; 0 if ``rate_known`` is false."""
    rate_known: bool = True
    """False if the node has just started, cannot read its counters, or runs a release that does not report its rate."""
    level: str = ""
    """Health of the node: ok, warning or critical; empty if the node does not report it."""
    problems: int = 0
    """Number of active problems on the node."""
    worst: str = ""
    """Description of the node's worst problem."""
    why: Reason | UnsetType = UNSET
    """Machine-readable form of ``worst``; absent if the node does not send it."""
    masters: tuple[str, ...] = ()
    """Up to 8 of the VRRP instances for which the node is master."""
    readiness: Readiness | None = None
    """Whether the node could serve clients as master; ``None`` if it does not report that."""
    heartbeat_state: str = ""
    """State of the heartbeats with this peer: ``ok``, ``late``, ``one-way`` or ``lost``; empty if none has arrived."""
    heard_at: float
    """When the last message from the node was received."""
    differs_in: tuple[str, ...] | None = None
    """Sections in which the node differs from the local node, such as ``checks``; null for the local node and for a release
    that does not report its sections."""

    def differences_from(self, local: "DirectorPeerSnapshot") -> tuple[str, ...]:
        """Return ``differs_in``, or the result of comparing ``services``, which every release reports."""
        if self.differs_in:
            return self.differs_in
        return () if local.services in ("", self.services) else ("virtual_server",)  # empty until the balancer has started

    @property
    def takeover_obstacle(self) -> str:
        return self.readiness.obstacle if self.readiness else ""

    @property
    def maintenance(self) -> tuple[str, ...]:
        return self.readiness.maintenance if self.readiness else ()


class UnreachableDirectorSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A configured peer that is unreachable."""

    address: str
    """IP address of the peer."""
    name: str = ""
    """Name of the peer; empty if no message was ever received from it."""
    since_at: float
    """When the peer became unreachable."""
    maintenance: tuple[str, ...] = ()
    """The instances that ``relevo failover --keep`` held in maintenance on the peer when it last reported."""


class ConnectionLogSnapshot(msgspec.Struct, frozen=True):
    """State of the connection log."""

    destination: str
    """``journal``, or the path of the file."""
    written: int
    """Number of connections that were logged."""
    lost: int
    """Number of connections that could not be logged."""


class BalancerSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """State of the balancer process, which runs the health checks and the data plane."""

    plane: str = ""
    """The data plane in use: ``ipvs``, ``ebpf`` or ``proxy``."""
    plane_reason: str = ""
    """Why this data plane was selected."""
    plane_error: str = ""
    """Why the data plane cannot be updated; empty if it works."""
    connection_log: ConnectionLogSnapshot | None = None
    """State of the connection log, if one is in effect."""
    counters_frozen: bool = False
    """Whether the kernel has stopped updating the traffic counters (``net.ipv4.vs.run_estimation`` is 0)."""
    plane_attachments: tuple[str, ...] = ()
    """Attachment points of the data plane (interfaces and hooks), as text."""
    plane_lacks: tuple[str, ...] = ()
    """Configured features that the data plane does not support on this host."""
    slow_listing: bool = False
    """Whether the connection table of IPVS is so large that listing it takes seconds."""
    packets: dict[str, int] = {}
    """Number of packets that were dropped or passed on, by reason."""
    rates: TrafficRates | None = None
    """Current traffic of all services; ``None`` if it is unknown. The replies omit services that have DR or TUN servers."""
    usage: dict[str, Usage] = {}
    """Use of the data plane's limited resources, by resource. ``connections`` is the connection table."""
    filtered_at: float | None = None
    """When ``drop_filtered`` last increased, up to 10 s late; ``None`` if this balancer process has seen no increase."""
    denied: int = 0
    """Number of prefixes on the deny list (``relevo access``)."""
    allowed: int = 0
    """Number of prefixes on the allow list, which bypass SYN flood protection."""
    all_clients_denied: tuple[str, ...] = ()
    """IP versions (``IPv4``, ``IPv6``) for which all clients are denied."""
    sync: SyncState | None = None
    """State of connection sync; ``None`` if the data plane does not synchronise connections."""
    directors: tuple[DirectorPeerSnapshot, ...] = ()
    """Active nodes of the cluster, the local node first; empty if ``directors`` is not configured."""
    unreachable_directors: tuple[UnreachableDirectorSnapshot, ...] = ()
    """Configured peers that are unreachable."""
    checks_triggered: int = 0
    """Number of health checks that ran early because handshakes failed (``passive_check``)."""
    check_lateness_s: float = 0.0
    """99th percentile of the start delay of recent health checks, in seconds."""
    certificates: tuple[Certificate, ...] = ()
    """Certificates of the ``SSL`` block: the client certificate for checks, and the CA certificate that expires last."""
    services: tuple[ServiceSnapshot, ...] = ()
    """Virtual servers, in configuration order."""
    other_services: tuple[str, ...] = ()
    """Services that are in the data plane but not in the configuration, added by ``relevo ipvsadm -A`` or another program."""

    @property
    def servers(self) -> list[ServerSnapshot]:
        """The servers of all virtual servers."""
        return [server for service in self.services for server in service.servers]

    @property
    def services_up(self) -> int:
        return sum(service.state is ServiceStatus.UP for service in self.services)

    def total(self, figure: str) -> int:
        """Return the sum of a counter or a count over all virtual servers."""
        return sum(getattr(service, figure) for service in self.services)

    @property
    def replies_measured(self) -> bool:
        """Whether the replies in ``rates`` include those of all services."""
        return all(service.rates is None or service.rates.bytes_out is not None for service in self.services)

    @property
    def checks(self) -> list[CheckSnapshot]:
        """The checks of all servers."""
        return [check for server in self.servers for check in server.checks]


# -- routes -----------------------------------------------------------------------------------------------------------


class BgpRouteSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A BGP route of this node, and whether the routing daemon announces it."""

    prefix: str
    """Prefix of the route, such as ``192.0.2.80/32``."""
    announced: bool
    """Whether the route is announced."""
    reason: str = ""
    """Machine-readable reason why the route is withheld; empty if it is announced."""
    detail: str = ""
    """Human-readable reason why the route is withheld."""
    since_at: float
    """When the route last changed between announced and withheld."""
    neighbours: tuple[str, ...] = ()
    """BGP neighbours that receive the route, according to the routing daemon."""


class BgpSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """State of the routing daemon that announces this node's BGP routes."""

    daemon: str = ""
    """Routing daemon: ``bird``, ``frr`` or ``exabgp``."""
    error: str = ""
    """Why routes cannot be sent to the routing daemon; empty if they can."""
    neighbours: dict[str, bool] = {}
    """BGP neighbours, and whether each session is established."""
    routes: tuple[BgpRouteSnapshot, ...] = ()
    """Routes that lead to this node."""


# -- the daemon -------------------------------------------------------------------------------------------------------


class SourceSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A discovery source of real servers (``discover``)."""

    service: str
    """Virtual server that the source belongs to."""
    source: str
    """The source, as written in its ``discover`` line."""
    servers: int
    """Number of servers that the source lists, without addresses of an IP version that the virtual server cannot use."""
    changed_at: float | None
    """When the server list last changed; ``None`` before the first response."""
    problem: str = ""
    """Why the last response is not used; empty if it is used."""


class WorkerSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """A worker process of the daemon."""

    role: str
    """Role of the process, such as ``vrrp`` or ``balancer`` (health checks and data plane)."""
    pid: int
    """Process ID."""
    restarts: int
    """Number of times that the process was restarted after exiting unexpectedly."""
    since_at: float
    """When the process started."""
    answered: bool = True
    """Whether the process responded, so that its part of the snapshot is present."""


class MailSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """State of an alert queue (email or webhook)."""

    waiting: int = 0
    """Number of alerts awaiting delivery."""
    delivered: int = 0
    """Number of alerts delivered."""
    dropped: int = 0
    """Number of alerts dropped without delivery."""
    last_error: str = ""
    """Error of the last failed delivery attempt; empty if none has failed."""
    last_status: int = 0
    """HTTP status of the last webhook response; 0 before the first response, and for email."""


class Snapshot(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a node at one point in time."""

    version: str
    """Version of Relevo."""
    router_id: str
    """Name of the node."""
    pid: int
    """Process ID of the daemon."""
    file: str
    """Path of the configuration file."""
    started_at: float
    """When the daemon started."""
    taken_at: float
    """When this snapshot was taken."""
    reloaded_at: float
    """When the active configuration was loaded."""
    reload_error: str = ""
    """Why the last reload was rejected; empty if it succeeded."""
    edited_files: tuple[str, ...] = ()
    """Configuration files, prefix lists and secrets that differ from the loaded ones. The next reload or restart reads them."""
    state_error: str = ""
    """Why the state directory cannot be written; empty if it can."""
    cluster_commands: bool = False
    """Whether overrides can be applied to all nodes, which requires ``directors`` and ``directors_key``."""
    maintenance: tuple[str, ...] = ()
    """The instances that ``relevo failover --keep`` holds in maintenance, and ``bgp`` for the routes."""
    attachments: dict[str, str] = {}
    """For each instance with an ``address_provider``, whether the provider routes its VIPs here: ``attached``, ``attaching``,
    ``not attached`` or ``unknown``; empty if this node is not its master and does not have them."""
    shared_connections: dict[str, int] = {}
    """For each VIP with ``reset_connections``, how many of the master's connections this node would reset at a takeover."""
    host: HostReadiness = msgspec.field(default_factory=HostReadiness)
    """Whether the firewall and the routes of this host would let it serve clients."""
    checked_ports: tuple[CheckedPort, ...] = ()
    """With ``directors``, whether clients could reach the ports of the VIPs that a ``vrrp_script`` checks."""
    workers: tuple[WorkerSnapshot, ...] = ()
    """Worker processes of the daemon."""
    vrrp: VrrpSnapshot = VrrpSnapshot()
    """State of VRRP and BFD."""
    balancer: BalancerSnapshot = BalancerSnapshot()
    """State of the virtual servers and the data plane."""
    bgp: BgpSnapshot = BgpSnapshot()
    """State of the BGP routes that lead to this node."""
    sources: tuple[SourceSnapshot, ...] = ()
    """Discovery sources of real servers."""
    mail: MailSnapshot = MailSnapshot()
    """Queue of email alerts."""
    webhook: MailSnapshot = MailSnapshot()
    """Queue of webhook alerts."""
    web_certificate: Certificate | None = None
    """TLS certificate of the dashboard, the API and the metrics endpoint."""
    scripts_failed: int = 0
    """Number of failed notify script runs."""
    raised_problems: tuple[Problem, ...] = ()
    """Problems that cannot be derived from other fields of the snapshot. The health endpoint lists all problems."""
    noticed_at: dict[str, float] = {}
    """When the daemon first detected each problem that is derived from the snapshot, by kind and subject."""

    def missing_reason(self, *roles: str) -> str:
        """Return why the section of one of these workers is empty although it may have content; empty if all are present."""
        unresponsive = (worker.role for worker in self.workers if worker.role in roles and not worker.answered)
        return next((f"the {process_label(role)} does not respond" for role in unresponsive), "")

    def require(self, *roles: str) -> "Snapshot":
        """Return the snapshot, or raise ``NoResponse`` if the section of one of these workers is missing."""
        if reason := self.missing_reason(*roles):
            raise NoResponse(reason)
        return self

    @property
    def counters_error(self) -> str:
        """Why the snapshot has no servers, or only zeros for their counters; empty if the counters are valid."""
        return self.missing_reason("balancer") or self.balancer.plane_error
