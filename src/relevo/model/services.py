"""Virtual servers and the real servers behind them.

Example: balance the connections to one address across real servers by weight.

    virtual_server 192.0.2.80 443 {
        protocol TCP
        lb_algo wlc
        lb_kind DR
        real_server 10.0.0.1 443 {
            weight 2
            TCP_CHECK {
            }
        }
    }
"""

import enum
from collections.abc import Iterable
from typing import Final

import msgspec

from relevo.model.checks import Check
from relevo.model.discovery import Discovery
from relevo.model.endpoint import Endpoint, Protocol, ServiceKey
from relevo.model.script import Script
from relevo.model.server_states import ServerMode


class Forwarding(enum.StrEnum):
    """How a packet reaches the real server (``lb_kind``)."""

    NAT = "NAT"
    DR = "DR"
    TUN = "TUN"
    FULLNAT = "FULLNAT"
    """Like NAT, but the client's address is also replaced by a local address, so servers need no return route through the
    node.
    """


DEFAULT_FORWARDING: Final = Forwarding.NAT


class TunnelKind(enum.StrEnum):
    """Encapsulation of packets to a server behind a tunnel."""

    IPIP = "ipip"
    GUE = "gue"
    """Generic UDP encapsulation, to ``Tunnel.port``."""
    GRE = "gre"


class TunnelChecksum(enum.StrEnum):
    """Checksum mode of the tunnel header (GUE and GRE)."""

    NONE = "nocsum"
    PLAIN = "csum"
    REMOTE = "remcsum"


class Tunnel(msgspec.Struct, frozen=True, gc=False):
    """Tunnel to a server with ``Forwarding.TUN``."""

    kind: TunnelKind = TunnelKind.IPIP
    """How packets are encapsulated."""
    port: int = 0
    """UDP port of the server, for GUE."""
    checksum: TunnelChecksum = TunnelChecksum.NONE
    """Checksum mode of the tunnel header, for GUE and GRE."""


UNLISTED_SOURCE: Final = "a source that no longer lists it"
"""The ``source`` of a discovered server that is being drained before its removal."""


