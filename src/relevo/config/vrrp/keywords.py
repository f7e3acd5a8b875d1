"""The keywords of ``vrrp_instance``.

Many have a default in ``global_defs``, which shares their argument parser. Related keywords and their defaults have their own
modules, such as ``authentication``, ``virtual_link_keywords`` and ``garp``; ``advanced_keywords`` has the rarely used ones.
``build_instances`` builds the model from the values.
"""

from __future__ import annotations

import contextlib
from typing import Any, Final

from relevo.config.language.argument_cursor import Cursor, Rejected
from relevo.config.language.argument_types import (
    Argument,
    Located,
    address,
    boolean,
    flag,
    integer,
    interface,
    listing,
    multicast,
    script,
    seconds,
    seconds_or,
    valid_entries,
)
from relevo.config.language.defaults import defaults_of
from relevo.config.language.evaluate import read_single_word_name, repeated_block
from relevo.config.language.no_effect_keywords import INSTANCE_KEYWORDS
from relevo.config.language.registry import Block, Keyword, Repeat, Role
from relevo.config.routes.keywords import VIRTUAL_ROUTES, VIRTUAL_RULES
from relevo.config.text.diagnostics import Severity
from relevo.config.trackers.track_lists import TRACKS
from relevo.config.vrrp.address_provider import ADDRESS_PROVIDER
from relevo.config.vrrp.addresses import address_lines
from relevo.config.vrrp.advanced_keywords import INSTANCE_KEYWORDS as ADVANCED_KEYWORDS
from relevo.config.vrrp.advert_keywords import INSTANCE_KEYWORDS as ADVERT_KEYWORDS
from relevo.config.vrrp.authentication import AUTH_HMAC, AUTHENTICATION
from relevo.config.vrrp.garp import INSTANCE_KEYWORDS as GARP_KEYWORDS
from relevo.config.vrrp.virtual_link_keywords import INSTANCE_KEYWORDS as LINK_KEYWORDS
from relevo.model import GarpPolicy, Script, VrrpInstance, VrrpNotify
from relevo.model.vrrp import DEFAULT_SYNC_WAIT_S, PeerLimits


def _peers(cursor: Cursor) -> tuple[Located[PeerLimits], ...]:
    if cursor.statement.block is None:
        hint = "list the peers in a block: unicast_peer { ADDRESS … }"
        message = "'unicast_peer' requires a block: without peers, adverts are sent to the multicast group"
        raise cursor.reject(message, hint, word=0)
    peers = valid_entries(cursor, lambda line: PeerLimits(line.address("a peer's address"), *_ttl_limits(line)))
    if not peers:
        cursor.warn("unicast_peer is empty: adverts are sent to the multicast group", "list the peers' addresses", word=0)
    return peers


def _ttl_limits(line: Cursor) -> tuple[int, int]:
    """Return the minimum and maximum TTL of a peer's adverts."""
    defaults = defaults_of(PeerLimits)
    limits = dict(defaults)
    with contextlib.suppress(Rejected):
        while line.has_more():
            option = line.choice(limits, "a peer option")
            limits[option] = line.integer(0, 255, option)
    if limits["min_ttl"] > limits["max_ttl"]:
        line.warn(f"min_ttl {limits['min_ttl']} exceeds max_ttl {limits['max_ttl']}: both are ignored", "swap the two values")
        return defaults["min_ttl"], defaults["max_ttl"]
    return limits["min_ttl"], limits["max_ttl"]


def _state(cursor: Cursor) -> bool:
    word = cursor.word("MASTER or BACKUP")
    if word not in ("MASTER", "BACKUP"):
        cursor.report(Severity.ERROR, f"unknown state '{word}': BACKUP is used", "write MASTER or BACKUP")
    return word == "MASTER"


def _merge_state(previous: bool, later: bool, cursor: Cursor) -> bool:
    """Ignore a BACKUP after MASTER, but not an unknown word."""
    if previous and not later and cursor.statement.args[0] == "BACKUP":
        cursor.warn("state is already MASTER: BACKUP is ignored, as in keepalived", "remove one of the two")
        return True
    return later


