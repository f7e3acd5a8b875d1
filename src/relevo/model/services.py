"""Virtual servers and the real servers behind them.

Connections for one address, spread over its servers by weight:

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

from __future__ import annotations

import enum
from typing import Final

import msgspec

from relevo.model.checks import Check
from relevo.model.discovery import Discovery
from relevo.model.endpoint import Endpoint, Protocol
from relevo.model.script import Script


class Forwarding(enum.StrEnum):
    """How a packet reaches the real server (``lb_kind``)."""

    NAT = "NAT"
    DR = "DR"
    TUN = "TUN"
    FULLNAT = "FULLNAT"
    """Like NAT, and the client's address is replaced by a local address, so that servers need no route back through the node."""


DEFAULT_FORWARDING: Final = Forwarding.NAT


class TunnelKind(enum.StrEnum):
    """Encapsulation of packets to a server behind a tunnel."""

    IPIP = "ipip"
    GUE = "gue"
    """Generic UDP encapsulation, to ``Tunnel.port``."""
    GRE = "gre"


class TunnelChecksum(enum.StrEnum):
    """Checksum of the tunnel's own header (GUE and GRE)."""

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
    """What its header has, for GUE and GRE."""


class ServiceKey(msgspec.Struct, frozen=True, order=True, gc=False):
    """Key of a virtual service: protocol, address and port, or a firewall mark."""

    protocol: Protocol
    """Without meaning for a firewall mark."""
    endpoint: Endpoint
    """Address and port; for a firewall mark the unspecified address of the IP version."""
    mark: int = 0
    """The firewall mark; 0 without one."""

    def __str__(self) -> str:
        if self.mark:
            return f"FWM {self.mark}" + (" IPv6" if self.is_ipv6 else "")
        return f"{self.protocol.value} {self.endpoint}"

    @property
    def is_ipv6(self) -> bool:
        """Whether the service is IPv6."""
        return ":" in self.endpoint.address

    @classmethod
    def of_mark(cls, mark: int, *, ipv6: bool = False) -> ServiceKey:
        """Return the key of a firewall mark's service."""
        return cls(Protocol.TCP, Endpoint("::" if ipv6 else "0.0.0.0"), mark)  # noqa: S104 - nothing listens there: it means no address


