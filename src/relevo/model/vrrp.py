"""VRRP instances, their addresses and sync groups, in the terms of RFC 9568 and keepalived.conf(5).

Example: a virtual IP (VIP) that one node holds at a time.

    vrrp_instance VI_1 {
        interface eth0
        virtual_router_id 51
        priority 100
        virtual_ipaddress {
            192.0.2.80/24
        }
    }

A field without a docstring corresponds to the keyword of the same name (``relevo explain KEYWORD``).
"""

import enum
from collections import Counter
from collections.abc import Iterable
from typing import Final

import msgspec

from relevo.model.auth_hmac import AuthHmac
from relevo.model.routes import Route, Rule
from relevo.model.script import Script
from relevo.model.secret import WithSecrets
from relevo.model.tracker_kinds import TrackerKind
from relevo.model.trackers import Tracked

PRIORITY_OWNER: Final = 255
"""Priority of the router that owns the addresses."""
DEFAULT_SYNC_WAIT_S: Final = 60
"""How long a backup waits for connection sync before it preempts, unless ``preempt_when_synced`` has a value."""
PRIORITY_LAST_RESORT: Final = 1
"""Priority of a router that should become master only if no other can."""


class AuthenticationType(enum.StrEnum):
    """VRRPv2 authentication (removed by RFC 3768; PASS is still in most configurations)."""

    PASS = "PASS"  # noqa: S105 - the name of the method
    AH = "AH"


class Authentication(WithSecrets, frozen=True):
    """Authentication type and password, of which eight bytes are used. PASS sends them in adverts; AH signs packets with them."""

    secrets = ("password",)

    type: AuthenticationType
    password: str


class VirtualAddress(msgspec.Struct, frozen=True, kw_only=True):
    """A virtual IP address (VIP). An empty ``device`` means the interface of the instance.

    A ``deprecated`` address is not selected as a source address (RFC 6724). ``options`` are ``home``, ``mngtmpaddr``,
    ``noprefixroute`` and ``autojoin`` (ip-address(8)). If the instance has ``virtual_links``, the device is one of them.
    """

    address: str
    prefix_length: int = 32
    device: str = ""
    label: str = ""
    scope: str = ""
    broadcast: str = ""
    deprecated: bool = False
    peer: str = ""
    """The remote end of a point-to-point link; the prefix length then applies to the peer address."""
    options: tuple[str, ...] = ()
    tracked: bool = True
    """Whether its interface must be up. Either way, the address is restored if another program removes it."""

    def __str__(self) -> str:
        return f"{self.address}/{self.prefix_length}"


class LinkKind(enum.StrEnum):
    """Types of interface that an instance can create."""

    MACVLAN = "macvlan"
    IPVLAN = "ipvlan"


class VirtualLink(msgspec.Struct, frozen=True, kw_only=True):
    """An interface that an instance creates on ``base`` for its VIPs (keepalived.conf(5), "use_vmac", "use_ipvlan").

    A macvlan has its own MAC address (``hardware_address``); an ipvlan shares that of ``base``, and has a ``mode``. Without a
    ``group`` (ip-link(8)), the interface inherits the group of ``base``.
    """

    name: str
    base: str
    kind: LinkKind = LinkKind.MACVLAN
    hardware_address: str = ""
    mode: str = ""
    group: int | None = None


class GarpPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """Gratuitous ARP: ``repeat`` messages at takeover and after ``delay_s``; ``refresh_repeat`` every ``refresh_s``, 0: never.

    ``interval_s`` and ``gna_interval_s`` show the ``GarpPace`` of the instance's interface. VIPs on interfaces that send no
    adverts are announced every ``elsewhere_s``, so that switches do not age out their entries.
    """

    delay_s: float = 5.0
    repeat: int = 5
    refresh_s: float = 0.0
    refresh_repeat: int = 1
    lower_prio_repeat: int = repeat
    lower_prio_delay_s: float = delay_s
    elsewhere_s: float = 0.0
    interval_s: float = 0.0
    gna_interval_s: float = 0.0


class GarpPace(msgspec.Struct, frozen=True, kw_only=True):
    """The shortest intervals between two ARP packets, and between two neighbour discovery packets; 0: no limit.

    The ``interfaces`` of a ``garp_group`` share them. Without ``interfaces``, they apply to each other interface separately.
    """

    interfaces: tuple[str, ...] = ()
    interval_s: float = 0.0
    gna_interval_s: float = 0.0


