"""How adverts are sent and read: rows of an instance, and of ``global_defs`` for all that say nothing themselves.

::

    global_defs {
        vrrp_version 3
        vrrp_mcast_group6 ff02::12
        vrrp_down_timer_adverts 4
    }
    vrrp_instance VI_1 {
        interface eth0
        version 2
        vrrp_transport udp 1985
        skip_check_adv_addr
    }

``adverts.py`` says what becomes of them.
"""

from __future__ import annotations

from typing import Any, Final

from relevo.config.language.arguments import Argument, boolean, flag, integer, multicast
from relevo.config.language.cursor import FALSE, TRUE, Cursor
from relevo.config.language.defaults import defaults_of
from relevo.config.language.registry import OURS, Again, Keyword
from relevo.model import VrrpInstance, VrrpTransport


def _transport(cursor: Cursor) -> VrrpTransport:
    if cursor.choice(("ip", "udp"), "a transport") == "ip":
        return VrrpTransport()
    return VrrpTransport(cursor.integer(1, 65535, "a UDP port"))


def _skip_check_adv_addr(cursor: Cursor) -> bool:
    """``on`` or ``off``; keepalived reads either as on."""
    value = cursor.boolean()
    if not value:
        cursor.warn(f"'{cursor.statement.keyword} off' is off here, but on in keepalived", "remove the line")
    return value


def _skip_check_adv_addr_everywhere(cursor: Cursor) -> bool:
    """The same for every instance: here keepalived reads no argument, so that any word but ``off`` is on."""
    return _skip_check_adv_addr(cursor) if cursor.peek() in ("", *TRUE, *FALSE) else flag().read(cursor)


_VERSION: Final = integer(2, 3, "a VRRP version")
_DOWN_TIMER_ADVERTS: Final = integer(1, 100, "a count")
_TRANSPORT: Final = Argument(
    _transport, "ip | udp PORT", "", "1..65535", written=lambda used: f"udp {used.udp_port}" if used.udp_port else "ip"
)

GROUP4: Final = Keyword(
    "vrrp_mcast_group4", multicast(4), "group of the adverts over IPv4", default=defaults_of(VrrpInstance)["multicast_group"]
)
GROUP6: Final = Keyword("vrrp_mcast_group6", multicast(6), "group of the adverts over IPv6", default="ff02::12")
GLOBAL_ROWS: Final[tuple[Keyword[Any], ...]] = (
    Keyword("vrrp_version", _VERSION, "version of instances without their own"),
    GROUP4,
    GROUP6,
    Keyword("vrrp_transport", _TRANSPORT, "transport of the adverts", since=OURS),
    Keyword("vrrp_down_timer_adverts", _DOWN_TIMER_ADVERTS, "missed adverts before takeover"),
    Keyword("vrrp_lower_prio_no_advert", boolean(), "do not answer an advert of lower priority"),
    Keyword("vrrp_higher_prio_send_advert", boolean(), "send one more advert before giving way"),
    Keyword("vrrp_skip_check_adv_addr", Argument(_skip_check_adv_addr_everywhere, "[on|off]"), "skip the address list of a master already checked"),
    Keyword("v3_checksum_as_v2", boolean(value=False), "VRRPv3 checksum over IPv4 without pseudo-header (RFC 9568, routers)"),
)  # fmt: skip

VERSION: Final = Keyword("version", _VERSION, "VRRP version", inherits=("global_defs.vrrp_version",), again=Again.FIRST)
TRANSPORT: Final = Keyword(
    "vrrp_transport", _TRANSPORT, "transport of the adverts", target="transport", inherits=("global_defs.vrrp_transport",), since=OURS
)  # fmt: skip
INSTANCE_ROWS: Final[tuple[Keyword[Any], ...]] = (
    VERSION,
    TRANSPORT,
    Keyword("down_timer_adverts", _DOWN_TIMER_ADVERTS, "missed adverts before takeover", inherits=("global_defs.vrrp_down_timer_adverts",)),
    Keyword("lower_prio_no_advert", boolean(), "do not answer an advert of lower priority", inherits=("global_defs.vrrp_lower_prio_no_advert",)),
    Keyword("higher_prio_send_advert", boolean(), "send one more advert before giving way", inherits=("global_defs.vrrp_higher_prio_send_advert",)),
    Keyword(
        "skip_check_adv_addr", Argument(_skip_check_adv_addr, "[on|off]"), "skip the address list of a master already checked",
        inherits=("global_defs.vrrp_skip_check_adv_addr",),
    ),
    Keyword(
        "v3_checksum_as_v2", boolean(value=False), "checksum without pseudo-header", target="checksum_with_pseudo_header",
        inherits=("global_defs.v3_checksum_as_v2",),
    ),
)  # fmt: skip
