"""Whether a node could serve clients as master: the findings on its host, and the report in its hellos."""

import enum
from typing import Final

import msgspec

BGP: Final = "bgp"
"""The name by which ``relevo failover`` refers to all BGP routes of a node."""
MAX_UNSERVED: Final = 16
"""The virtual servers that a report identifies. A hello must fit in one Ethernet frame."""
MAX_CHECKED_PORTS: Final = 8
FILTER_BYTES: Final = 64
"""The size of ``Readiness.configured``. It reveals a missing name in 99 % of the cases among 20 names, and in 90 % among 100."""


class HostReadiness(msgspec.Struct, frozen=True, kw_only=True):
    """The result of evaluating this host's firewall and routes for each virtual server, without any traffic."""

    obstacles: dict[str, str] = {}
    """Why the host would serve no remote client, or none through another host, by virtual server."""
    cannot_forward: bool = False
    """Whether IP forwarding is off, or every virtual server has an obstacle. The node then does not preempt. An obstacle of only
    some virtual servers is no such reason: the master probably has it too, as with a service that is no longer used."""
    routed: tuple[int, ...] = ()
    """The IP versions for which the host has a default route."""
    unrouted: tuple[str, ...] = ()
    """The virtual servers whose replies pass this host, which has no default route for them."""
    obstacles_before_script: dict[str, str] = {}
    """The obstacles that a notify script may remove at a takeover. They are not in ``obstacles``."""
    cleared_by_script: tuple[str, ...] = ()
    """The virtual servers whose obstacles have disappeared at this node's last takeover."""
    restricted: tuple[str, ...] = ()
    """The virtual servers for which the firewall admits only some client addresses."""


class CheckedPort(msgspec.Struct, frozen=True):
    """A port of a VIP that a ``vrrp_script`` checks. Its state is unknown if it is not open and has no obstacle."""

    name: str
    """The protocol, the VIP and the port."""
    vip: str
    """The VIP alone."""
    is_open: bool
    """Whether the firewall passes remote clients, and the service listens on the VIP whether or not this node has it."""
    obstacle: str = ""
    """Why remote clients could not reach the port on this node."""
    was_open: bool = False
    """Whether it has been open since the last start or reload."""
    is_filtered: bool = False
    """Whether the obstacle is a firewall rule."""


class CheckedPortsChanged(msgspec.Struct, frozen=True):
    """The event after a change of a ``CheckedPort``."""


class Attachment(enum.StrEnum):
    """Whether a provider routes the VIPs of an instance to this node."""

    ELSEWHERE = ""
    """This node is not master, and is not known to have the VIPs."""
    ATTACHING = "attaching"
    ATTACHED = "attached"
    NOT_ATTACHED = "not attached"
    UNKNOWN = "unknown"


class AttachmentChanged(msgspec.Struct, frozen=True):
    """The event after a change of the ``Attachment`` of an instance."""

    routed_here: frozenset[str] = frozenset()
    """The instances whose VIPs the provider routes to this node, according to its last answer."""
    unanswered: frozenset[str] = frozenset()
    """The instances of which this node is not master, and whose provider has not answered it recently."""
    requested_here: frozenset[str] = frozenset()
    """The instances of which this node is master, and whose provider has accepted its request."""


class LocalServiceState(enum.StrEnum):
    """The combined result of the scripts and processes that a node tracks."""

    DOWN = "down"
    UNKNOWN = "unknown"
    OTHER_ROLE = "other role"
    UP = "up"


class LocalService(msgspec.Struct, frozen=True, omit_defaults=True):
    """The service that a node's VIPs follow."""

    name: str
    """Name of the tracker with the worst state."""
    state: str
    """``up``, ``down``, ``other role`` or ``unknown``."""
    reason: str = ""
    """Why it is not up."""
    lacks_role: bool = False
    """Whether a script with ``passes_on one_node`` is down."""


class Readiness(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Whether a node could serve clients as master."""

    unserved: int = 0
    """Number of virtual servers that the node is known to be unable to serve."""
    digests: tuple[int, ...] = ()
    """The CRC-32 of the names of up to 16 of them."""
    routed: tuple[int, ...] = ()
    """The IP versions for which the node has a default route."""
    maintenance: tuple[str, ...] = ()
    """Up to 8 of the instances that ``relevo failover --keep`` holds in maintenance on the node, and ``bgp`` for its routes."""
    configured: bytes = b""
    """A Bloom filter of the node's virtual servers and VIPs; empty if they are unknown."""
    needs_script: tuple[int, ...] = ()
    """The CRC-32 of up to 16 virtual servers that the node serves only if its notify script changes the host."""
    restricted: tuple[int, ...] = ()
    """The CRC-32 of up to 16 virtual servers for which the node's firewall admits only some client addresses."""
    service: LocalService | None = None
    """The service that the node tracks; ``None`` if it tracks no script or process, or does not report it."""
    obstacle: str = ""
    """Why the node could not serve the VIPs of an instance: a fault, or a failed local service. Another role is no obstacle."""
    attached: tuple[int, ...] | None = None
    """The instances, by ``router_number``, whose VIPs are known to be routed to this master; ``None`` without a provider."""
    no_provider: tuple[int, ...] = ()
    """The instances of which the node is not master, and whose provider does not answer it."""
    open_ports: tuple[int, ...] = ()
    """The CRC-32 of the names of up to 8 checked ports that remote clients could reach on the node."""
    closed_ports: tuple[int, ...] = ()
    """The same for those that they could not reach."""


class Section(enum.StrEnum):
    """The parts in which nodes can differ. Hellos identify them by position, so a new one must go at the end."""

    DIRECTORS = "directors"
    KEYS = "keys"
    GLOBAL_DEFS = "global_defs"
    LVS_SYNC_DAEMON = "lvs_sync_daemon"
    VRRP_INSTANCE = "vrrp_instance"
    VIRTUAL_IPADDRESS = "virtual_ipaddress"
    VIRTUAL_SERVER = "virtual_server"
    REAL_SERVER = "real_server"
    CHECKS = "checks"
    BGP = "bgp"
    OVERRIDES = "overrides"
    ACCESS = "access"


FROM_TEXT: Final = frozenset(Section) - {Section.KEYS, Section.OVERRIDES, Section.ACCESS}
"""The sections that the configuration file and its includes determine."""


MAX_MASTERS: Final = 8
"""Maximum number of instances in ``masters``. Each name has at most ``MAX_NAME`` bytes."""
MAX_NAME: Final = 24