class VrrpNotify(msgspec.Struct, frozen=True, kw_only=True):
    """Scripts for transitions; ``any`` gets four further arguments (keepalived.conf(5), "notify").

    ``deleted`` runs when a reload removes the instance, ``lower_priority`` when a master receives an advert of lower priority.
    """

    master: Script | None = None
    backup: Script | None = None
    fault: Script | None = None
    stop: Script | None = None
    any: Script | None = None
    deleted: Script | None = None
    lower_priority: Script | None = None


class AddressProvider(msgspec.Struct, frozen=True, kw_only=True):
    """The commands for VIPs that a provider routes. ``check_script`` exits with 0 if they are attached here, and 1 if not."""

    attach_script: Script | None = None
    check_script: Script | None = None
    interval_s: float = 30.0
    timeout_s: float = 30.0


class PeerLimits(msgspec.Struct, frozen=True):
    """The accepted TTL range for a unicast peer's adverts. Adverts outside it did not travel the expected number of hops."""

    address: str
    min_ttl: int = 0
    max_ttl: int = 255


class VrrpTransport(msgspec.Struct, frozen=True):
    """Transport of adverts: IP protocol 112 if ``udp_port`` is 0, else UDP unicast to that port."""

    udp_port: int = 0


class VrrpInstance(msgspec.Struct, frozen=True, kw_only=True):
    """One virtual router. Empty ``unicast_peers`` means multicast; version 2 needs whole seconds in ``advert_interval_s``.

    Adverts use the IP version of ``multicast_group``, even with unicast. They are sent on ``advert_link``, one of
    ``virtual_links``, so that they carry its MAC address (RFC 9568 §7.3), or on ``interface`` if that is empty. ``routes`` and
    ``rules`` are installed and removed with the VIPs.
    """

    name: str
    interface: str
    virtual_router_id: int
    priority: int = 100
    starts_as_master: bool = False
    """``state MASTER``: with priority 255, the router does not wait for another master."""
    advert_interval_s: float = 1.0
    version: int = 2
    authentication: Authentication | None = None
    auth_hmac: AuthHmac | None = None
    addresses: tuple[VirtualAddress, ...] = ()
    """VIPs that are listed in adverts (``virtual_ipaddress``)."""
    excluded_addresses: tuple[VirtualAddress, ...] = ()
    """VIPs omitted from adverts, which hold at most 255 of one IP version; with ``dual_stack``, also those of the other."""
    source_address: str = ""
    unicast_peers: tuple[str, ...] = ()
    multicast_group: str = "224.0.0.18"
    transport: VrrpTransport = VrrpTransport()
    preempt: bool = True
    preempt_delay_s: float = 0.0
    preempt_when_synced_s: float = 0.0
    """How long a returning master waits for connection sync before it preempts; 0 disables the wait."""
    has_keyed_sync: bool = False
    """Whether a backup can tell when it has all connections. It then waits for them before it preempts a working master."""
    preempt_failing_master: bool = False
    """While a weighted tracker fails, the priority drops to 1, and such a master is preempted despite ``nopreempt``."""
    interface_omitted: bool = False
    """The block has no ``interface`` line, so ``interface`` is the VRF or the device of a VIP."""
    strict: bool = False
    """Whether strict mode is on. Its effects are already applied to the other fields."""
    down_timer_adverts: int = 3
    checksum_with_pseudo_header: bool = True
    """Off with ``v3_checksum_as_v2``. It applies only to version 3 over IPv4."""
    skip_check_adv_addr: bool = False
    """Whether the address list is compared in the first advert of a master only."""
    lower_prio_no_advert: bool = False
    higher_prio_send_advert: bool = False
    track_primary: bool = True
    """Off with ``dont_track_primary``: there is no fault while the interface is down."""
    tracked: tuple[Tracked, ...] = ()
    ignored_trackers: tuple[Tracked, ...] = ()
    """The ``track_…`` lines that have no effect, because the instance may not have weights."""
    garp: GarpPolicy = GarpPolicy()
    smtp_alert: bool = False
    notify: VrrpNotify = VrrpNotify()
    notify_priority_changes: bool = False
    notify_deleted: bool = False
    accept: bool = True
    """Off with ``no_accept``: traffic to the VIPs is then accepted only by virtual servers, not by the node itself."""
    unicast_ttl: int = 255
    peer_limits: tuple[PeerLimits, ...] = ()
    old_unicast_checksum: bool = False
    """Compute checksums of unicast adverts over the multicast group, as keepalived did before 1.3.7."""
    backup_after_stall: bool = False
    """A master that stalled for longer than the backups' timeout assumes that another node has taken over."""
    unicast_fault_no_peer: bool = False
    owner_ignore_adverts: bool = False
    check_unicast_src: bool = False
    track_src_ip: bool = False
    promote_secondaries: bool = False
    virtual_links: tuple[VirtualLink, ...] = ()
    main_link: str = ""
    """The name of the link that ``use_vmac`` or ``use_ipvlan`` creates for the instance itself, also with ``vmac_xmit_base``."""
    advert_link: str = ""
    routes: tuple[Route, ...] = ()
    rules: tuple[Rule, ...] = ()
    address_provider: AddressProvider | None = None
    reset_connections: bool = False
    """Whether both ends of the local sockets on the VIPs are reset when the VIPs move (``model.local_connections``)."""
    tolerates_silence: bool = False
    """With ``directors``: whether a failover has a cost, so that a short outage must not cause one (``fsm.evidence``)."""

    def tracks_script(self, name: str) -> bool:
        return any(tracked.kind is TrackerKind.SCRIPT and tracked.name == name for tracked in self.tracked)

    @property
    def is_ipv6(self) -> bool:
        """Whether adverts are IPv6 packets, with IPv6 addresses."""
        return ":" in self.multicast_group

    @property
    def identity(self) -> tuple[str, bool, int]:
        """What identifies a virtual router on a node. Only its router ID may also be that of another one."""
        return self.interface, self.is_ipv6, self.virtual_router_id

    @property
    def ipv4_macvlans(self) -> tuple[VirtualLink, ...]:
        """The macvlans whose addresses need ARP settings on the base interface."""
        if self.is_ipv6 and all(":" in vip.address for vip in self.all_addresses):
            return ()
        return tuple(link for link in self.virtual_links if link.kind is LinkKind.MACVLAN)

    @property
    def all_addresses(self) -> tuple[VirtualAddress, ...]:
        """All VIPs: first the advertised ones, then the excluded ones."""
        return self.addresses + self.excluded_addresses

    @property
    def has_ah(self) -> bool:
        """Whether adverts have the IPsec authentication header."""
        return self.authentication is not None and self.authentication.type is AuthenticationType.AH

    @property
    def interface_description(self) -> str:
        """The interface as keepalived's state dump describes it: ``eth0``, or ``vrrp.51, vmac on eth0``."""
        if not self.main_link:
            return self.interface
        if self.virtual_links[0].kind is LinkKind.IPVLAN:  # the main link is the first
            return f"{self.main_link}, ipvlan on {self.interface}"
        return f"{self.main_link}, vmac on {self.interface}{'' if self.advert_link else ', xmit base i/f'}"

    def device_description(self, address: VirtualAddress) -> str:
        """Return the interface of a VIP as ip-link(8) names it: ``eth0``, or ``vrrp.51@eth0`` for a virtual link."""
        bases = (f"@{link.base}" for link in self.virtual_links if link.name == address.device)
        return (address.device or self.interface) + next(bases, "")


