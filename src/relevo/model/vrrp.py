"""VRRP instances, their addresses and sync groups, in the terms of RFC 9568 and keepalived.conf(5).

An address that one node has at a time:

    vrrp_instance VI_1 {
        interface eth0
        virtual_router_id 51
        priority 100
        virtual_ipaddress {
            192.0.2.80/24
        }
    }

A field without a text of its own is the keyword of that name (``relevo explain KEYWORD``).
"""

from __future__ import annotations

import enum
from typing import Final

import msgspec

from relevo.model.auth_hmac import AuthHmac
from relevo.model.routes import Route, Rule
from relevo.model.script import Script
from relevo.model.secret import WithSecrets
from relevo.model.trackers import Tracked

PRIORITY_OWNER: Final = 255
"""Priority of the router that owns the addresses."""
PRIORITY_LAST_RESORT: Final = 1
"""Priority of a router that shall be master only where no other can."""


class AuthenticationType(enum.StrEnum):
    """VRRPv2 authentication (removed by RFC 3768; PASS is still in most configurations)."""

    PASS = "PASS"  # noqa: S105 - the name of the method
    AH = "AH"


class Authentication(WithSecrets, frozen=True):
    """Type and password, of which eight bytes count. Adverts with PASS carry them; AH signs packets with them."""

    secrets = ("password",)

    type: AuthenticationType
    password: str


class VirtualAddress(msgspec.Struct, frozen=True, kw_only=True):
    """A virtual address. An empty ``device`` means the interface of the instance.

    A ``deprecated`` one is not chosen as the source of connections (RFC 6724). ``options`` are ``home``, ``mngtmpaddr``,
    ``noprefixroute`` and ``autojoin`` (ip-address(8)). The device is one of the instance's ``virtual_links`` where it has any.
    """

    address: str
    prefix_length: int = 32
    device: str = ""
    label: str = ""
    scope: str = ""
    broadcast: str = ""
    deprecated: bool = False
    peer: str = ""
    """The other end of a point-to-point link; the prefix length is then its."""
    options: tuple[str, ...] = ()
    tracked: bool = True
    """Whether its interface must be up. The address is put back either way when another program removes it."""

    def __str__(self) -> str:
        return f"{self.address}/{self.prefix_length}"


class LinkKind(enum.StrEnum):
    """Kinds of interfaces that an instance makes."""

    MACVLAN = "macvlan"
    IPVLAN = "ipvlan"


class VirtualLink(msgspec.Struct, frozen=True, kw_only=True):
    """An interface that an instance makes on ``base`` for its addresses (keepalived.conf(5), "use_vmac", "use_ipvlan").

    A macvlan has a ``hardware_address`` of its own; an ipvlan has that of ``base``, and a ``mode``. Without a
    ``group`` (ip-link(8)) it is in that of ``base``.
    """

    name: str
    base: str
    kind: LinkKind = LinkKind.MACVLAN
    hardware_address: str = ""
    mode: str = ""
    group: int | None = None


class GarpPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """Gratuitous ARP: ``repeat`` messages at takeover and after ``delay_s``; ``refresh_repeat`` every ``refresh_s``, 0: never.

    ``interval_s`` is the pause between two messages, ``gna_interval_s`` that between neighbour advertisements. Addresses on
    interfaces that adverts do not leave by are announced every ``elsewhere_s``: switches would forget where they are.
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


class PeerLimits(msgspec.Struct, frozen=True):
    """The times to live that adverts of a unicast peer may have left: others come from farther away than the peer is."""

    address: str
    min_ttl: int = 0
    max_ttl: int = 255


class VrrpTransport(msgspec.Struct, frozen=True):
    """Transport of adverts: IP protocol 112 if ``udp_port`` is 0, else UDP unicast to that port."""

    udp_port: int = 0


class VrrpInstance(msgspec.Struct, frozen=True, kw_only=True):
    """One virtual router. Empty ``unicast_peers`` means multicast; version 2 needs whole seconds in ``advert_interval_s``.

    Adverts are of the IP version of ``multicast_group``, also where they are unicast. They are sent by ``advert_link``, one of
    ``virtual_links``, so that they have its hardware address (RFC 9568 §7.3); if that is empty, by ``interface``. ``routes`` and
    ``rules`` follow the addresses.
    """

    name: str
    interface: str
    virtual_router_id: int
    priority: int = 100
    starts_as_master: bool = False
    """``state MASTER``: the first wait for another master is shorter."""
    advert_interval_s: float = 1.0
    version: int = 2
    authentication: Authentication | None = None
    auth_hmac: AuthHmac | None = None
    addresses: tuple[VirtualAddress, ...] = ()
    """Those that adverts list (``virtual_ipaddress``)."""
    excluded_addresses: tuple[VirtualAddress, ...] = ()
    """Those that adverts do not list, which have room for 255 of one IP version; with ``dual_stack`` those of the other too."""
    source_address: str = ""
    unicast_peers: tuple[str, ...] = ()
    multicast_group: str = "224.0.0.18"
    transport: VrrpTransport = VrrpTransport()
    preempt: bool = True
    preempt_delay_s: float = 0.0
    preempt_when_synced_s: float = 0.0
    """How long a returning master waits for the connections of the other one; 0: not at all."""
    preempt_failing_master: bool = False
    """While a tracker with a weight fails, the priority is that of the last resort; ``nopreempt`` spares no such master."""
    down_timer_adverts: int = 3
    checksum_with_pseudo_header: bool = True
    """Off with ``v3_checksum_as_v2``. It matters for version 3 over IPv4 alone."""
    skip_check_adv_addr: bool = False
    """Whether the address list is compared in the first advert of a master only."""
    lower_prio_no_advert: bool = False
    higher_prio_send_advert: bool = False
    track_primary: bool = True
    """Off with ``dont_track_primary``: there is no fault while the interface is down."""
    tracked: tuple[Tracked, ...] = ()
    garp: GarpPolicy = GarpPolicy()
    smtp_alert: bool = False
    notify: VrrpNotify = VrrpNotify()
    notify_priority_changes: bool = False
    notify_deleted: bool = False
    accept: bool = True
    """Off with ``no_accept``: the node itself does not answer at the addresses, only its virtual servers do."""
    unicast_ttl: int = 255
    peer_limits: tuple[PeerLimits, ...] = ()
    old_unicast_checksum: bool = False
    """Checksums of unicast adverts are those of keepalived before 1.3.7: over the multicast group."""
    backup_after_stall: bool = False
    """A master that was stalled for longer than backups wait assumes that another has taken over."""
    unicast_fault_no_peer: bool = False
    owner_ignore_adverts: bool = False
    check_unicast_src: bool = False
    track_src_ip: bool = False
    promote_secondaries: bool = False
    virtual_links: tuple[VirtualLink, ...] = ()
    advert_link: str = ""
    routes: tuple[Route, ...] = ()
    rules: tuple[Rule, ...] = ()

    @property
    def is_ipv6(self) -> bool:
        """Whether adverts are IPv6 packets, with IPv6 addresses."""
        return ":" in self.multicast_group

    @property
    def all_addresses(self) -> tuple[VirtualAddress, ...]:
        """Its virtual addresses, then those that adverts exclude."""
        return self.addresses + self.excluded_addresses

    @property
    def has_ah(self) -> bool:
        """Whether adverts have the authentication header of IPsec."""
        return self.authentication is not None and self.authentication.type is AuthenticationType.AH


def virtual_hardware_address(virtual_router_id: int, *, ipv6: bool) -> str:
    """Return the hardware address of a virtual router (RFC 9568 §7.3). Each master has it, so that hosts need learn no other."""
    return f"00:00:5e:00:0{2 if ipv6 else 1}:{virtual_router_id:02x}"


class SyncGroup(msgspec.Struct, frozen=True, kw_only=True):
    """Instances that change state together (keepalived.conf(5), "vrrp_sync_group")."""

    name: str
    members: tuple[str, ...]
    smtp_alert: bool = False
    notify: VrrpNotify = VrrpNotify()


def is_link_local(address: str) -> bool:
    """Whether an IPv6 address is valid on its link alone (fe80::/10)."""
    return address[:3].lower() in ("fe8", "fe9", "fea", "feb") and address.index(":") == 4
