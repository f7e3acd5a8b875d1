"""The keywords for announcing a master's VIPs: gratuitous ARP, and unsolicited neighbour advertisements for IPv6.

These messages update switches and neighbours when the VIPs move. They may be lost, and a switch port may be slow to start
forwarding, so the first burst is followed by a second one, and optionally by periodic refreshes::

    global_defs {
        vrrp_garp_master_refresh 60
    }
    vrrp_instance VI_1 {
        interface eth0
        garp_master_delay 10
        garp_master_repeat 3
    }
    garp_group {
        garp_interval 0.002
        interfaces {
            eth0
            eth1
        }
    }

A ``garp_group`` spaces out the messages on interfaces that drop fast bursts.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import (
    MAX_TIME_S,
    MAX_UINT,
    Argument,
    Located,
    boolean,
    entries,
    integer,
    whole_seconds,
)
from relevo.config.language.block_values import Fields
from relevo.config.language.evaluate import repeated_block
from relevo.config.language.registry import Block, Keyword, Repeat, old_spelling
from relevo.config.text.diagnostics import Severity
from relevo.model import GarpPace, GarpPolicy


def _pause(cursor: Cursor) -> float:
    value = cursor.seconds(0, MAX_TIME_S, "an interval")
    if value == 0:  # keepalived's packaged configuration has such a line
        message = "an interval of 0 means no pause, which is the default; keepalived reports it as an error"
        cursor.report(Severity.NOTE, message, "remove the line")
    return value


def _extra_if_interval(cursor: Cursor) -> float:
    if cursor.peek() == "all":
        cursor.word()
    return cursor.seconds(1, 86_400, "an interval")


_BURST: Final = integer(0, MAX_UINT, "a number of messages", clamp_min=1, clamp_max=100)
_LOWER_PRIO_BURST: Final = integer(0, 2**31 - 1, "a number of messages", clamp_max=100)
_DELAY: Final = whole_seconds(0, 4294, "a delay")
_REFRESH: Final = whole_seconds(0, MAX_UINT, "an interval")
_PAUSE: Final = Argument(_pause, "N", "s", "0..4294.967295")
_EXTRA_IF_INTERVAL: Final = Argument(_extra_if_interval, "[all] N", "s", "1..86400")

# -- global_defs -----------------------------------------------------------------------------------------------------

MIN_GARP: Final = Keyword(
    "vrrp_min_garp",
    boolean(),
    "send one gratuitous ARP message per burst and no second burst, unless other keywords set these values",
)
_MINIMAL: Final = {"vrrp_garp_master_repeat": 1, "vrrp_garp_master_delay": 0.0}
"""The defaults that ``vrrp_min_garp`` implies for keywords that ``global_defs`` does not set."""
GLOBAL_KEYWORDS: Final[tuple[Keyword[Any], ...]] = (
    Keyword("vrrp_garp_master_delay", _DELAY, "delay of the second gratuitous ARP burst after becoming master; 0: no second burst"),
    Keyword("vrrp_garp_master_repeat", _BURST, "number of gratuitous ARP messages per VIP in each burst after becoming master"),
    Keyword("vrrp_garp_master_refresh", _REFRESH, "interval at which a master repeats its gratuitous ARP messages; 0: never", resets=True),
    Keyword("vrrp_garp_master_refresh_repeat", _BURST, "number of gratuitous ARP messages per VIP in each periodic refresh"),
    Keyword("vrrp_garp_lower_prio_delay", _DELAY, "delay of the second gratuitous ARP burst after a master receives an advert with a lower priority", inherits=("global_defs.vrrp_garp_master_delay",)),
    Keyword("vrrp_garp_lower_prio_repeat", _LOWER_PRIO_BURST, "number of gratuitous ARP messages per VIP after a master receives an advert with a lower priority", inherits=("global_defs.vrrp_garp_master_repeat",)),
    Keyword("vrrp_garp_interval", _PAUSE, "shortest interval between two gratuitous ARP messages or ARP probes on one interface", target="interval_s"),
    Keyword("vrrp_gna_interval", _PAUSE, "shortest interval between two unsolicited neighbour advertisements or IPv6 probes on one interface", target="gna_interval_s"),
    MIN_GARP,
    Keyword("vrrp_garp_extra_if", _EXTRA_IF_INTERVAL, "interval of periodic gratuitous ARP on interfaces that have VIPs but send no adverts"),
    old_spelling("vrrp_vmac_garp_intvl", _EXTRA_IF_INTERVAL, of="vrrp_garp_extra_if"),
)  # fmt: skip

# -- vrrp_instance ---------------------------------------------------------------------------------------------------

INSTANCE_KEYWORDS: Final[tuple[Keyword[Any], ...]] = (
    Keyword("garp_master_delay", _DELAY, "delay of the second gratuitous ARP burst after becoming master; 0: no second burst", target="delay_s", inherits=("global_defs.vrrp_garp_master_delay",)),
    Keyword("garp_master_repeat", _BURST, "number of gratuitous ARP messages per VIP in each burst after becoming master", target="repeat", inherits=("global_defs.vrrp_garp_master_repeat",)),
    Keyword("garp_master_refresh", _REFRESH, "interval at which a master repeats its gratuitous ARP messages; 0: never", target="refresh_s", inherits=("global_defs.vrrp_garp_master_refresh",), resets=True),
    Keyword("garp_master_refresh_repeat", _BURST, "number of gratuitous ARP messages per VIP in each periodic refresh", target="refresh_repeat", inherits=("global_defs.vrrp_garp_master_refresh_repeat",)),
    # As in keepalived, these two do not inherit from the instance's own garp_master_delay and garp_master_repeat.
    Keyword(
        "garp_lower_prio_delay", _DELAY, "delay of the second gratuitous ARP burst after a master receives an advert with a lower priority", target="lower_prio_delay_s",
        inherits=("global_defs.vrrp_garp_lower_prio_delay", "global_defs.vrrp_garp_master_delay"),
    ),
    Keyword(
        "garp_lower_prio_repeat", _LOWER_PRIO_BURST, "number of gratuitous ARP messages per VIP after a master receives an advert with a lower priority", target="lower_prio_repeat",
        inherits=("global_defs.vrrp_garp_lower_prio_repeat", "global_defs.vrrp_garp_master_repeat"),
    ),
    Keyword(
        "garp_extra_if", _EXTRA_IF_INTERVAL, "interval of periodic gratuitous ARP on interfaces that have VIPs but send no adverts", target="elsewhere_s",
        inherits=("global_defs.vrrp_garp_extra_if",), default_text="never",
    ),
    old_spelling("vmac_garp_intvl", _EXTRA_IF_INTERVAL, of="garp_extra_if"),
)  # fmt: skip

# -- garp_group ------------------------------------------------------------------------------------------------------


def _interfaces(cursor: Cursor) -> tuple[Located[str], ...]:
    if cursor.statement.block is None:
        return (Located(cursor.interface(), cursor.statement),)
    return tuple(Located(line.interface(), line.statement) for line in entries(cursor))


_PAUSES: Final = (
    Keyword(
        "garp_interval",
        _PAUSE,
        "shortest interval between two gratuitous ARP messages or ARP probes on all interfaces of the garp_group",
        target="interval_s",
        inherits=("global_defs.vrrp_garp_interval",),
    ),
    Keyword(
        "gna_interval",
        _PAUSE,
        "shortest interval between two unsolicited neighbour advertisements or IPv6 probes on all interfaces of the garp_group",
        target="gna_interval_s",
        inherits=("global_defs.vrrp_gna_interval",),
    ),
)
_INTERFACES: Final = Keyword(
    "interface", Argument(_interfaces, "INTERFACE"), "interface that belongs to the garp_group", repeat=Repeat.JOIN
)
GARP_GROUP: Final = Block(
    "garp_group",
    (
        *_PAUSES,
        _INTERFACES,
        Keyword("interfaces", Argument(_interfaces, "{ INTERFACE … }", takes_block=True), "list of interfaces that belong to the garp_group", sets="interface", repeat=Repeat.JOIN),
    ),
    (GarpPolicy,),
)  # fmt: skip
GARP_GROUPS: Final = repeated_block(
    GARP_GROUP, "rate limits for gratuitous ARP and neighbour advertisements on specific interfaces"
)

# -- the model ---------------------------------------------------------------------------------------------------------


def garp_paces(groups: Sequence[Fields], defaults: Fields) -> tuple[GarpPace, ...]:
    """Return the pace of each ``garp_group``, and then the global one if it is set. An interface belongs to one group."""
    values = defaults.values_for(GarpPolicy)
    default = GarpPace(interval_s=values.get("interval_s", 0.0), gna_interval_s=values.get("gna_interval_s", 0.0))
    paces = []
    grouped: set[str] = set()
    for fields in groups:
        pauses = {keyword_def.target: fields[keyword_def.key] for keyword_def in _PAUSES if keyword_def.key in fields}
        interfaces = fields.given(_INTERFACES, ())
        if not interfaces:
            fields.report(Severity.WARNING, "", "garp_group has no interface: ignored", "write interface NAME")
        members = []
        for interface in interfaces:
            if interface.value in grouped:
                message = f"interface {interface.value} is already in a garp_group: ignored"
                fields.diagnostics.add(Severity.WARNING, interface.at.position(1), message, "remove one of the two", "garp_group")
            else:
                grouped.add(interface.value)
                members.append(interface.value)
        if members:
            paces.append(msgspec.structs.replace(default, interfaces=tuple(members), **pauses))
    if default != GarpPace():
        paces.append(default)
    return tuple(paces)


def garp_policy(fields: Fields, defaults: Fields, group: GarpPace | None) -> GarpPolicy:
    """Return an instance's gratuitous ARP policy. ``group`` is the ``garp_group`` of its interface."""
    if defaults.effective(MIN_GARP):
        for keyword, value in _MINIMAL.items():
            defaults.setdefault(keyword, value)
    policy = fields.into(GarpPolicy, **defaults.values_for(GarpPolicy))
    if defaults.effective(MIN_GARP) and (policy.refresh_s or not defaults.origin.keys().isdisjoint(_MINIMAL)):
        message = (
            "vrrp_min_garp does not override explicit settings in Relevo; in keepalived it may suppress refreshes and "
            "lower an explicit 5"
        )
        fields.report(Severity.NOTE, "name", message, "set the counts and delays explicitly instead of using vrrp_min_garp")
    if group is None:
        return policy
    return msgspec.structs.replace(policy, interval_s=group.interval_s, gna_interval_s=group.gna_interval_s)