def ordinals(instances: Iterable[VrrpInstance]) -> dict[str, int]:
    """Number the instances that share a VRID, by name. Nodes may have other names and interfaces, so the VIPs give the order."""
    counts = Counter[int]()
    numbered = {}
    for instance in sorted(instances, key=lambda each: (each.is_ipv6, sorted(vip.address for vip in each.all_addresses))):
        numbered[instance.name] = counts[instance.virtual_router_id]
        counts[instance.virtual_router_id] += 1
    return numbered


def virtual_mac_address(virtual_router_id: int, *, ipv6: bool) -> str:
    """Return the virtual MAC address of a VRID (RFC 9568 §7.3). Every master uses it, so neighbours' caches stay valid."""
    return f"00:00:5e:00:0{2 if ipv6 else 1}:{virtual_router_id:02x}"


class SyncGroup(msgspec.Struct, frozen=True, kw_only=True):
    """Instances that change state together (keepalived.conf(5), "vrrp_sync_group")."""

    name: str
    members: tuple[str, ...]
    smtp_alert: bool = False
    notify: VrrpNotify = VrrpNotify()


def is_link_local(address: str) -> bool:
    """Whether an IPv6 address is link-local (fe80::/10)."""
    return address[:3].lower() in ("fe8", "fe9", "fea", "feb") and address.index(":") == 4
