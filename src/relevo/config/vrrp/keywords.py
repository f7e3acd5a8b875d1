"""``vrrp_instance``: the words of a virtual router.

Much of an instance has a default in ``global_defs``, and the two rows share their argument. Rows that are about one thing stand
in a file of their own beside this one, with their defaults: ``auth_hmac``, ``virtual_links``, ``announcements``. ``behaviour``
has the rarely used ones. ``instances`` makes the model of the values.
"""

from __future__ import annotations

import contextlib
from typing import Any, Final

from relevo.config.language.arguments import (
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
    usable_entries,
)
from relevo.config.language.cursor import Cursor, Rejected
from relevo.config.language.defaults import defaults_of
from relevo.config.language.evaluate import in_braces, read_lone_name
from relevo.config.language.no_effect_keywords import INSTANCE_ROWS
from relevo.config.language.registry import OURS, Again, Block, Keyword
from relevo.config.routes.keywords import VIRTUAL_ROUTES, VIRTUAL_RULES
from relevo.config.text.diagnostics import Severity
from relevo.config.trackers.lists import TRACKS
from relevo.config.vrrp.addresses import address_lines
from relevo.config.vrrp.advanced_keywords import INSTANCE_ROWS as BEHAVIOUR_ROWS
from relevo.config.vrrp.advert_keywords import INSTANCE_ROWS as ADVERT_ROWS
from relevo.config.vrrp.auth_hmac import AUTH_HMAC
from relevo.config.vrrp.authentication import AUTHENTICATION
from relevo.config.vrrp.garp import INSTANCE_ROWS as GARP_ROWS
from relevo.config.vrrp.virtual_link_keywords import INSTANCE_ROWS as LINK_ROWS
from relevo.model import GarpPolicy, Script, VrrpInstance, VrrpNotify
from relevo.model.vrrp import PeerLimits


def _peers(cursor: Cursor) -> tuple[Located[PeerLimits], ...]:
    if cursor.statement.block is None:
        hint = "list the peers in a block: unicast_peer { ADDRESS … }"
        raise cursor.reject("'unicast_peer' needs a block: without peers adverts go to the multicast group", hint, word=0)
    peers = usable_entries(cursor, lambda line: PeerLimits(line.address("a peer's address"), *_ttl_limits(line)))
    if not peers:
        cursor.warn("no peer is listed: adverts go to the multicast group", "list the peers' addresses", word=0)
    return peers


def _ttl_limits(line: Cursor) -> tuple[int, int]:
    """Return the least and the most of a peer's time to live."""
    usual = defaults_of(PeerLimits)
    limits = dict(usual)
    with contextlib.suppress(Rejected):
        while line.more():
            option = line.choice(limits, "an option of a peer")
            limits[option] = line.integer(0, 255, option)
    if limits["min_ttl"] > limits["max_ttl"]:
        line.warn(f"min_ttl {limits['min_ttl']} is above max_ttl {limits['max_ttl']}: both are ignored", "exchange them")
        return usual["min_ttl"], usual["max_ttl"]
    return limits["min_ttl"], limits["max_ttl"]


def _state(cursor: Cursor) -> bool:
    word = cursor.word("MASTER or BACKUP")
    if word not in ("MASTER", "BACKUP"):
        cursor.report(Severity.ERROR, f"unknown state '{word}': BACKUP is used", "write MASTER or BACKUP")
    return word == "MASTER"


def _join_state(former: bool, latter: bool, cursor: Cursor) -> bool:
    """Ignore a BACKUP after MASTER, but not an unknown word."""
    if former and not latter and cursor.statement.args[0] == "BACKUP":
        cursor.warn("state is MASTER already: BACKUP is ignored, in keepalived too", "remove one of the two")
        return True
    return latter


# -- scripts and mails: a sync group has them too --------------------------------------------------------------------

