"""``global_defs``: the keywords for identity, scripts and cluster nodes, and the block that collects all global keywords.

::

    global_defs {
        router_id lb1
        enable_script_security
        script_user keepalived_script
        directors 192.0.2.11 192.0.2.12
        directors_key file:/etc/relevo/directors.key
    }

The global defaults for VRRP instances are declared in the ``vrrp`` package, next to the keywords that inherit them.
"""

from __future__ import annotations

import re
from typing import Any, Final

from relevo.config.global_defs.data_plane import PLANE_KEYWORDS
from relevo.config.global_defs.mail import MAIL_KEYWORDS
from relevo.config.global_defs.process import KEYWORDS as PROCESS_KEYWORDS
from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import (
    Argument,
    addresses,
    boolean,
    flag,
    interface,
    script,
    seconds,
    seconds_or_off,
    secret_file,
    text,
    user,
    words_for,
)
from relevo.config.language.evaluate import in_braces
from relevo.config.language.no_effect_keywords import GLOBALS as NO_EFFECT_KEYWORDS
from relevo.config.language.registry import ASSEMBLED, Block, Keyword, Repeat, Role
from relevo.config.routes.table_names import KEYWORDS as TABLE_NAME_KEYWORDS
from relevo.config.services.group_persistence import GROUP_KEYWORDS
from relevo.config.snmp.keywords import GLOBAL_KEYWORDS as SNMP_KEYWORDS
from relevo.config.vrrp.advanced_keywords import GLOBAL_KEYWORDS as ADVANCED_KEYWORDS
from relevo.config.vrrp.advert_keywords import GLOBAL_KEYWORDS as ADVERT_KEYWORDS
from relevo.config.vrrp.garp import GLOBAL_KEYWORDS as GARP_KEYWORDS
from relevo.config.vrrp.virtual_link_keywords import GLOBAL_KEYWORDS as LINK_KEYWORDS
from relevo.model import GarpPolicy, GlobalDefs, Mail
from relevo.model.configuration import HEARTBEAT_TIMEOUT_S, DumpFiles, Firewall
from relevo.model.process import NotifyFifos, Processes, ReloadSettings
from relevo.model.script import DEFAULT_USER
from relevo.model.snmp import Snmp

_BUS_NAME: Final = r"(?=.{,255}$)[A-Za-z_-][A-Za-z0-9_-]*(\.[A-Za-z_-][A-Za-z0-9_-]*)+"
"""A well-known name (D-Bus specification, "Bus names")."""


def _bus_name(cursor: Cursor) -> str:
    name = text("a name").read(cursor)
    if not re.fullmatch(_BUS_NAME, name):
        hint = "write two or more parts of letters, digits, _ and -, none starting with a digit, as in org.example.Vrrp1"
        cursor.warn(f"'{name}' is not a valid D-Bus name: the bus rejects it", hint)
    return name


