"""The keywords of ``virtual_server`` and ``real_server``.

Larger topics have their own modules: ``forwarding``, ``persistence``, ``flood_protection``, ``groups``, ``discovery``, and
``checkers`` for the health check types. ``build_model`` and ``build_real_servers`` build the model from the values.

A health check setting may appear in ``virtual_server``, ``real_server`` or the check itself. The innermost one applies.
A whole check in ``virtual_server`` applies to the servers that have no check.
"""

from __future__ import annotations

import re
from typing import Any, Final

from relevo.config.language.argument_cursor import Cursor, Rejected, is_decimal
from relevo.config.language.argument_types import (
    MAX_UINT,
    Argument,
    boolean,
    choice,
    flag,
    host_name,
    integer,
    script,
    text,
    words_for,
)
from relevo.config.language.block_values import Fields
from relevo.config.language.evaluate import in_braces, repeated_block
from relevo.config.language.no_effect_keywords import SERVICE_KEYWORDS
from relevo.config.language.registry import Block, Keyword, Repeat, Role
from relevo.config.services.checkers import check_keywords
from relevo.config.services.checks import CONNECT_TIMEOUT, DELAY, DELAY_LOOP, RISE
from relevo.config.services.discovery import DISCOVER
from relevo.config.services.flood_protection import FLOOD_PROTECTION_KEYWORDS
from relevo.config.services.forwarding import METHOD_ARGUMENT, Method
from relevo.config.services.groups import PORT_RANGE, mark
from relevo.config.services.persistence import ENGINE, GRANULARITY, PERSISTENCE
from relevo.config.snmp.keywords import SNMP_NAME
from relevo.config.text.diagnostics import Severity
from relevo.model import Endpoint, FloodProtectionSettings, RealServer, VirtualServer
from relevo.model.discovery import ANY, Discovery
from relevo.model.scheduling import ALGORITHMS

MAX_WEIGHT: Final = 2**31 - 1
"""keepalived's limit: weights in IPVS are signed integers."""
MAX_NAME: Final = 63
"""Maximum length of a ``name``: that of a DNS label."""
_VALID_NAME: Final = re.compile(r"[^\W\d_][\w.-]*")
"""A name needs no quoting in a shell, and cannot be mistaken for an address, an option or a list."""


def _name(cursor: Cursor) -> str:
    name = cursor.word("a name")
    if cursor.has_more() or not _VALID_NAME.fullmatch(name) or len(name) > MAX_NAME:
        hint = f"write one word of at most {MAX_NAME} letters, digits, '.', '_' and '-' that begins with a letter, such as web1"
        raise cursor.reject(f"invalid name '{' '.join((name, *cursor.rest()))}'", hint)
    if name.lower() == "all":
        raise cursor.reject(f"the name '{name}' is reserved: relevo server uses it for all services", "choose another name")
    return name


def _percent(cursor: Cursor) -> int:
    word = cursor.word("a percentage")
    number = word.removesuffix("%")
    if not (word.endswith("%") and is_decimal(number, 100) and int(number)):
        raise cursor.reject(f"invalid percentage '{word}': expected 1% to 100%", "write 50%")
    return int(number)


_METHODS: Final = (
    "`NAT`: destination NAT; `DR`: direct routing (direct server return); `TUN`: IP tunnel; `FULLNAT`: source and destination NAT"
)
PROXY_PROTOCOL: Final = words_for({"v1": 1, "v2": 2, "off": 0}, "a PROXY protocol version", "VERSION")
PERCENT: Final = Argument(_percent, "N%", "", "1%..100%", format="{}%".format)
_NAME: Final = Argument(_name, "NAME")


def _inherited(name: str, argument: Argument[Any], help_text: str, **options: Any) -> Keyword[Any]:
    """Declare a ``real_server`` keyword that inherits its default from ``virtual_server``."""
    return Keyword(name, argument, help_text, inherits=(f"virtual_server.{name}",), **options)


# -- real_server -----------------------------------------------------------------------------------------------------
#
#     real_server 10.0.0.1 80 {
#         weight 10
#         inhibit_on_failure
#         uthreshold 2000
#         notify_down /usr/local/bin/server-down.sh
#         TCP_CHECK {
#             connect_timeout 3
#         }
#     }


