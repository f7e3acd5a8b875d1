"""Routes that BIRD, FRR or ExaBGP announces for this node (``bgp``). Relevo itself does not speak BGP.

Example: announce a prefix while its virtual server has quorum.

    bgp {
        daemon frr
        announce 192.0.2.80 community 64500:80
    }
    virtual_server 192.0.2.80 80 {
        protocol TCP
        lb_kind DR
        real_server 10.0.0.1 80 {
        }
    }
"""

import enum
from typing import Final

import msgspec

from relevo.model.script import Script

Community = tuple[int, ...]
"""Two numbers, or three for a large community (RFC 1997, RFC 8092)."""

GRACEFUL_SHUTDOWN: Community = (65535, 0)
"""Neighbours that honour this community prefer any other path (RFC 8326)."""


class RoutingDaemon(enum.StrEnum):
    """The routing daemon that runs the BGP sessions."""

    BIRD = "bird"
    FRR = "frr"
    EXABGP = "exabgp"


DIRECTORY: Final = "/run/relevo-bgp"
"""Directory for files and sockets shared with routing daemons, which run as other users."""
DEFAULT_CONTROL_PATHS: Final = {
    RoutingDaemon.BIRD: "/run/bird/bird.ctl",
    RoutingDaemon.FRR: "/run/frr",
    RoutingDaemon.EXABGP: f"{DIRECTORY}/exabgp.sock",
}
"""Default control socket, or socket directory, of each routing daemon."""


class BgpRoute(msgspec.Struct, frozen=True, order=True):
    """A prefix and its attributes. ``prepended`` lists AS numbers for path prepending; a ``med`` of ``None`` is not sent.

    Communities are sorted, because their order is not significant.
    """

    prefix: str
    communities: tuple[Community, ...] = ()
    med: int | None = None
    prepended: tuple[int, ...] = ()

    @property
    def is_ipv6(self) -> bool:
        return ":" in self.prefix

    def with_graceful_shutdown(self) -> "BgpRoute":
        return msgspec.structs.replace(self, communities=tuple(sorted({*self.communities, GRACEFUL_SHUTDOWN})))

    def covers(self, address: str) -> bool:
        from ipaddress import ip_address, ip_network  # lazy import: every command loads this module

        return ip_address(address) in ip_network(self.prefix)


class Announcement(msgspec.Struct, frozen=True):
    """A route that is announced while all ``services`` have quorum or, with ``any_service``, while at least one has.

    ``services`` are the names of the virtual servers that have an address in the prefix.
    """

    route: BgpRoute
    services: tuple[str, ...]
    any_service: bool = False


class Bgp(msgspec.Struct, frozen=True, kw_only=True):
    """The routes to announce, and the routing daemon. ``control`` is its control socket or socket directory.

    BIRD reads the routes from ``file``. A stopping node marks its routes for graceful shutdown for at most ``drain_time_s`` and
    then withdraws them. It releases its addresses when traffic stops, or after another ``drain_time_s``. ``notify`` is run with
    the arguments ROUTE, the prefix, ANNOUNCED or WITHDRAWN, and the reason.

    All ``directors`` announce the same routes, and compare their virtual servers in messages signed with ``key_file``. A node
    that differs from the majority announces nothing, unless ``announce_differing`` is set.
    """

    daemon: RoutingDaemon = RoutingDaemon.BIRD
    control: str = ""
    file: str = ""
    drain_time_s: float = 5.0
    notify: Script | None = None
    announcements: tuple[Announcement, ...] = ()
    directors: tuple[str, ...] = ()
    key_file: str = ""
    announce_differing: bool = False

    @property
    def routes(self) -> tuple[BgpRoute, ...]:
        return tuple(announcement.route for announcement in self.announcements)
