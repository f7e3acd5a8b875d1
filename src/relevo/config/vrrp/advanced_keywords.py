"""The rarely used keywords of an instance and of ``global_defs``: for slow starts, unusual networks and old peers.

::

    global_defs {
        vrrp_startup_delay 30
    }
    vrrp_instance VI_1 {
        interface eth0
        unicast_ttl 64
        notify_master_rx_lower_pri /usr/local/bin/attach-address.sh
    }

``GLOBAL_KEYWORDS`` belong to ``global_defs``, and ``INSTANCE_KEYWORDS`` to ``vrrp_instance``. A keyword has a constant if other code reads it.
"""

from __future__ import annotations

from typing import Any, Final

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import (
    Argument,
    boolean,
    flag,
    flag_or_off,
    integer,
    interface,
    script,
    seconds,
)
from relevo.config.language.no_effect_keywords import no_effect
from relevo.config.language.registry import Keyword, Repeat, old_spelling
from relevo.config.text.diagnostics import Severity
from relevo.config.vrrp.accept_mode import GLOBAL_KEYWORDS as ACCEPT_DEFAULTS
from relevo.config.vrrp.accept_mode import INSTANCE_KEYWORDS as ACCEPT_KEYWORDS
from relevo.config.vrrp.strict import STRICT, VRRP_STRICT
from relevo.model import Script


def _dynamic_interfaces(cursor: Cursor) -> str:
    return cursor.choice(("allow_if_changes",), "an option") if cursor.has_more() else ""


def _backup_after_stall(cursor: Cursor) -> bool:
    """Read a flag with keepalived's optional priority argument."""
    if cursor.has_more():
        cursor.integer(1, 254, "a priority")
        message = "the priority argument has no effect in Relevo: the instance becomes backup with its normal priority"
        cursor.report(Severity.NOTE, message, "remove the argument")
    return True


def _old_checksum(cursor: Cursor) -> bool:
    """Read a flag that the argument ``never`` turns off."""
    return not (cursor.has_more() and cursor.choice(("never",), "an option"))


def _optional_script(cursor: Cursor) -> Script | None:
    return cursor.script() if cursor.has_more() else None


_STALL: Final = Argument(_backup_after_stall, "[N]")
VRF: Final = Keyword(
    "vrf", interface(), "VRF interface in which adverts are sent and received, instead of `interface`", default_text="none"
)
NO_ADDRESSES: Final = Keyword("no_virtual_ipaddress", flag(), "declare that the instance intentionally has no VIPs")
NATIVE_IPV6: Final = Keyword(
    "native_ipv6", flag(), "deprecated: send adverts over IPv6, unless IPv4 VIPs are listed before this keyword"
)

GLOBAL_KEYWORDS: Final[tuple[Keyword[Any], ...]] = (
    VRRP_STRICT,
    Keyword("vrrp_owner_ignore_adverts", boolean(), "default for `owner_ignore_adverts`: an address owner (priority 255) ignores adverts from other routers"),
    Keyword("vrrp_startup_delay", seconds(0.001, 1_000_000, "a delay"), "time after the daemon starts during which no instance becomes master", target="vrrp_startup_delay_s", default_text="none"),
    Keyword("vrrp_delay_after_boot", seconds(0.001, 1_000_000, "a delay"), "time after the host boots during which no instance becomes master", target="vrrp_delay_after_boot_s", default_text="none"),
    Keyword("log_unknown_vrids", flag(), "log adverts whose virtual router ID (VRID) is not configured on this node"),
    *ACCEPT_DEFAULTS,
    Keyword("vrrp_check_unicast_src", flag(), "default for `check_unicast_src`: accept unicast adverts only from the configured peers"),
    no_effect("dynamic_interfaces", Argument(_dynamic_interfaces, "[allow_if_changes]"), "allow interfaces to be created and deleted at run time", "Relevo always allows this"),
)  # fmt: skip

PRIORITY_CHANGES: Final = Keyword(
    "notify_priority_changes", boolean(), "write changes of the effective priority to the notify FIFOs", inherits=("global_defs.vrrp_notify_priority_changes",)
)  # fmt: skip

INSTANCE_KEYWORDS: Final[tuple[Keyword[Any], ...]] = (
    STRICT,
    *ACCEPT_KEYWORDS,
    NO_ADDRESSES,
    NATIVE_IPV6,
    Keyword("unicast_ttl", integer(0, 255, "a TTL"), "TTL or hop limit of unicast adverts"),
    Keyword("unicast_fault_no_peer", flag(), "enter FAULT instead of falling back to multicast when the instance has no `unicast_peer`"),
    Keyword("owner_ignore_adverts", boolean(), "if this node is the address owner (priority 255), ignore adverts from other routers", inherits=("global_defs.vrrp_owner_ignore_adverts",)),
    Keyword("notify_master_rx_lower_pri", script(), "script to run when the master receives an advert with a lower priority", target="lower_priority", repeat=Repeat.FIRST),
    PRIORITY_CHANGES,
    Keyword("notify_deleted", Argument(_optional_script, "[COMMAND [USER [GROUP]]]", is_script=True), "script to run when a reload removes the instance", target="deleted", repeat=Repeat.FIRST),
    Keyword("check_unicast_src", flag_or_off(), "accept unicast adverts only from the addresses in `unicast_peer`", inherits=("global_defs.vrrp_check_unicast_src",)),
    Keyword("track_src_ip", flag(), "enter FAULT when the source address of the adverts is missing; always enabled for a backup with unicast or IPv6"),
    Keyword("promote_secondaries", flag(), "set the interface's promote_secondaries sysctl, so that removing a subnet's primary address keeps its other addresses"),
    Keyword("timer_expired_backup", _STALL, "become backup after the master has stalled for longer than the backups wait for adverts", target="backup_after_stall"),
    old_spelling("thread_timer_expired", _STALL, of="timer_expired_backup"),
    Keyword("old_unicast_checksum", Argument(_old_checksum, "[never]"), "compute the checksum of unicast adverts as keepalived did before 1.3.7; `never`: do not"),
    VRF,
)  # fmt: skip