def _server_header(cursor: Cursor, fields: Fields) -> None:
    if cursor.statement.keyword == BACKUP_SERVERS.name:
        fields[BACKUP_SERVERS.name] = True
    elif ANY.address in cursor.statement.args[:1]:  # the template for all servers that ``discover`` finds
        cursor.word()
        fields["endpoint"] = Endpoint(ANY.address, cursor.port() if cursor.has_more() else 0)
        return
    fields["endpoint"] = cursor.endpoint("a real server's address")


def endpoint_of(fields: Fields) -> Endpoint:
    """Return the address and port after the keyword of a block."""
    endpoint: Endpoint = fields["endpoint"]
    return endpoint


SERVER_NAME: Final = Keyword(
    "name",
    _NAME,
    "name that is shown beside the real server's address, and that commands accept in its place; a host may have the same "
    "name in several virtual servers",
    target="display_name",
)
WEIGHT: Final[Keyword[int]] = _inherited(
    "weight",
    integer(0, MAX_WEIGHT, "a weight"),
    "relative share of new connections that the real server receives; 0: no new connections",
)
METHOD: Final[Keyword[Method]] = Keyword(
    "lvs_method", METHOD_ARGUMENT, f"forwarding method for this real server; {_METHODS}", inherits=("virtual_server.lb_kind",)
)
UTHRESHOLD: Final = Keyword(
    "uthreshold",
    integer(0, MAX_UINT, "a threshold"),
    "number of connections above which the real server receives no new ones; 0: no limit",
    target="upper_threshold",
)
LTHRESHOLD: Final = Keyword(
    "lthreshold",
    integer(0, MAX_UINT, "a threshold"),
    "number of connections below which a server that exceeded `uthreshold` receives new ones again; 0: three quarters "
    "of `uthreshold`",
    target="lower_threshold",
)
SLOW_START: Final = _inherited(
    "slow_start",
    DELAY,
    "time over which the weight of this real server ramps up when it enters service",
    target="slow_start_s",
    default_text="off",
)


REAL_SERVER: Final = Block(
    "real_server",
    (
        SERVER_NAME,
        WEIGHT,
        METHOD,
        _inherited("inhibit_on_failure", boolean(), "when a health check fails, set the server's weight to 0 instead of removing it, so that it keeps its "
        "connections"),
        _inherited("virtualhost", host_name("a host name"), "Host header of this server's HTTP_GET and SSL_GET checks"),
        _inherited("alpha", boolean(), "keep the real server out of service at startup until its checks have passed"),
        _inherited("retry", integer(1, MAX_UINT, "a count", lenient=False), "number of retries after a failed health check before the server is taken out of service", default_text="depends on the check type"),
        _inherited("delay_before_retry", DELAY, "delay between a failed health check and its retry", default_text="depends on the check type"),
        _inherited("rise", RISE.argument, RISE.help),
        _inherited("warmup", DELAY, "maximum random delay before the first health check"),
        _inherited("connect_timeout", CONNECT_TIMEOUT, "time after which a health check without a response fails"),
        _inherited("delay_loop", DELAY_LOOP, "interval between health checks"),
        _inherited("proxy_protocol", PROXY_PROTOCOL, "PROXY protocol header to send to this server (proxy data plane); `v1`: text; `v2`: binary; `off`: none"),
        Keyword("smtp_alert", boolean(), "send an email when the real server goes up or down", inherits=("global_defs.smtp_alert_checker", "global_defs.smtp_alert")),
        SLOW_START,
        UTHRESHOLD,
        LTHRESHOLD,
        Keyword("notify_up", script(), "script to run when the real server comes up", repeat=Repeat.FIRST),
        Keyword("notify_down", script(), "script to run when the real server goes down", repeat=Repeat.FIRST),
        SNMP_NAME,
        *check_keywords(),
    ),
    models=(RealServer,),
    header=_server_header,
    syntax="ADDRESS [PORT]",
    may_omit_braces=True,
)  # fmt: skip

# -- virtual_server --------------------------------------------------------------------------------------------------
#
#     virtual_server 192.0.2.80 80 {
#         protocol TCP
#         lb_algo wlc
#         lb_kind DR
#         delay_loop 6
#         quorum 2
#         sorry_server 10.0.0.9 80
#         real_server 10.0.0.1 80 {
#             TCP_CHECK {
#             }
#         }
#         real_server 10.0.0.2 80 {
#             TCP_CHECK {
#             }
#         }
#     }