# -- scripts and email alerts, shared with sync groups ---------------------------------------------------------------

NOTIFY_KEYWORDS: Final[tuple[Keyword[Script], ...]] = (
    *(
        Keyword(
            f"notify_{state}",
            script(),
            "script to run when VRRP stops" if state == "stop" else f"script to run on entering the {state.upper()} state",
            target=state,
            repeat=Repeat.FIRST,
        )
        for state in ("master", "backup", "fault", "stop")
    ),
    Keyword(
        "notify",
        script(),
        "script to run at every state transition; arguments: INSTANCE or GROUP, name, new state, priority",
        target="any",
        repeat=Repeat.FIRST,
    ),
)
SMTP_ALERT: Final = Keyword(
    "smtp_alert",
    boolean(),
    "send an email at every VRRP state transition",
    inherits=("global_defs.smtp_alert_vrrp", "global_defs.smtp_alert"),
)

# -- vrrp_instance ---------------------------------------------------------------------------------------------------
#
#     vrrp_instance VI_1 {
#         state BACKUP
#         interface eth0
#         virtual_router_id 51
#         priority 150
#         nopreempt
#         virtual_ipaddress {
#             192.0.2.80/24
#         }
#         track_interface {
#             eth1 weight -60
#         }
#         notify /usr/local/bin/vrrp-changed.sh
#     }

STATE: Final = Keyword(
    "state",
    Argument(_state, "MASTER | BACKUP", format=lambda master: "MASTER" if master else "BACKUP"),
    "initial state of the instance; the election by priority then determines the master",
    target="starts_as_master",
    merge=_merge_state,
)
INTERFACE: Final = Keyword(
    "interface",
    interface(),
    "interface on which adverts are sent and received, and the default for VIPs without `dev`",
    default_text="the only interface with an address in the subnet of the first VIP; keepalived has no default",
    role=Role.INTERFACE,
)
ROUTER_ID: Final = Keyword(
    "virtual_router_id",
    integer(1, 255, "a virtual router ID", lenient=False),
    "virtual router ID (VRID); it must be the same on all nodes of this virtual router, and unique on the LAN",
    default_text="none (required)",
)
PRIORITY: Final = Keyword(
    "priority", integer(1, 255, "a priority", lenient=False), "election priority: the node with the highest one becomes master; 255 marks the address owner",
    default_text="{}; 255 with state MASTER", resets=True,
)  # fmt: skip
ADVERT_INT: Final = Keyword(
    "advert_int",
    seconds(0.01, 255, "an advert interval"),
    "interval between VRRP adverts; whole seconds in VRRPv2, multiples of 0.01 s in VRRPv3",
    target="advert_interval_s",
)
ADDRESSES: Final = Keyword(
    "virtual_ipaddress",
    listing(
        address_lines, "{ ADDRESS[/LENGTH] [dev IF] [label L] [scope S] [brd A|+|-] [preferred_lft 0|forever] [OPTION …] … }"
    ),
    "virtual IP addresses (VIPs) that the master holds and lists in its adverts",
    repeat=Repeat.JOIN,
)
EXCLUDED: Final = Keyword(
    "virtual_ipaddress_excluded",
    listing(address_lines, "{ ADDRESS … }"),
    "virtual IP addresses (VIPs) that the master holds but does not list in its adverts",
    repeat=Repeat.JOIN,
)
DUAL_STACK: Final = Keyword("dual_stack", flag(), "allow both IPv4 and IPv6 VIPs in `virtual_ipaddress`; they fail over together")
SOURCE: Final = Keyword(
    "unicast_src_ip", address("a source address"), "source address of unicast adverts", default_text="the interface's address"
)
PEERS: Final = Keyword(
    "unicast_peer",
    listing(_peers, "{ ADDRESS [min_ttl N] [max_ttl N] … }"),
    "peers to which adverts are sent by unicast instead of multicast; `min_ttl`, `max_ttl`: accepted TTL range of a "
    "peer's adverts",
    repeat=Repeat.JOIN,
)
GROUP_ADDRESS: Final = Keyword(
    "mcast_dst_ip",
    multicast(),
    "multicast group to which this instance sends its adverts",
    default_text="`vrrp_mcast_group4` or `vrrp_mcast_group6` of `global_defs`",
)
PREEMPT: Final = Keyword(
    "preempt", flag(), "take over from a master with a lower priority; this is the default, and the keyword exists for old files"
)
PREEMPT_DELAY: Final = Keyword(
    "preempt_delay",
    seconds(0, 1000, "a delay"),
    "delay before taking over from a master with a lower priority",
    target="preempt_delay_s",
    resets=True,
)
PREEMPT_WHEN_SYNCED: Final = Keyword(
    "preempt_when_synced", seconds_or(DEFAULT_SYNC_WAIT_S, 1, 1000), "take over from a master with a lower priority only when its connections have been synced to this node, or after "
    "this timeout",
    target="preempt_when_synced_s", default_text=f"{DEFAULT_SYNC_WAIT_S} without a value; `lvs_sync_key` implies that, unless the master fails",
)  # fmt: skip
PREEMPT_FAILING: Final = Keyword(
    "preempt_failing_master", flag(), "lower the priority to 1 when a weighted tracker fails, and preempt a master in that state despite `nopreempt`",
    default_text="on with `directors` and `nopreempt`, otherwise off",
)  # fmt: skip
RESET_CONNECTIONS: Final = Keyword(
    "reset_connections", flag(), "when the VIPs move, reset the TCP connections that local programs had on them, so that waiting clients reconnect",
)  # fmt: skip
SYNC_INTERFACE: Final = Keyword(
    "lvs_sync_daemon_interface",
    interface(),
    "obsolete form of `lvs_sync_daemon`: sync connections over this interface, from the master of this instance",
    role=Role.INTERFACE,
)

