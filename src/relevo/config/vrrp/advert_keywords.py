"""The keywords for sending and receiving adverts: those of an instance, and their defaults in ``global_defs``.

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

``build_advert_settings.py`` validates the values.
"""

from __future__ import annotations

from typing import Any, Final

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import Argument, boolean, flag_or_off, integer, multicast
from relevo.config.language.defaults import defaults_of
from relevo.config.language.registry import Keyword, Repeat
from relevo.model import VrrpInstance, VrrpTransport


def _transport(cursor: Cursor) -> VrrpTransport:
    if cursor.choice(("ip", "udp"), "a transport") == "ip":
        return VrrpTransport()
    return VrrpTransport(cursor.integer(1, 65535, "a UDP port"))


_VERSION: Final = integer(2, 3, "a VRRP version")
_DOWN_TIMER_ADVERTS: Final = integer(1, 100, "a count")
_TRANSPORT: Final = Argument(
    _transport, "ip | udp PORT", "", "1..65535", format=lambda used: f"udp {used.udp_port}" if used.udp_port else "ip"
)

GROUP4: Final = Keyword(
    "vrrp_mcast_group4", multicast(4), "multicast group of IPv4 adverts", default=defaults_of(VrrpInstance)["multicast_group"]
)
GROUP6: Final = Keyword("vrrp_mcast_group6", multicast(6), "multicast group of IPv6 adverts", default="ff02::12")
GLOBAL_KEYWORDS: Final[tuple[Keyword[Any], ...]] = (
    Keyword("vrrp_version", _VERSION, "default VRRP version of the instances"),
    GROUP4,
    GROUP6,
    Keyword("vrrp_transport", _TRANSPORT, "transport of VRRP adverts; `ip`: IP protocol 112; `udp PORT`: UDP, which requires `unicast_src_ip` and `unicast_peer`"),
    Keyword("vrrp_down_timer_adverts", _DOWN_TIMER_ADVERTS, "number of missed adverts after which a backup takes over"),
    Keyword("vrrp_lower_prio_no_advert", boolean(), "as master, send no immediate advert in reply to an advert with a lower priority"),
    Keyword("vrrp_higher_prio_send_advert", boolean(), "as master, send a final advert before stepping down for a higher priority"),
    Keyword("vrrp_skip_check_adv_addr", flag_or_off(), "do not check the address list of an advert from the same master as the previous advert"),
    Keyword("v3_checksum_as_v2", flag_or_off(value=False), "compute the VRRPv3 checksum over IPv4 without the pseudo-header, as RFC 9568 and hardware routers do"),
)  # fmt: skip

VERSION: Final = Keyword(
    "version",
    _VERSION,
    "VRRP version of the instance; IPv6 and sub-second advert intervals require version 3",
    inherits=("global_defs.vrrp_version",),
    repeat=Repeat.FIRST,
)
TRANSPORT: Final = Keyword(
    "vrrp_transport", _TRANSPORT, "transport of VRRP adverts; `ip`: IP protocol 112; `udp PORT`: UDP, which requires `unicast_src_ip` and "
    "`unicast_peer`", target="transport", inherits=("global_defs.vrrp_transport",)
)  # fmt: skip
INSTANCE_KEYWORDS: Final[tuple[Keyword[Any], ...]] = (
    VERSION,
    TRANSPORT,
    Keyword("down_timer_adverts", _DOWN_TIMER_ADVERTS, "number of missed adverts after which a backup takes over", inherits=("global_defs.vrrp_down_timer_adverts",)),
    Keyword("lower_prio_no_advert", boolean(), "as master, send no immediate advert in reply to an advert with a lower priority", inherits=("global_defs.vrrp_lower_prio_no_advert",)),
    Keyword("higher_prio_send_advert", boolean(), "as master, send a final advert before stepping down for a higher priority", inherits=("global_defs.vrrp_higher_prio_send_advert",)),
    Keyword(
        "skip_check_adv_addr", flag_or_off(validated=True), "do not check the address list of an advert from the same master as the previous advert",
        inherits=("global_defs.vrrp_skip_check_adv_addr",),
    ),
    Keyword(
        "v3_checksum_as_v2", boolean(value=False), "compute the VRRPv3 checksum over IPv4 without the pseudo-header, as RFC 9568 and hardware routers do", target="checksum_with_pseudo_header",
        inherits=("global_defs.v3_checksum_as_v2",),
    ),
)  # fmt: skip