_SCHEDULER_FLAGS: Final = {
    "sh-port": "with `lb_algo sh`, hash the client's port as well as its address",
    "sh-fallback": "with `lb_algo sh`, choose another server if the hashed one is unavailable, instead of refusing the client",
    "mh-port": "with `lb_algo mh`, hash the client's port as well as its address",
    "mh-fallback": "with `lb_algo mh`, choose another server if the hashed one is unavailable, instead of refusing the client",
    "flag-1": "first generic IPVS scheduler flag; in IPVS it means `sh-fallback` for sh and `mh-fallback` for mh",
    "flag-2": "second generic IPVS scheduler flag; in IPVS it means `sh-port` for sh and `mh-port` for mh",
    "flag-3": "third generic IPVS scheduler flag; no standard scheduler uses it",
}


def _service_header(cursor: Cursor, fields: Fields) -> None:
    if cursor.peek() == "fwmark":
        cursor.word()
        fields["mark"] = mark(cursor)
    elif cursor.peek() == "group":
        cursor.word()
        fields["group"] = cursor.word("the name of a virtual_server_group")
    else:
        fields["endpoint"] = cursor.endpoint("a virtual server's address")
        if PORT_RANGE.fullmatch(written := cursor.statement.args[cursor.position - 1]):
            hint = f"put the line '{fields['endpoint'].address} {written}' in a group, and use: virtual_server group NAME"
            cursor.report(Severity.NOTE, "a port range requires a virtual_server_group", hint)
    if cursor.has_more():  # published files have ``dev eth0`` here
        message = f"'{' '.join(cursor.rest())}' at the end of the virtual_server line is ignored"
        cursor.warn(message, "set the interface on the VIP in virtual_ipaddress", word=3)


def _quorum(cursor: Cursor) -> int:
    try:
        value = cursor.integer(0, MAX_UINT, "a quorum")
    except Rejected:
        return 1  # as in keepalived, even after an earlier valid quorum line
    if value == 0:
        cursor.warn("quorum 0 could never be lost: 1 is used", "write quorum 1")
    return max(1, value)


def _flag_name(cursor: Cursor) -> str:
    return str(cursor.statement.keyword)


def _scheduler_flag(name: str) -> Keyword[str]:
    """Declare a scheduler flag. A flag of a specific scheduler applies only after its ``lb_algo`` line."""
    scheduler = name.partition("-")[0]
    prerequisite = ("lb_algo", scheduler) if scheduler in ALGORITHMS else None
    return Keyword(
        name, Argument(_flag_name), _SCHEDULER_FLAGS[name], sets="scheduler_flags", repeat=Repeat.EACH, prerequisite=prerequisite
    )


_HAPROXY_ALGORITHMS: Final = {
    "roundrobin": "wrr, or rr without weights",
    "static-rr": "wrr, or rr without weights",
    "leastconn": "wlc, or lc without weights",
    "source": "mh or sh, which hash the client's address",
}
"""The algorithms of HAProxy's ``balance``, each with the closest schedulers."""


def _scheduler(cursor: Cursor) -> str:
    if (word := cursor.peek()) in _HAPROXY_ALGORITHMS:
        cursor.word("a scheduler")
        raise cursor.reject(f"'{word}' is not a scheduler", f"write {_HAPROXY_ALGORITHMS[word]}")
    return cursor.choice(tuple(ALGORITHMS), "a scheduler")