NOTIFIES: Final[tuple[Keyword[Script], ...]] = (
    *(
        Keyword(f"notify_{state}", script(), f"script run on entering {state}", target=state, again=Again.FIRST)
        for state in ("master", "backup", "fault", "stop")
    ),
    Keyword(
        "notify", script(), "script run at every transition; gets type, name, state and priority", target="any", again=Again.FIRST
    ),
)
SMTP_ALERT: Final = Keyword(
    "smtp_alert", boolean(), "mail every transition", inherits=("global_defs.smtp_alert_vrrp", "global_defs.smtp_alert")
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
    Argument(_state, "MASTER | BACKUP", written=lambda master: "MASTER" if master else "BACKUP"),
    "state aimed at when starting",
    target="starts_as_master",
    merge=_join_state,
)
INTERFACE: Final = Keyword("interface", interface(), "interface of the adverts, and of addresses without dev")
ROUTER_ID: Final = Keyword(
    "virtual_router_id",
    integer(1, 255, "a virtual router id", lenient=False),
    "number shared by the routers of this group",
    default_text="none: it is required",
)
PRIORITY: Final = Keyword(
    "priority", integer(1, 255, "a priority", lenient=False), "the highest becomes master; 255 owns the address",
    default_text="{}; 255 with state MASTER", resets=True,
)  # fmt: skip
ADVERT_INT: Final = Keyword(
    "advert_int", seconds(0.01, 255, "an advert interval"), "seconds between adverts", target="advert_interval_s"
)
ADDRESSES: Final = Keyword(
    "virtual_ipaddress",
    listing(
        address_lines, "{ ADDRESS[/LENGTH] [dev IF] [label L] [scope S] [brd A|+|-] [preferred_lft 0|forever] [OPTION …] … }"
    ),
    "addresses that follow the master, and are advertised",
    again=Again.JOIN,
)
EXCLUDED: Final = Keyword(
    "virtual_ipaddress_excluded",
    listing(address_lines, "{ ADDRESS … }"),
    "addresses that follow the master, not advertised",
    again=Again.JOIN,
)
DUAL_STACK: Final = Keyword("dual_stack", flag(), "virtual_ipaddress may have both IP versions, which move together", since=OURS)
SOURCE: Final = Keyword(
    "unicast_src_ip", address("a source address"), "source of unicast adverts", default_text="that of the interface"
)
PEERS: Final = Keyword(
    "unicast_peer",
    listing(_peers, "{ ADDRESS [min_ttl N] [max_ttl N] … }"),
    "peers that get the adverts instead of the multicast group",
    again=Again.JOIN,
)
GROUP_ADDRESS: Final = Keyword(
    "mcast_dst_ip",
    multicast(),
    "multicast group of this instance",
    default_text="`vrrp_mcast_group4` or `vrrp_mcast_group6` of `global_defs`",
)
PREEMPT: Final = Keyword("preempt", flag(), "the default, kept for old files")
PREEMPT_DELAY: Final = Keyword(
    "preempt_delay",
    seconds(0, 1000, "a delay"),
    "wait before taking over from a lower master",
    target="preempt_delay_s",
    resets=True,
)
USUAL_WAIT_S: Final = 60
"""Of ``preempt_when_synced`` without a value."""
PREEMPT_WHEN_SYNCED: Final = Keyword(
    "preempt_when_synced", seconds_or(USUAL_WAIT_S, 1, 1000), "take over from a lower master when its connections are here, or after so many seconds",
    target="preempt_when_synced_s", default_text=f"{USUAL_WAIT_S} without a value", since=OURS,
)  # fmt: skip
PREEMPT_FAILING: Final = Keyword(
    "preempt_failing_master", flag(), "a tracker with a weight that fails means priority 1, and such a master is preempted in spite of nopreempt",
    since=OURS,
)  # fmt: skip
SYNC_INTERFACE: Final = Keyword("lvs_sync_daemon_interface", interface(), "connection synchronisation with this instance's role")

_INSTANCE_ROWS: tuple[Keyword[Any], ...] = (
    STATE,
    INTERFACE,
    ROUTER_ID,
    PRIORITY,
    ADVERT_INT,
    *ADVERT_ROWS,
    AUTHENTICATION,
    AUTH_HMAC,
    ADDRESSES,
    EXCLUDED,
    DUAL_STACK,
    SOURCE,
    Keyword("mcast_src_ip", address("a source address"), "source of multicast adverts", sets="unicast_src_ip"),
    PEERS,
    GROUP_ADDRESS,
    Keyword("nopreempt", flag(value=False), "stay backup when returning with a higher priority", sets="preempt"),
    PREEMPT,
    PREEMPT_DELAY,
    PREEMPT_WHEN_SYNCED,
    PREEMPT_FAILING,
    *TRACKS.values(),
    Keyword("dont_track_primary", flag(value=False), "do not go to FAULT with the own interface", target="track_primary"),
    *GARP_ROWS,
    SMTP_ALERT,
    SYNC_INTERFACE,
    Keyword(
        "lvs_sync_daemon_inteface", interface(), "the misprint of an old user guide", alias_of="lvs_sync_daemon_interface",
        note="'lvs_sync_daemon_inteface' is a misprint that keepalived ignores; it is taken as it was meant",
    ),
    *NOTIFIES,
    *LINK_ROWS,
    VIRTUAL_ROUTES,
    VIRTUAL_RULES,
    *BEHAVIOUR_ROWS,
    *INSTANCE_ROWS,
)  # fmt: skip

VRRP_INSTANCE: Final = Block(
    "vrrp_instance", _INSTANCE_ROWS, (VrrpInstance, GarpPolicy, VrrpNotify), header=read_lone_name, syntax="NAME"
)


INSTANCES: Final[Keyword[Any]] = Keyword("vrrp_instance", in_braces(VRRP_INSTANCE), "a virtual router", again=Again.EACH)