DEFAULT_INTERFACE: Final = Keyword(
    "default_interface",
    interface(),
    "interface for `static_ipaddress` entries that have no `dev`",
    default="eth0",
    role=Role.INTERFACE,
)
SCRIPT_USER: Final = Keyword(
    "script_user", user(), "default user and group that scripts run as", default_text=f"{DEFAULT_USER}, else root"
)
ENABLE_SCRIPT_SECURITY: Final = Keyword(
    "enable_script_security", flag(), "refuse to run scripts that a user other than root could modify"
)
DIRECTORS: Final = Keyword(
    "directors",
    addresses("a node address"),
    "addresses of all nodes of the cluster, including this node; enables heartbeats, which shorten the failover after "
    "a crash and prevent split brain when adverts are lost",
    target=ASSEMBLED,
    repeat=Repeat.JOIN,
    default_text="none",
)
DIRECTORS_KEY: Final = Keyword(
    "directors_key",
    secret_file("key"),
    "file with the shared key that authenticates heartbeats and other messages between nodes",
    default_text="none",
)
SECONDARY_KEY: Final = Keyword(
    "secondary_key",
    secret_file("key"),
    "file with a second key for key rotation: the node accepts it in addition to `directors_key`, `lvs_sync_key` and the `key` "
    "of `bgp`, but never signs with it",
    target="secondary_key_file",
    default_text="none",
)
HEARTBEAT_TIMEOUT: Final = Keyword(
    "heartbeat_timeout",
    seconds_or_off(HEARTBEAT_TIMEOUT_S, 3600, "a timeout"),
    "detection time of heartbeats: a backup takes over when every path from the master has been silent for this long, so a "
    "longer outage moves the VIP; `off`: it always waits for VRRP's master-down time",
    target=ASSEMBLED,
    default_text="2.8 with the default timers of VRRP; 0.4, multiplied by an advert_int above 1, if connection sync makes a "
    "failover harmless",
)
WITNESS: Final = Keyword(
    "witness",
    addresses("a witness address"),
    "host on the client network, such as its router, that is probed by ARP; in a network partition, a node that "
    "reaches neither the witness nor a neighbour leaves the VIP to a peer that reaches the witness",
    target=ASSEMBLED,
    repeat=Repeat.JOIN,
    default_text="the default gateway",
)
NO_QUORUM_POLICY: Final = Keyword(
    "no_quorum_policy",
    words_for({"serve": False, "yield": True}, "a policy"),
    "behaviour of a node that reaches neither a majority of the nodes nor a witness; `serve`: it may be master, as in plain VRRP, at "
    "the risk of split brain; `yield`: it enters FAULT",
    target=ASSEMBLED,
    default_text="serve",
)
FENCE_SCRIPT: Final = Keyword(
    "fence_script",
    script(),
    "script that powers off an unreachable master, whose address is its argument; it starts after the master-down time, and a "
    "backup takes over only after it has succeeded",
    target=ASSEMBLED,
    default_text="none",
)
FENCE_TIMEOUT: Final = Keyword(
    "fence_timeout",
    seconds(0.1, 3600, "a timeout"),
    "timeout of fence_script; it also sets the length of the turns in which two masters fence each other, so it must be the same "
    "on all nodes",
    target="fence_timeout_s",
    default_text="script_timeout if that is above 0, otherwise 60",
)
SCRIPT_TIMEOUT: Final = Keyword(
    "script_timeout",
    seconds(0, 3600, "a timeout"),
    "time after which a notify script is terminated; 0: a notify script may keep running, and raises no problem",
    target=ASSEMBLED,
    default_text="a script is not terminated, but raises a problem after 60 s",
)
EXTENSIONS: Final = Keyword(
    "extensions",
    boolean(),
    "`off`: change nothing on the host and send nothing that keepalived would not, unless a Relevo keyword in the file requests "
    "it; `relevo doctor` lists these effects",
)
GLOBAL_DEFS: Final = Block(
    "global_defs",
    (
        Keyword("router_id", text("a name"), "name of this node; also the prefix of email subjects", default_text="the hostname", role=Role.NODE_NAME),
        Keyword(
            "lvs_id", text("a name"), "old spelling of router_id", alias_of="router_id",
            merge=lambda earlier, *_: earlier,  # keepalived ignores this keyword, so it must not replace a router_id
            note="'lvs_id' was replaced in keepalived 1.1.7; it is treated as 'router_id'",
        ),
        DEFAULT_INTERFACE,
        EXTENSIONS,
        DIRECTORS,
        DIRECTORS_KEY,
        SECONDARY_KEY,
        HEARTBEAT_TIMEOUT,
        WITNESS,
        NO_QUORUM_POLICY,
        FENCE_SCRIPT,
        FENCE_TIMEOUT,
        SCRIPT_USER,
        SCRIPT_TIMEOUT,
        ENABLE_SCRIPT_SECURITY,
        Keyword("enable_dbus", flag(), "offer keepalived's VRRP objects, methods and signals on the D-Bus system bus"),
        Keyword("dbus_service_name", Argument(_bus_name, "NAME"), "name that the daemon owns on the D-Bus system bus"),
        Keyword("dbus_no_interface_name", text("a name"), "interface name in the D-Bus object path of an instance that has no interface"),
        *MAIL_KEYWORDS,
        *ADVERT_KEYWORDS,
        *GARP_KEYWORDS,
        *ADVANCED_KEYWORDS,
        *LINK_KEYWORDS,
        *PLANE_KEYWORDS,
        *GROUP_KEYWORDS,
        *PROCESS_KEYWORDS,
        *TABLE_NAME_KEYWORDS,
        *SNMP_KEYWORDS,
        *NO_EFFECT_KEYWORDS,
    ),
    models=(GlobalDefs, Mail, Processes, NotifyFifos, ReloadSettings, DumpFiles, Firewall, GarpPolicy, Snmp),
)  # fmt: skip
GLOBALS: Final[Keyword[Any]] = Keyword(
    "global_defs",
    in_braces(GLOBAL_DEFS),
    "node identity, alerts, daemon settings and defaults for other blocks",
    repeat=Repeat.JOIN,
)