class RealServer(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """One server of a pool. It is up when all of its ``checks`` are up; without checks it is always up."""

    endpoint: Endpoint
    weight: int = 1
    forwarding: Forwarding = DEFAULT_FORWARDING
    tunnel: Tunnel = Tunnel()
    inhibit_on_failure: bool = False
    """Whether a failed check sets the weight to 0 rather than removes the server: its connections go on."""
    upper_threshold: int = 0
    lower_threshold: int = 0
    proxy_protocol: int = 0
    """The version of the PROXY protocol that the server expects; 0 for none."""
    smtp_alert: bool = True
    notify_up: Script | None = None
    notify_down: Script | None = None
    slow_start_s: float = 0.0
    """Seconds over which its weight grows when it enters service."""
    source: str = ""
    """The discovery source that has listed it; empty for a server in the configuration."""
    checks: tuple[Check, ...] = ()


class ServerMode(enum.StrEnum):
    """What an administrator says about a server, whatever its checks say (``relevo server``)."""

    READY = "ready"
    """What the file and the checks say."""
    DRAIN = "drain"
    """No new connections: its weight is 0."""
    MAINT = "maint"
    """Out of service."""
    WEIGHT = "weight"
    """A weight in place of that of the file and the checks."""


class ServerOrder(msgspec.Struct, frozen=True):
    """An administrator's word about one server: ``service`` is the name of a virtual server, ``server`` its endpoint as text.

    With ``keep`` it counts after a restart of the daemon too.
    """

    service: str
    server: str
    mode: ServerMode
    weight: int = 0
    """For the mode ``weight``."""
    keep: bool = False
    by: str = ""
    """Who gave it; empty if that is not known."""
    at: float | None = None
    """When, in Unix seconds."""
    reason: str = ""
    """Why, if that was said."""
    identity: str = ""
    """That of a virtual server of a group or a mark, whose name may change with the file; empty if the name says it."""

    def __str__(self) -> str:
        return f"weight {self.weight}" if self.mode is ServerMode.WEIGHT else self.mode.value

    def told(self) -> str:
        """Return the order as the log shows it: ``drain by anna: disk swap``."""
        author = f" by {self.by}" if self.by else ""
        reason = f": {self.reason}" if self.reason else ""
        return f"{self}{author}{reason}"


class Shield(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """What protects a service from floods."""

    syn_proof: int | None = None
    """SYNs a second of unknown clients from which on these prove their address first; 0: always, ``None``: never."""
    src_conn_rate: int = 0
    """New connections a second that a source may open; 0: any number."""
    src_conn_burst: int = 0
    """How many it may open at once after a time of quiet."""
    src_conn_cur: int = 0
    """Open connections that a source may have; 0: any number."""
    src_prefix_v4: int = 32
    """Length of the prefix that is one source of IPv4."""
    src_prefix_v6: int = 64
    """The same for IPv6."""


class VirtualServer(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A virtual service and its pool of real servers."""

    endpoint: Endpoint
    """Address and port; for a ``group``, those of its first member."""
    protocol: Protocol
    mark: int = 0
    """If not 0, packets belong to the service by this firewall mark."""
    group: str = ""
    members: tuple[ServiceKey, ...] = ()
    """The addresses and marks of the ``group``, which all share this pool."""
    namesakes: int = 0
    """How many services above it in the file have the same group or mark, with another protocol or IP version."""
    scheduler: str = "wlc"
    scheduler_flags: tuple[str, ...] = ()
    one_packet: bool = False
    refuses_by_reset: bool = False
    shield: Shield = Shield()
    forwarding: Forwarding = DEFAULT_FORWARDING
    tunnel: Tunnel = Tunnel()
    local_addresses: tuple[str, ...] = ()
    """The source addresses for FULLNAT; without any, the node's own address is used."""
    persistence_timeout_s: int = 0
    """0 turns persistence off."""
    persistence_granularity: int = 32
    """The prefix length of the clients that share a server; 32 or 128 for a single client."""
    delay_loop_s: float = 60.0
    alpha: bool = False
    """Whether servers are out of service until their checks succeed."""
    omega: bool = False
    """Whether a stop runs the scripts for servers and a quorum that are lost."""
    quorum: int = 1
    """Live weight that the service needs."""
    hysteresis: int = 0
    """The service is up from ``quorum`` + ``hysteresis`` on, and down below ``quorum`` - ``hysteresis``."""
    quorum_up: Script | None = None
    quorum_down: Script | None = None
    sorry_server: Endpoint | None = None
    sorry_server_inhibit: bool = False
    """Whether the sorry server has weight 0 while it is not needed, and is not removed."""
    sorry_forwarding: Forwarding | None = None
    """``None``: the same as ``forwarding``."""
    sorry_tunnel: Tunnel = Tunnel()
    ha_suspend: bool = False
    """Whether servers are checked only while the address is on this node."""
    max_unavailable: int = 0
    """The percentage of servers that checks may take out of service, but at least one; 0 for no limit."""
    wait_for_checks: bool = False
    """Whether the plane gets the service only when every check has had a result."""
    discovery: Discovery | None = None
    """The sources of further servers."""
    discovered: RealServer | None = None
    """The template for these servers."""
    smtp_alert: bool = False
    real_servers: tuple[RealServer, ...] = ()

    @property
    def name(self) -> str:
        """The service as keepalived formats it in logs and mails. No two services of a configuration have the same name."""
        if self.group:
            return f"[{self.group}]:{self.namesakes}"
        if self.mark:
            return f"FWM {self.mark} {self._ip_version}" if self.namesakes else f"FWM {self.mark}"
        return self.endpoint.formatted(self.protocol)

    @property
    def identity(self) -> str:
        """What makes it the same service in another file. Unlike the name, it does not depend on the services above it."""
        if self.group:
            return f"[{self.group}] {self.protocol} {self._ip_version}"
        return f"FWM {self.mark} {self._ip_version}" if self.mark else self.name

    @property
    def _ip_version(self) -> str:
        return "IPv6" if ":" in self.endpoint.address else "IPv4"

    @property
    def translates_versions(self) -> bool:
        """Whether clients of one IP version get a server of the other, and not by a tunnel."""
        servers = [server.endpoint for server in self.real_servers if server.forwarding is not Forwarding.TUN]
        if self.sorry_server is not None and (self.sorry_forwarding or self.forwarding) is Forwarding.FULLNAT:
            servers.append(self.sorry_server)
        if self.discovered is not None and self.discovered.forwarding is not Forwarding.TUN:
            servers.append(self.endpoint)  # they have the version of the first address
        return bool(servers) and len({":" in end.address for end in (*servers, *(key.endpoint for key in self.keys))}) > 1

    @property
    def possible_servers(self) -> tuple[RealServer, ...]:
        """The configured servers and the template for discovered ones: every kind of server that the plane may get."""
        return self.real_servers if self.discovered is None else (*self.real_servers, self.discovered)

    @property
    def keys(self) -> tuple[ServiceKey, ...]:
        """Keys of the services that the plane must have for this pool."""
        return self.members or (ServiceKey(self.protocol, self.endpoint, self.mark),)