_SCHEDULER: Final = Argument(_scheduler, "WORD", "", " ".join(ALGORITHMS))
SERVICE_NAME: Final = Keyword(
    "name",
    _NAME,
    "unique name that is shown beside the virtual server's address, and that commands accept in its place",
    target="display_name",
)
SCHEDULER: Final = Keyword(
    "lb_algo",
    _SCHEDULER,
    "scheduler that selects the real server for each new connection; "
    + "; ".join(f"`{name}`: {algorithm.description}" for name, algorithm in ALGORITHMS.items()),
    target="scheduler",
)
KIND: Final = Keyword(
    "lb_kind",
    METHOD_ARGUMENT,
    f"forwarding method for the real servers; {_METHODS} (not in keepalived)",
    default=Method(),
    role=Role.FORWARDING,
)
PROTOCOL: Final = Keyword(
    "protocol",
    choice(("TCP", "UDP", "SCTP"), "a protocol", any_case=True),
    "transport protocol of the service; SCTP requires the ipvs data plane",
    default="UDP",
)
ONE_PACKET: Final = Keyword(
    "ops", flag(), "one-packet scheduling: schedule each UDP datagram separately, without a connection entry", target="one_packet"
)
IP_FAMILY: Final = Keyword(
    "ip_family",
    choice(("inet", "inet6"), "an IP version"),
    "IP version of a firewall-mark service; `inet`: IPv4; `inet6`: IPv6",
    default_text="the IP version of the real servers",
)
LOCAL_GROUP: Final = Keyword(
    "laddr_group_name",
    text("the name of a local_address_group"),
    "local_address_group that supplies the source addresses for FULLNAT",
    default_text="the node's own address",
)
QUORUM: Final = Keyword(
    "quorum", Argument(_quorum, "N", "", "1..2³²-1"), "total weight of live real servers that the service needs to be up"
)
HYSTERESIS: Final = Keyword(
    "hysteresis",
    integer(0, MAX_UINT, "a number"),
    "margin around `quorum` that prevents flapping: quorum is lost below quorum - N, and regained at quorum + N",
)
SORRY_SERVER: Final = Keyword(
    "sorry_server", Argument(lambda cursor: cursor.endpoint("a sorry server's address"), "ADDRESS [PORT]"), "fallback server that receives the traffic while the service has no quorum", role=Role.ENDPOINT
)  # fmt: skip
SORRY_METHOD: Final = Keyword(
    "sorry_server_lvs_method", METHOD_ARGUMENT, f"forwarding method for the sorry server; {_METHODS}", default_text="the value of `lb_kind`", prerequisite=("sorry_server", ""), role=Role.FORWARDING
)  # fmt: skip
HA_SUSPEND: Final = Keyword("ha_suspend", flag(), "run the health checks only while this node has the virtual server's address")
PASSIVE_CHECK: Final = Keyword(
    "passive_check",
    boolean(),
    "run the health checks of a real server at once when TCP handshakes with it fail, at most once in five seconds; `extensions off` changes the default to off",
)
RESET_CONNECTIONS: Final = Keyword(
    "reset_connections",
    boolean(),
    "reset both ends of the TCP connections of a server that fails or is removed, and the clients of connections that are lost in a reboot, a failover or an idle timeout, so that waiting clients reconnect",
    default_text="off, except that a database check, `single_writer` or `backup_real_server` resets the connections of a failed server",
)
MAX_UNAVAILABLE: Final = Keyword(
    "max_unavailable",
    PERCENT,
    "maximum share of the real servers that failed checks may take out of service; further failed servers stay in service",
    default_text="100%",
)
MAX_LEAVING: Final = Keyword(
    "max_leaving",
    PERCENT,
    "maximum share of the discovered servers that a source may remove within five minutes, in one answer or in several; "
    "a larger removal is held back for at least five minutes",
    default_text="{}; 100% if all sources are `kubernetes`",
)
REAL_SERVERS: Final = repeated_block(
    REAL_SERVER,
    "backend server of the virtual server; with `*` as the address, the template for all servers that `discover` finds",
    role=Role.ENDPOINT,
)
BACKUP_SERVERS: Final[Keyword[Any]] = Keyword(
    "backup_real_server",
    in_braces(REAL_SERVER),
    "health-checked server that receives traffic only after the primary servers have failed; it has the keywords of "
    "`real_server`",
    repeat=Repeat.EACH,
    sets=REAL_SERVERS.name,
)
FAILOVER_KEYWORDS: Final[tuple[Keyword[Any], ...]] = (
    Keyword("failover_threshold", integer(1, 100, "a percentage"), "percentage of the primary servers, by count, that must have failed for the backup servers to replace them"),
    Keyword("failover_up", script(), "script to run when the backup servers take over", repeat=Repeat.FIRST),
    Keyword("failover_down", script(), "script to run when the backup servers are no longer used", repeat=Repeat.FIRST),
)  # fmt: skip
SINGLE_WRITER: Final = Keyword(
    "single_writer",
    flag(),
    "expect exactly one real server to pass its checks, such as the primary of a database, and never send connections to two",
)
SCHEDULER_FLAGS: Final = tuple(map(_scheduler_flag, _SCHEDULER_FLAGS))

