"""The requests and results of the two diagnostic tools that show why the clients of a service fail.

    path check      sends a SYN to a real server as the data plane would send a client's     ``PathTarget`` ─▶ ``PathResult``
    client sample   captures a few SYNs of clients, and looks up how this node treats them   ``ServiceKey`` ─▶ ``ClientSample``

``node.balancer.clients`` decides when they run and what they prove. ``probes.path_check`` and ``probes.client_sample`` run them.
"""

import enum
from typing import Final

import msgspec

from relevo.model.checks import NetworkCheck
from relevo.model.endpoint import Endpoint, Protocol, ServiceKey
from relevo.model.reason import Reason, ReasonKind
from relevo.model.service_table import TRANSLATING, ServerEntry
from relevo.model.services import Forwarding, RealServer

_ON_SERVER: Final = {
    ReasonKind.NO_VIP_ON_SERVER: ReasonKind.SHOW_VIP,
    ReasonKind.NO_RETURN_ROUTE: ReasonKind.SHOW_RETURN_ROUTE,
    ReasonKind.ACL_OR_RETURN_ROUTE: ReasonKind.SHOW_RETURN_ROUTE,
    ReasonKind.SERVERS_IGNORE_CLIENTS: ReasonKind.SHOW_RETURN_ROUTE,
    ReasonKind.NO_TUNNEL_ON_SERVER: ReasonKind.CAPTURE_ON_SERVER,
    ReasonKind.SERVICE_PORT_FILTERED: ReasonKind.CAPTURE_ON_SERVER,
    ReasonKind.SERVER_UNREACHABLE: ReasonKind.CAPTURE_ON_SERVER,
    ReasonKind.PORT_REFUSED: ReasonKind.SHOW_LISTENERS,
    ReasonKind.SERVICE_PORT_CLOSED: ReasonKind.SHOW_LISTENERS,
}
"""The observations that show a fault at a server but not its cause, with the command that does."""
FORWARDING_FAULTS: Final = {
    Forwarding.NAT: ReasonKind.NO_RETURN_ROUTE,
    Forwarding.DR: ReasonKind.NO_VIP_ON_SERVER,
    Forwarding.TUN: ReasonKind.NO_TUNNEL_ON_SERVER,
    Forwarding.FULLNAT: ReasonKind.SERVICE_PORT_FILTERED,
}
"""The observation that a server responds to an ordinary SYN, but not to one that is sent with its forwarding method."""
CLIENT_PLACEHOLDER: Final = "CLIENT"
"""Stands for a client's address in a command."""


def command_on_server(fault: ReasonKind, service: ServiceKey, client: str = "") -> Reason | None:
    """Return the command that finds the cause of a fault at a server; ``None`` for a fault that is elsewhere."""
    command = _ON_SERVER.get(fault)
    if command is ReasonKind.SHOW_VIP:
        return Reason(command, ("VIP" if service.mark else service.endpoint.address,))
    if command is ReasonKind.SHOW_RETURN_ROUTE:
        return Reason(command, (client or CLIENT_PLACEHOLDER,))
    return Reason(command) if command else None


def forwarding_sysctl(*, ipv6: bool) -> str:
    return "net.ipv6.conf.all.forwarding" if ipv6 else "net.ipv4.ip_forward"


def is_active(key: ServiceKey, local: frozenset[str] | None, floating: frozenset[str]) -> bool:
    """Whether VRRP has not placed a service on another node. ``local`` are those ``floating`` VIPs that are on this node."""
    if local is None or not floating:
        return True
    return bool(local) if key.mark else key.endpoint.address in local or key.endpoint.address not in floating


class PathTarget(msgspec.Struct, frozen=True):
    """A real server of a service. ``is_active`` is false if VRRP has placed the service on another node."""

    service: ServiceKey
    server: ServerEntry
    is_active: bool = True
    check_port: int = 0
    """The result of ``direct_check_port``, which replaces the port of the service."""
    is_in_range: bool = False
    """Whether the data plane has made this service from a port range."""


def direct_check_port(key: ServiceKey, server: RealServer) -> int:
    """Return the TCP port of a DR or TUN server's health check if the service has no TCP port to try; otherwise 0."""
    if server.forwarding in TRANSLATING or key.mark or (key.protocol is Protocol.TCP and key.endpoint.port):
        return 0
    checks = (check for check in server.checks if isinstance(check, NetworkCheck) and check.transport is Protocol.TCP)
    return next((check.connect.port for check in checks if check.connect.address == server.endpoint.address), 0)


class PathStatus(enum.StrEnum):
    """The outcome of a path check."""

    VERIFIED = "verified"
    FAILED = "failed"
    NOT_VERIFIED = "not verified"


class PathResult(msgspec.Struct, frozen=True):
    """The result of the path check of one real server."""

    service: ServiceKey
    server: Endpoint
    status: PathStatus
    reason: Reason | None = None
    """What a failed check has observed, or the reason why the check cannot run."""


class ClientSample(msgspec.Struct, frozen=True, kw_only=True):
    """The clients of a service that sent a SYN during a capture."""

    service: ServiceKey
    connections: int = 0
    addresses: int = 0
    """The number of different client addresses. SYNs without the options of a TCP stack are not counted."""
    subnet: str = ""
    """The subnet of this node that contains all of the failing addresses, if there is one."""
    are_failing: bool = False
    """Whether some behave like TCP stacks that cannot connect. A SYN flood or a port scan does not."""
    failing_addresses: int = 0
    are_answered: bool = False
    """Whether this node has sent a SYN-ACK to most of them."""
    replies_stay: bool = False
    """Whether the SYN-ACK of a server has arrived at this node for most of them, and none has left it."""
    is_next_hop_silent: bool = False
    """Whether this node is waiting for the MAC address of its next hop to most of them."""
    fault: ReasonKind | None = None
    """The setting of this node that prevents most of them from connecting, if there is one."""
    may_be_ban: bool = False
    """Whether that setting may apply to these clients only."""
    rule: str = ""
    """The firewall rule, if that is the setting."""
    is_rule_unknown: bool = False
    """Whether the effect of that rule cannot be evaluated, so that it may also pass the clients."""
    client: str = ""
    """One of the failing addresses."""