class BackupBlock(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The ``backup_real_server`` block of a server that also has a ``real_server`` block, usually for another database role."""

    weight: int
    check_count: int
    """How many of the server's checks belong to this block. They are the last ones."""


class RealServer(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """One server of a pool. It is up when all of its ``checks`` are up; without checks it is always up.

    With a ``backup_block``, it is up when all checks of one of its two blocks are up.
    """

    endpoint: Endpoint
    display_name: str = ""
    """The optional ``name``. It is not part of the server's identity."""
    written_port: int = 0
    """The port in the file, if ``endpoint`` has none because a group's packets keep theirs. Notify FIFOs show it."""
    weight: int = 1
    forwarding: Forwarding = DEFAULT_FORWARDING
    tunnel: Tunnel = Tunnel()
    inhibit_on_failure: bool = False
    """Whether a failed check sets the weight to 0 instead of removing the server, so that its connections continue."""
    upper_threshold: int = 0
    lower_threshold: int = 0
    proxy_protocol: int = 0
    """The version of the PROXY protocol that the server expects; 0 for none."""
    smtp_alert: bool = True
    notify_up: Script | None = None
    notify_down: Script | None = None
    slow_start_s: float = 0.0
    """Seconds over which the server's weight ramps up after it enters service."""
    source: str = ""
    """The discovery source that listed the server; empty for a server in the configuration."""
    backup: bool = False
    """Whether the server is a ``backup_real_server``, which is used only after the primary servers have failed."""
    checks: tuple[Check, ...] = ()
    backup_block: BackupBlock | None = None

    def checks_of_block(self, *, backup: bool) -> tuple[Check, ...]:
        """Return the checks of ``backup_block``, or all others."""
        first = len(self.checks) - (self.backup_block.check_count if self.backup_block else 0)
        return self.checks[first:] if backup else self.checks[:first]


def has_backups(servers: Iterable[RealServer]) -> bool:
    """Whether any of the servers has a ``backup_real_server`` block."""
    return any(server.backup or server.backup_block for server in servers)


class ServerOverride(msgspec.Struct, frozen=True):
    """An override of one real server. ``service`` is the name of its virtual server. ``server`` is its address and port.

    With ``keep``, the override survives a daemon restart.
    """

    service: str
    server: str
    mode: ServerMode
    weight: int = 0
    """Weight to apply in the mode ``weight``."""
    keep: bool = False
    by: str = ""
    """User who set the override; empty if unknown."""
    at: float | None = None
    """When the override was set, in Unix seconds."""
    reason: str = ""
    """Reason given for the override; may be empty."""
    identity: str = ""
    """Stable identity of a group or firewall mark service, whose name can change on reload; empty for other services."""
    version: int = 0
    """Orders the commands for a server on all nodes: the highest version applies."""
    all_nodes: bool = False
    """Whether the override was given for all nodes. A node that was away obtains such overrides from its peers."""

    def __str__(self) -> str:
        return f"weight {self.weight}" if self.mode is ServerMode.WEIGHT else self.mode.value

    def describe(self) -> str:
        """Format the override for the log: ``drain by anna: disk swap``."""
        author = f" by {self.by}" if self.by else ""
        reason = f": {self.reason}" if self.reason else ""
        return f"{self}{author}{reason}"


class FloodProtectionSettings(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """SYN flood protection and per-source limits of a service."""

    syn_challenge: int | None = None
    """SYNs per second from unverified clients at which the SYN challenge activates; 0 means always, ``None`` never."""
    src_conn_rate: int = 0
    """Maximum new connections per second from one source; 0 means no limit."""
    src_conn_burst: int = 0
    """Number of connections that one source may open in a burst after an idle period."""
    src_conn_cur: int = 0
    """Maximum concurrent connections from one source; 0 means no limit."""
    src_prefix_v4: int = 32
    """Prefix length by which IPv4 clients are grouped into one source."""
    src_prefix_v6: int = 64
    """Prefix length by which IPv6 clients are grouped into one source."""


class MarkChain(msgspec.Struct, frozen=True, gc=False):
    """The nftables chain in which the ``ipvs`` data plane marks the packets of groups (``nftables_ipvs``)."""

    table: str = "keepalived_ipvs"
    """Name of the nftables table."""
    priority: int = -1
    """Priority of the chain at the input hook."""


class PersistenceGroup(msgspec.Struct, frozen=True, gc=False):
    """The services of a ``virtual_server_group`` that share their persistence templates (``nftables_ipvs``)."""

    number: int
    """Identifies the group across reloads."""
    mark: int
    """Firewall mark that identifies the group in IPVS; it depends on the order of the virtual servers."""
    chain: MarkChain | None = None
    """The chain that sets the mark; ``None`` except on the ``ipvs`` data plane."""


class QuorumBlock(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """One of several ``virtual_server`` blocks of a service. The fields after ``servers`` are those of ``VirtualServer``."""

    servers: tuple[Endpoint, ...]
    quorum: int
    hysteresis: int
    quorum_up: Script | None
    quorum_down: Script | None
    sorry_server: Endpoint | None
    sorry_server_inhibit: bool
    sorry_forwarding: Forwarding | None
    sorry_tunnel: Tunnel


class VirtualServer(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A virtual service and its pool of real servers."""

    endpoint: Endpoint
    """Address and port; for a ``group``, those of its first member."""
    protocol: Protocol
    display_name: str = ""
    """The optional ``name``. It is not part of the service's identity."""
    mark: int = 0
    """Firewall mark that selects the service's packets; 0 if there is none."""
    group: str = ""
    members: tuple[ServiceKey, ...] = ()
    """The addresses, port ranges and marks of the ``group``, which all share this pool."""
    port_ranges: str = ""
    """The port ranges of the ``group`` as text, for ``label``; also on a data plane that has a member for each port."""
    separate_ports: bool = False
    """Whether each port of a range is a service of its own, also on a data plane that supports ranges."""
    namesakes: int = 0
    """Number of earlier services in the file that have the same group or mark but another protocol or IP version."""
    scheduler: str = "wlc"
    scheduler_flags: tuple[str, ...] = ()
    one_packet: bool = False
    refuses_by_reset: bool = False
    flood_protection: FloodProtectionSettings = FloodProtectionSettings()
    forwarding: Forwarding = DEFAULT_FORWARDING
    tunnel: Tunnel = Tunnel()
    local_addresses: tuple[str, ...] = ()
    """The source addresses for FULLNAT; without any, the node's own address is used."""
    persistence_timeout_s: int = 0
    """0 turns persistence off."""
    persistence_granularity: int = 32
    """The prefix length of the clients that share a server; 32 or 128 for a single client."""
    persistence_netmask: str = ""
    """A non-contiguous IPv4 netmask, whose bits ``persistence_granularity`` then counts; empty for a prefix."""
    persistence_engine: str = ""
    """The IPVS module that identifies a persistent session, such as ``sip``; empty for the client's address."""
    persistence_group: PersistenceGroup | None = None
    """Set if the ``members`` share their persistence and, on ``ipvs``, their scheduler and connection limits."""
    delay_loop_s: float = 60.0
    alpha: bool = False
    """Whether servers are out of service until their checks succeed."""
    omega: bool = False
    """Whether the server-down and quorum-down scripts are run at shutdown."""
    quorum: int = 1
    """Minimum total weight of live servers for the service to be up."""
    hysteresis: int = 0
    """The service goes up at ``quorum`` + ``hysteresis``, and down below ``quorum`` - ``hysteresis``."""
    quorum_up: Script | None = None
    quorum_down: Script | None = None
    single_writer: bool = False
    """Whether exactly one server should pass its checks, and at most one receives connections."""
    failover_threshold: int = 100
    """The percentage of failed primary servers at which the backup servers replace them."""
    failover_up: Script | None = None
    failover_down: Script | None = None
    sorry_server: Endpoint | None = None
    sorry_server_inhibit: bool = False
    """Whether the sorry server stays installed with weight 0 while it is not needed."""
    sorry_forwarding: Forwarding | None = None
    """Forwarding method of the sorry server; ``None`` means that ``forwarding`` applies."""
    sorry_tunnel: Tunnel = Tunnel()
    blocks: tuple[QuorumBlock, ...] = ()
    """The blocks that declare the service, if their quorum settings differ. It is then up while any of them has its quorum."""
    ha_suspend: bool = False
    """Whether servers are checked only while the address is on this node."""
    max_unavailable: int = 0
    """Maximum percentage of servers that checks may take out of service (always at least one server); 0 for no limit."""
    passive_check: bool = True
    """Whether failed handshakes of clients run the health checks of their server early."""
    reset_connections: bool | None = None
    """Whether both ends of a removed server's connections are reset. ``None`` selects that for databases and backup servers."""
    wait_for_checks: bool = False
    """Whether the service is installed in the data plane only after every check has a result."""
    discovery: Discovery | None = None
    """Discovery sources of additional servers."""
    discovered: RealServer | None = None
    """Template for discovered servers."""
    smtp_alert: bool = False
    real_servers: tuple[RealServer, ...] = ()

    @property
    def name(self) -> str:
        """The service's name in keepalived's log and email format. It is unique within a configuration."""
        if self.group:
            return f"[{self.group}]:{self.namesakes}"
        if self.mark:
            return f"FWM {self.mark} {self._ip_version}" if self.namesakes else f"FWM {self.mark}"
        return self.endpoint.formatted(self.protocol)

    @property
    def label(self) -> str:
        """The name in logs and diagnostics. It differs from ``name`` only for port ranges: ``[rtp]:udp:5000-5999``."""
        if not self.port_ranges:
            return self.name
        return f"[{self.group}]:{self.protocol.lower()}:{self.port_ranges}"

    @property
    def identity(self) -> str:
        """Identifies the service across reloads. Unlike the name, it does not depend on earlier services in the file."""
        if self.group:
            return f"[{self.group}] {self.protocol} {self._ip_version}"
        return f"FWM {self.mark} {self._ip_version}" if self.mark else self.name

    @property
    def _ip_version(self) -> str:
        return "IPv6" if ":" in self.endpoint.address else "IPv4"

    @property
    def translates_versions(self) -> bool:
        """Whether traffic is translated between IPv4 and IPv6 for any server, other than through a tunnel."""
        servers = [server.endpoint for server in self.real_servers if server.forwarding is not Forwarding.TUN]
        if self.sorry_server is not None and (self.sorry_forwarding or self.forwarding) is Forwarding.FULLNAT:
            servers.append(self.sorry_server)
        if self.discovered is not None and self.discovered.forwarding is not Forwarding.TUN:
            servers.append(self.endpoint)  # discovered servers have the IP version of the first address
        return bool(servers) and len({":" in end.address for end in (*servers, *(key.endpoint for key in self.keys))}) > 1

    @property
    def translates_ports(self) -> bool:
        """Whether NAT may send a connection of a group to another port than the client's."""
        ports = {server.endpoint.port for server in self.real_servers}
        ports |= {self.sorry_server.port} if self.sorry_server is not None else set()
        if self.discovered is not None and self.discovered.forwarding is Forwarding.NAT:
            return True  # a source may list any port
        return any(key.last_port or key.endpoint.port != port for port in ports - {0} for key in self.keys)

    @property
    def possible_servers(self) -> tuple[RealServer, ...]:
        """The configured servers and the template for discovered ones: every kind of server that the data plane may get."""
        return self.real_servers if self.discovered is None else (*self.real_servers, self.discovered)

    def uses(self, *methods: Forwarding) -> bool:
        """Whether any of ``possible_servers`` has one of the forwarding methods."""
        return any(server.forwarding in methods for server in self.possible_servers)

    @property
    def has_ranges(self) -> bool:
        return any(key.last_port for key in self.members)

    @property
    def port_count(self) -> int:
        """The number of ports on all addresses. A firewall mark counts as one."""
        return sum(len(key.ports) for key in self.keys)

    @property
    def keys(self) -> tuple[ServiceKey, ...]:
        """Keys of the services that the data plane needs for this pool."""
        return self.members or (ServiceKey(self.protocol, self.endpoint, self.mark),)