_SERVICE_KEYWORDS: tuple[Keyword[Any], ...] = (
    SERVICE_NAME,
    SCHEDULER,
    Keyword("lvs_sched", _SCHEDULER, "synonym of `lb_algo`: the scheduler that selects the real server for each new connection", sets="lb_algo"),
    KIND,
    Keyword("lvs_method", METHOD_ARGUMENT, "synonym of `lb_kind`: the forwarding method for the real servers", sets="lb_kind"),
    *SCHEDULER_FLAGS,
    PROTOCOL,
    ONE_PACKET,
    Keyword("refuse_with", words_for({"icmp": False, "reset": True}, "a rejection method"), "response to a client when no server is available; `icmp`: an ICMP error; `reset`: a TCP reset", target="refuses_by_reset"),
    *FLOOD_PROTECTION_KEYWORDS,
    IP_FAMILY,
    LOCAL_GROUP,
    PERSISTENCE,
    GRANULARITY,
    ENGINE,
    Keyword("delay_loop", DELAY_LOOP, "interval between health checks", target="delay_loop_s", role=Role.INTERVAL),
    Keyword("retry", integer(1, MAX_UINT, "a count", lenient=False), "number of retries after a failed health check before the server is taken out of service", default_text="depends on the check type"),
    Keyword("delay_before_retry", DELAY, "delay between a failed health check and its retry", default_text="depends on the check type"),
    Keyword("rise", RISE.argument, RISE.help),
    Keyword("warmup", DELAY, "maximum random delay before the first health check", role=Role.INTERVAL),
    Keyword("connect_timeout", CONNECT_TIMEOUT, "time after which a health check without a response fails", default=5.0),
    Keyword("virtualhost", host_name("a host name"), "Host header of the HTTP_GET and SSL_GET checks of all real servers"),
    Keyword("alpha", flag(), "keep the real servers out of service at startup until their checks have passed"),
    Keyword("inhibit_on_failure", flag(), "when a health check fails, set the server's weight to 0 instead of removing it, so that it keeps its connections"),
    Keyword("weight", integer(1, MAX_WEIGHT, "a weight"), "default weight of the real servers"),
    Keyword("proxy_protocol", PROXY_PROTOCOL, "PROXY protocol header to send to the real servers, but not the sorry server (proxy data plane); `v1`: text; `v2`: binary; `off`: none"),
    Keyword("smtp_alert", boolean(), "send an email when the service gains or loses quorum", inherits=("global_defs.smtp_alert_checker", "global_defs.smtp_alert")),
    Keyword("omega", flag(), "run the notify_down and quorum_down scripts at shutdown"),
    QUORUM,
    HYSTERESIS,
    Keyword("quorum_up", script(), "script to run when the service gains quorum", repeat=Repeat.FIRST),
    Keyword("quorum_down", script(), "script to run when the service loses quorum", repeat=Repeat.FIRST),
    SORRY_SERVER,
    Keyword("sorry_server_inhibit", flag(), "while the service has quorum, keep the sorry server at weight 0 instead of removing it", prerequisite=("sorry_server", "")),
    SORRY_METHOD,
    HA_SUSPEND,
    Keyword("slow_start", DELAY, "time over which the weight of a real server ramps up when it enters service"),
    PASSIVE_CHECK,
    RESET_CONNECTIONS,
    MAX_UNAVAILABLE,
    DISCOVER,
    MAX_LEAVING,
    Keyword("wait_for_checks", flag(), "accept no connections for a new service until each of its health checks has a result"),
    Keyword("separate_ports", flag(), "make each port of a port range a separate service on the ebpf data plane, with its own scheduling, persistence, limits and counters"),
    SNMP_NAME,
    SINGLE_WRITER,
    REAL_SERVERS,
    BACKUP_SERVERS,
    *check_keywords("health check of each server that has none of its own; such a server needs no braces", is_repairable=False),
    *FAILOVER_KEYWORDS,
    *SERVICE_KEYWORDS,
)  # fmt: skip

VIRTUAL_SERVER: Final = Block(
    "virtual_server",
    _SERVICE_KEYWORDS,
    (VirtualServer, FloodProtectionSettings, Discovery),
    header=_service_header,
    syntax="ADDRESS [PORT] | fwmark N | group NAME",
)


SERVICES: Final = repeated_block(
    VIRTUAL_SERVER,
    "load-balanced service: an address and port, firewall mark or group, with its real servers",
    role=Role.ENDPOINT,
)
