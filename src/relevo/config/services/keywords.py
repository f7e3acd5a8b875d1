"""``virtual_server`` and ``real_server``: the words of load balancing.

Each block is a table of ``Keyword`` rows. Larger topics have modules beside this one: ``forwarding``, ``persistence``, ``shield``,
``groups``, ``discovery``, and ``checkers`` for the kinds of checks. ``assembly`` and ``servers`` build the model from the values.

A setting of checks may stand in ``virtual_server``, ``real_server`` or the check itself, and the nearest one counts.
"""

from __future__ import annotations

from typing import Any, Final

from relevo.config.language.arguments import (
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
from relevo.config.language.cursor import Cursor, Rejected, is_decimal
from relevo.config.language.evaluate import in_braces
from relevo.config.language.fields import Fields
from relevo.config.language.no_effect_keywords import SERVICE_ROWS, unneeded
from relevo.config.language.registry import OURS, Again, Block, Keyword
from relevo.config.services.checkers import KINDS
from relevo.config.services.checks import CHECKS, CONNECT_TIMEOUT, DELAY, DELAY_LOOP
from relevo.config.services.discovery import DISCOVER
from relevo.config.services.flood_protection import SHIELD_ROWS
from relevo.config.services.forwarding import METHOD_ARGUMENT, Method
from relevo.config.services.groups import PORT_RANGE, mark
from relevo.config.services.persistence import GRANULARITY, PERSISTENCE
from relevo.config.text.diagnostics import Severity
from relevo.model import Endpoint, RealServer, Shield, VirtualServer
from relevo.model.discovery import ANY, Discovery

MAX_WEIGHT: Final = 2**31 - 1
"""keepalived's limit: weights in IPVS are signed integers."""


def _percent(cursor: Cursor) -> int:
    word = cursor.word("a percentage")
    number = word.removesuffix("%")
    if not (word.endswith("%") and is_decimal(number, 100) and int(number)):
        raise cursor.reject(f"'{word}' is not a percentage from 1% to 100%", "write 50%")
    return int(number)


PROXY_PROTOCOL: Final = words_for({"v1": 1, "v2": 2, "off": 0}, "a PROXY protocol version", "VERSION")
PERCENT: Final = Argument(_percent, "N%", "", "1%..100%", written="{}%".format)


def _inherited(name: str, argument: Argument[Any], help_text: str, **more: Any) -> Keyword[Any]:
    """Make a row of ``real_server`` whose value is that of its ``virtual_server`` where it is not given."""
    return Keyword(name, argument, help_text, inherits=(f"virtual_server.{name}",), **more)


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


def _server_head(cursor: Cursor, fields: Fields) -> None:
    if ANY.address in cursor.statement.args[:1]:  # the template for all servers that ``discover`` finds
        cursor.word()
        fields["endpoint"] = Endpoint(ANY.address, cursor.port() if cursor.more() else 0)
        return
    fields["endpoint"] = cursor.endpoint("a real server's address")


def endpoint_of(fields: Fields) -> Endpoint:
    """Return the address and port after the keyword of a block."""
    endpoint: Endpoint = fields["endpoint"]
    return endpoint


WEIGHT: Final[Keyword[int]] = _inherited("weight", integer(0, MAX_WEIGHT, "a weight"), "share of new connections; 0 takes none")
METHOD: Final[Keyword[Method]] = Keyword(
    "lvs_method", METHOD_ARGUMENT, "how packets reach this server", inherits=("virtual_server.lb_kind",)
)
UTHRESHOLD: Final = Keyword(
    "uthreshold",
    integer(0, MAX_UINT, "a threshold"),
    "connections above which the server is skipped; 0: no limit",
    target="upper_threshold",
)
LTHRESHOLD: Final = Keyword(
    "lthreshold", integer(0, MAX_UINT, "a threshold"), "connections below which it is used again", target="lower_threshold"
)
SLOW_START: Final = _inherited(
    "slow_start",
    DELAY,
    "how long the weight of a server grows that comes into service",
    target="slow_start_s",
    default_text="off",
    since=OURS,
)

REAL_SERVER: Final = Block(
    "real_server",
    (
        WEIGHT,
        METHOD,
        _inherited("inhibit_on_failure", boolean(), "weight 0 rather than removal when a check fails"),
        _inherited("virtualhost", host_name("a host name"), "Host header of HTTP checks"),
        _inherited("alpha", boolean(), "out of service until a check succeeds"),
        _inherited("retry", integer(1, MAX_UINT, "a count", lenient=False), "failures tolerated before leaving service", default_text="that of the checker"),
        _inherited("delay_before_retry", DELAY, "wait before a retry", default_text="that of the checker"),
        _inherited("warmup", DELAY, "longest random delay of the first check"),
        _inherited("connect_timeout", CONNECT_TIMEOUT, "time limit of a check's connection"),
        _inherited("delay_loop", DELAY_LOOP, "interval of the checks"),
        _inherited("proxy_protocol", PROXY_PROTOCOL, "PROXY header sent to the server", since=OURS),
        Keyword("smtp_alert", boolean(), "mail transitions", inherits=("global_defs.smtp_alert_checker", "global_defs.smtp_alert")),
        SLOW_START,
        UTHRESHOLD,
        LTHRESHOLD,
        Keyword("notify_up", script(), "script run when the server comes up", again=Again.FIRST),
        Keyword("notify_down", script(), "script run when the server goes down", again=Again.FIRST),
        unneeded("snmp_name", text("a name"), "name in the SNMP MIB", "there is no SNMP agent"),
        *(Keyword(kind.name, in_braces(kind.block), kind.help, sets=CHECKS, again=Again.EACH, since=kind.since) for kind in KINDS.values()),
    ),
    models=(RealServer,),
    header=_server_head,
    syntax="ADDRESS [PORT]",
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

SCHEDULERS: Final = ("rr", "wrr", "lc", "wlc", "lblc", "lblcr", "sh", "mh", "dh", "fo", "ovf", "sed", "nq", "twos")
"""Those of IPVS, by the names of its modules."""


def _service_head(cursor: Cursor, fields: Fields) -> None:
    if cursor.peek() == "fwmark":
        cursor.word()
        fields["mark"] = mark(cursor)
    elif cursor.peek() == "group":
        cursor.word()
        fields["group"] = cursor.word("the name of a virtual_server_group")
    else:
        fields["endpoint"] = cursor.endpoint("a virtual server's address")
        if PORT_RANGE.fullmatch(written := cursor.statement.args[cursor.position - 1]):
            hint = f"write the line '{fields['endpoint'].address} {written}' there, and here: virtual_server group NAME"
            cursor.report(Severity.NOTE, "a range of ports needs a virtual_server_group", hint)
    if cursor.more():  # published files have ``dev eth0`` here
        message = f"'{' '.join(cursor.rest())}' behind a virtual server is ignored"
        cursor.warn(message, "the interface belongs to the VRRP address", word=3)


def _quorum(cursor: Cursor) -> int:
    try:
        value = cursor.integer(0, MAX_UINT, "a quorum")
    except Rejected:
        return 1  # as keepalived, also where a quorum stands above
    if value == 0:
        cursor.warn("quorum 0 would never be lost: 1 is used", "write quorum 1")
    return max(1, value)


def _flag_name(cursor: Cursor) -> str:
    return str(cursor.statement.keyword)


def _scheduler_flag(name: str) -> Keyword[str]:
    """Make the row of a flag; those of one scheduler count only below its ``lb_algo``."""
    scheduler = name.partition("-")[0]
    below = ("lb_algo", scheduler) if scheduler in SCHEDULERS else None
    return Keyword(name, Argument(_flag_name), "scheduler flag", sets="scheduler_flags", again=Again.EACH, below=below)


_OF_HAPROXY: Final = {
    "roundrobin": "wrr, or rr without weights",
    "static-rr": "wrr, or rr without weights",
    "leastconn": "wlc, or lc without weights",
    "source": "mh or sh, which choose by the client's address",
}
"""What HAProxy's ``balance`` takes, and the nearest schedulers."""


def _scheduler(cursor: Cursor) -> str:
    if (word := cursor.peek()) in _OF_HAPROXY:
        cursor.word("a scheduler")
        raise cursor.reject(f"'{word}' is not a scheduler", f"write {_OF_HAPROXY[word]}")
    return cursor.choice(SCHEDULERS, "a scheduler")


_SCHEDULER: Final = Argument(_scheduler, "WORD", "", " ".join(SCHEDULERS))
SCHEDULER: Final = Keyword("lb_algo", _SCHEDULER, "which server gets the next connection", target="scheduler")
KIND: Final = Keyword("lb_kind", METHOD_ARGUMENT, "how packets reach the servers; FULLNAT is Relevo's", default=Method())
PROTOCOL: Final = Keyword(
    "protocol",
    choice(("TCP", "UDP", "SCTP"), "a protocol", any_case=True),
    "protocol of the clients; SCTP on the ipvs plane alone",
    default="UDP",
)
ONE_PACKET: Final = Keyword("ops", flag(), "UDP: schedule every datagram by itself, without a connection", target="one_packet")
IP_FAMILY: Final = Keyword(
    "ip_family",
    choice(("inet", "inet6"), "an IP version"),
    "IP version of a firewall mark's packets",
    default_text="that of the servers",
)
LOCAL_GROUP: Final = Keyword(
    "laddr_group_name",
    text("the name of a local_address_group"),
    "FULLNAT: where source addresses come from",
    default_text="the director's own",
    since=OURS,
)
QUORUM: Final = Keyword("quorum", Argument(_quorum, "N", "", "1..2³²-1"), "live weight that the service needs to be up")
HYSTERESIS: Final = Keyword("hysteresis", integer(0, MAX_UINT, "a number"), "distance around the quorum")
SORRY_SERVER: Final = Keyword(
    "sorry_server", Argument(lambda cursor: cursor.endpoint("a sorry server's address"), "ADDRESS [PORT]"), "server used when the quorum is lost"
)  # fmt: skip
SORRY_METHOD: Final = Keyword(
    "sorry_server_lvs_method", METHOD_ARGUMENT, "how packets reach the sorry server", default_text="that of `lb_kind`", below=("sorry_server", "")
)  # fmt: skip
HA_SUSPEND: Final = Keyword("ha_suspend", flag(), "check only while the address is on this node")
MAX_UNAVAILABLE: Final = Keyword(
    "max_unavailable",
    PERCENT,
    "share of the servers that failed checks may take out of service; the others stay",
    default_text="100%",
    since=OURS,
)
MAX_LEAVING: Final = Keyword(
    "max_leaving",
    PERCENT,
    "a source that at once leaves out more than this share of the known servers is not believed for five minutes",
    default_text="{}; 100% if all sources are `kubernetes`",
    since=OURS,
)
REAL_SERVERS: Final[Keyword[Any]] = Keyword(
    "real_server",
    in_braces(REAL_SERVER),
    "a server of the pool; `*` instead of the address: all that `discover` finds",
    again=Again.EACH,
)
SCHEDULER_FLAGS: Final = tuple(
    _scheduler_flag(name) for name in ("sh-port", "sh-fallback", "mh-port", "mh-fallback", "flag-1", "flag-2", "flag-3")
)

_SERVICE_ROWS: tuple[Keyword[Any], ...] = (
    SCHEDULER,
    Keyword("lvs_sched", _SCHEDULER, "the same as lb_algo", sets="lb_algo"),
    KIND,
    Keyword("lvs_method", METHOD_ARGUMENT, "the same as lb_kind", sets="lb_kind"),
    *SCHEDULER_FLAGS,
    PROTOCOL,
    ONE_PACKET,
    Keyword("refuse_with", words_for({"icmp": False, "reset": True}, "a refusal"), "answer to clients when there is no server", target="refuses_by_reset", since=OURS),
    *SHIELD_ROWS,
    IP_FAMILY,
    LOCAL_GROUP,
    PERSISTENCE,
    GRANULARITY,
    Keyword("delay_loop", DELAY_LOOP, "interval of the checks", target="delay_loop_s"),
    Keyword("retry", integer(1, MAX_UINT, "a count", lenient=False), "failures tolerated before leaving service", default_text="that of the checker"),
    Keyword("delay_before_retry", DELAY, "wait before a retry", default_text="that of the checker"),
    Keyword("warmup", DELAY, "longest random delay of the first check"),
    Keyword("connect_timeout", CONNECT_TIMEOUT, "time limit of a check's connection", default=5.0),
    Keyword("virtualhost", host_name("a host name"), "Host header of HTTP checks"),
    Keyword("alpha", flag(), "servers are out of service until their checks succeed"),
    Keyword("inhibit_on_failure", flag(), "weight 0 rather than removal when a check fails"),
    Keyword("weight", integer(1, MAX_WEIGHT, "a weight"), "weight of servers without their own"),
    Keyword("proxy_protocol", PROXY_PROTOCOL, "PROXY header sent to the real servers; the sorry server gets none", since=OURS),
    Keyword("smtp_alert", boolean(), "mail changes of the quorum", inherits=("global_defs.smtp_alert_checker", "global_defs.smtp_alert")),
    Keyword("omega", flag(), "run the down-notifiers when stopping"),
    QUORUM,
    HYSTERESIS,
    Keyword("quorum_up", script(), "script run when the quorum is gained", again=Again.FIRST),
    Keyword("quorum_down", script(), "script run when the quorum is lost", again=Again.FIRST),
    SORRY_SERVER,
    Keyword("sorry_server_inhibit", flag(), "keep the sorry server at weight 0 rather than removing it", below=("sorry_server", "")),
    SORRY_METHOD,
    HA_SUSPEND,
    Keyword("slow_start", DELAY, "how long the weight of a server grows that comes into service", since=OURS),
    MAX_UNAVAILABLE,
    DISCOVER,
    MAX_LEAVING,
    Keyword("wait_for_checks", flag(), "no connections before each check has had a result", since=OURS),
    REAL_SERVERS,
    *SERVICE_ROWS,
)  # fmt: skip

VIRTUAL_SERVER: Final = Block(
    "virtual_server",
    _SERVICE_ROWS,
    (VirtualServer, Shield, Discovery),
    header=_service_head,
    syntax="ADDRESS [PORT] | fwmark N | group NAME",
)


SERVICES: Final[Keyword[Any]] = Keyword("virtual_server", in_braces(VIRTUAL_SERVER), "a virtual service", again=Again.EACH)
