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

``DEFAULTS`` become a part of ``global_defs``, and ``INSTANCE_ROWS`` of ``vrrp_instance``. A row has a name if other code reads it.
"""

from __future__ import annotations

from typing import Any, Final

from relevo.config.language.arguments import Argument, boolean, flag, integer, interface, script, seconds
from relevo.config.language.cursor import Cursor
from relevo.config.language.no_effect_keywords import unneeded
from relevo.config.language.registry import Again, Keyword
from relevo.config.text.diagnostics import Severity
from relevo.config.vrrp.accept_mode import GLOBAL_ROWS as ACCEPT_DEFAULTS
from relevo.config.vrrp.accept_mode import INSTANCE_ROWS as ACCEPT_ROWS
from relevo.config.vrrp.strict import STRICT, VRRP_STRICT
from relevo.model import Script


def _dynamic_interfaces(cursor: Cursor) -> str:
    return cursor.choice(("allow_if_changes",), "an option") if cursor.more() else ""


def _backup_after_stall(cursor: Cursor) -> bool:
    """Read a switch, behind which keepalived takes an optional priority."""
    if cursor.more():
        cursor.integer(1, 254, "a priority")
        cursor.report(Severity.NOTE, "the priority has no effect here: the instance is backup with its own", "remove it")
    return True


def _old_checksum(cursor: Cursor) -> bool:
    """Read a switch that ``never`` turns off."""
    return not (cursor.more() and cursor.choice(("never",), "an option"))


def _optional_script(cursor: Cursor) -> Script | None:
    return cursor.script() if cursor.more() else None


_STALL: Final = Argument(_backup_after_stall, "[N]")
VRF: Final = Keyword("vrf", interface(), "interface of the VRF that adverts are in, instead of `interface`", default_text="none")
NO_ADDRESSES: Final = Keyword("no_virtual_ipaddress", flag(), "the instance has no addresses on purpose")
NATIVE_IPV6: Final = Keyword("native_ipv6", flag(), "adverts over IPv6, unless IPv4 addresses stand above it; deprecated")

DEFAULTS: Final[tuple[Keyword[Any], ...]] = (
    VRRP_STRICT,
    Keyword("vrrp_owner_ignore_adverts", boolean(), "a node with priority 255 ignores adverts"),
    Keyword("vrrp_startup_delay", seconds(0.001, 1_000_000, "a delay"), "wait so long at the start before taking over", target="vrrp_startup_delay_s", default_text="none"),
    Keyword("vrrp_delay_after_boot", seconds(0.001, 1_000_000, "a delay"), "the same, counted from the machine's boot", target="vrrp_delay_after_boot_s", default_text="none"),
    Keyword("log_unknown_vrids", flag(), "log adverts of other virtual routers"),
    *ACCEPT_DEFAULTS,
    Keyword("vrrp_check_unicast_src", flag(), "accept unicast adverts from peers alone"),
    unneeded("dynamic_interfaces", Argument(_dynamic_interfaces, "[allow_if_changes]"), "interfaces may come and go", "they always may"),
)  # fmt: skip

PRIORITY_CHANGES: Final = Keyword(
    "notify_priority_changes", boolean(), "changes of the effective priority go to the pipe", inherits=("global_defs.vrrp_notify_priority_changes",)
)  # fmt: skip

INSTANCE_ROWS: Final[tuple[Keyword[Any], ...]] = (
    STRICT,
    *ACCEPT_ROWS,
    NO_ADDRESSES,
    NATIVE_IPV6,
    Keyword("unicast_ttl", integer(0, 255, "a time to live"), "time to live of unicast adverts"),
    Keyword("unicast_fault_no_peer", flag(), "no unicast_peer means FAULT, not multicast"),
    Keyword("owner_ignore_adverts", boolean(), "ignore adverts with priority 255", inherits=("global_defs.vrrp_owner_ignore_adverts",)),
    Keyword("notify_master_rx_lower_pri", script(), "script run when a master receives an advert of lower priority", target="lower_priority", again=Again.FIRST),
    PRIORITY_CHANGES,
    Keyword("notify_deleted", Argument(_optional_script, "[COMMAND [USER [GROUP]]]"), "script run when a reload removes the instance", target="deleted", again=Again.FIRST),
    Keyword("check_unicast_src", boolean(), "accept unicast adverts from peers alone", inherits=("global_defs.vrrp_check_unicast_src",)),
    Keyword("track_src_ip", flag(), "a missing source address means FAULT; with unicast or IPv6 it always does"),
    Keyword("promote_secondaries", flag(), "the interface keeps the other addresses of a subnet, whoever removes the first"),
    Keyword("timer_expired_backup", _STALL, "after a stall longer than backups wait, be backup", target="backup_after_stall"),
    Keyword(
        "thread_timer_expired", _STALL, "old spelling of timer_expired_backup", alias_of="timer_expired_backup",
        note="'thread_timer_expired' is the old spelling of 'timer_expired_backup'",
    ),
    Keyword("old_unicast_checksum", Argument(_old_checksum, "[never]"), "unicast adverts as of keepalived before 1.3.7"),
    VRF,
)  # fmt: skip