_INSTANCE_KEYWORDS: tuple[Keyword[Any], ...] = (
    STATE,
    INTERFACE,
    ROUTER_ID,
    PRIORITY,
    ADVERT_INT,
    *ADVERT_KEYWORDS,
    AUTHENTICATION,
    AUTH_HMAC,
    ADDRESS_PROVIDER,
    ADDRESSES,
    EXCLUDED,
    DUAL_STACK,
    SOURCE,
    Keyword("mcast_src_ip", address("a source address"), "source address of multicast adverts", sets="unicast_src_ip", role=Role.OWN_ADDRESS),
    PEERS,
    GROUP_ADDRESS,
    Keyword("nopreempt", flag(value=False), "do not take over from a working master, even with a higher priority; requires `state BACKUP`", sets="preempt"),
    PREEMPT,
    PREEMPT_DELAY,
    PREEMPT_WHEN_SYNCED,
    PREEMPT_FAILING,
    RESET_CONNECTIONS,
    *TRACKS.values(),
    Keyword("dont_track_primary", flag(value=False), "do not enter FAULT when the instance's own interface goes down", target="track_primary"),
    *GARP_KEYWORDS,
    SMTP_ALERT,
    SYNC_INTERFACE,
    Keyword(
        "lvs_sync_daemon_inteface", interface(), "misspelling of lvs_sync_daemon_interface from an old user guide", alias_of="lvs_sync_daemon_interface",
        note="'lvs_sync_daemon_inteface' is a typo that keepalived ignores; Relevo treats it as 'lvs_sync_daemon_interface'",
    ),
    *NOTIFY_KEYWORDS,
    *LINK_KEYWORDS,
    VIRTUAL_ROUTES,
    VIRTUAL_RULES,
    *ADVANCED_KEYWORDS,
    *INSTANCE_KEYWORDS,
)  # fmt: skip

VRRP_INSTANCE: Final = Block(
    "vrrp_instance", _INSTANCE_KEYWORDS, (VrrpInstance, GarpPolicy, VrrpNotify), header=read_single_word_name, syntax="NAME"
)


INSTANCES: Final = repeated_block(VRRP_INSTANCE, "VRRP virtual router: a set of VIPs that the elected master holds")
