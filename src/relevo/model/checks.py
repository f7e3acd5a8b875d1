"""Health checks of real servers, with inheritance resolved (virtual server → real server → checker).

Example: request a URL every ten seconds.

    virtual_server 192.0.2.80 80 {
        protocol TCP
        delay_loop 10
        real_server 10.0.0.1 80 {
            HTTP_GET {
                url {
                    path /health
                    status_code 200
                }
            }
        }
    }

A new type of network check is one subclass of ``NetworkCheck`` here, and one module in ``probes``. Its keywords, their reference,
its serialisation and its trial in ``relevo plan`` derive from the class. Only a type with irregular syntax, as most of
keepalived's have, also needs a parser in ``config/services/checkers``.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import reduce
from operator import or_
from typing import TYPE_CHECKING, ClassVar, Final, NamedTuple

import msgspec

from relevo.model.endpoint import Endpoint, Protocol
from relevo.model.script import Script
from relevo.model.secret import Secret
from relevo.model.tracker_kinds import TrackerKind

SUCCESS: Final = (200, 299)
"""HTTP status codes that pass by default (RFC 9110 §15.3)."""
BANNING_PORTS: Final = {22: "PerSourcePenalties", 3306: "max_connect_errors"}
"""Ports of servers that by default ban clients that disconnect without logging in, with the name of the responsible setting:
OpenSSH 9.8 and later (sshd_config(5)), MySQL and MariaDB.
"""


class CheckTiming(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The schedule and failure tolerance of a check (keepalived.conf(5), "real server checkers").

    A server is taken out of service after ``retry`` + 1 failures, ``delay_before_retry_s`` apart, and returns after ``rise``
    consecutive successes. ``warmup_s`` limits the random delay before the first check. With ``log_all_failures``, every failure
    is logged, not only the first and last of a series.
    """

    delay_loop_s: float
    retry: int
    delay_before_retry_s: float
    warmup_s: float
    alpha: bool
    log_all_failures: bool = False
    rise: int = 1
    needs_result: bool = False
    """Whether the server is not known to suit the service before the first result: it needs a ``role``, or was discovered.
    The check then starts as down, as with ``alpha``, but runs without a delay."""

    @property
    def starts_down(self) -> bool:
        return self.alpha or self.needs_result

    def detection_time_s(self, limit_s: float) -> float:
        """Return the maximum time in seconds to mark an unresponsive server down, given a timeout of ``limit_s``."""
        return self.delay_loop_s + limit_s + self.retry * (self.delay_before_retry_s + limit_s)


class Setting(NamedTuple):
    """A keyword that sets the check's field of the same name. ``value`` describes its argument; a switch has none."""

    name: str
    help: str
    value: str = ""
    choices: tuple[str, ...] = ()
    required: bool = False
    secret: bool = False
    """Whether the field is a ``Secret``. A second keyword, with the suffix ``_file``, then reads it from a file."""
    default_text: str = ""


class AnyCheck(msgspec.Struct, frozen=True, kw_only=True):
    """Base class with the properties that all checks provide."""

    @property
    def name(self) -> str:
        """Keyword of the checker: the tag of its type."""
        return str(self.__struct_config__.tag)

    @property
    def attempt(self) -> str:
        """The check's description in keepalived's log lines: ``TCP connection to [10.0.0.1]:tcp:80 failed``."""
        return self.name

    @property
    def limit_s(self) -> float:
        """Maximum duration of the check; 0 if it completes immediately."""
        return 0.0

    @property
    def secrets(self) -> tuple[Secret, ...]:
        """The configured data that the check sends, and that no output may show."""
        return ()

    @property
    def regexes(self) -> tuple[tuple[str, tuple[str, ...]], ...]:
        """The check's PCRE2 patterns, each with its options."""
        return ()

    @property
    def may_select_primary(self) -> bool:
        """Whether the check may be meant to pass only on the primary of a database."""
        return False


class NetworkCheck(AnyCheck, frozen=True, kw_only=True, gc=False):
    """Base class of checks that connect over the network.

    A check connects to ``connect``, optionally from ``bind`` and through the interface ``device``, with the firewall mark
    ``fwmark`` (0: none). It first sends a header of version ``proxy_protocol`` (0: none). ``connect_timeout_s`` limits the
    time to connect, and each wait for the server after that.
    """

    transport: ClassVar[Protocol | None] = Protocol.TCP
    """The protocol with which the check reaches the port of ``connect``; ``None`` if it uses no port."""
    probe: ClassVar[str]
    """The module in ``probes`` that implements the protocol."""
    libraries: ClassVar[tuple[str, ...]] = ()
    """The optional packages that this module needs. With any, it is imported only if the type is configured."""
    summary: ClassVar[str] = ""
    """The description in the keyword reference. If it is set, the type's block is generated from ``settings``."""
    settings: ClassVar[tuple[Setting, ...]] = ()

    timing: CheckTiming
    connect: Endpoint
    connect_timeout_s: float
    bind: Endpoint | None = None
    device: str = ""
    fwmark: int = 0
    proxy_protocol: int = 0

    @property
    def limit_s(self) -> float:
        return self.connect_timeout_s

    @property
    def target(self) -> str:
        return str(self.connect)


class TlsCheck(NetworkCheck, frozen=True, kw_only=True):
    """Base class of checks that can use TLS."""

    settings: ClassVar[tuple[Setting, ...]] = (
        Setting("tls", "connect with TLS", default_text="{}; on with `verify` or `sni_name`"),
        Setting(
            "verify", "verify the certificate, and that it matches any `sni_name`", default_text="{}; on with `SSL { ca … }`"
        ),
        Setting("sni_name", "host name to send in the TLS handshake (SNI)", "a name", default_text="none"),
    )
    tls: bool = False
    sni_name: str = ""
    verify: bool = False


class TcpStep(msgspec.Struct, frozen=True):
    """One step of a TCP check, with one field set: data to ``send``, or text or a PCRE2 pattern that the reply must contain."""

    regex_options: ClassVar = ("multiline",)

    send: Secret | None = None
    expect: str = ""
    regex: str = ""


class TcpCheck(TlsCheck, frozen=True, kw_only=True, tag="TCP_CHECK"):
    """Up when a TCP connection to ``connect`` opens, and any ``steps`` complete, within ``connect_timeout_s``.

    With ``half_open``, the server application never sees the connection. ``None`` selects that for servers that ban clients,
    if their clients have the address of this node.
    """

    probe = "tcp"
    steps: tuple[TcpStep, ...] = ()
    half_open: bool | None = None

    @property
    def secrets(self) -> tuple[Secret, ...]:
        return tuple(step.send for step in self.steps if step.send)

    @property
    def regexes(self) -> tuple[tuple[str, tuple[str, ...]], ...]:
        return tuple((step.regex, step.regex_options) for step in self.steps if step.regex)

    @property
    def attempt(self) -> str:
        return "TCP connection"


REGEX_OPTIONS: Final = (
    "allow_empty_class", "alt_bsux", "auto_callout", "caseless", "dollar_endonly", "dotall", "dupnames", "extended", "firstline",
    "match_unset_backref", "multiline", "never_ucp", "never_utf", "no_auto_capture", "no_auto_possess", "no_dotstar_anchor",
    "no_start_optimize", "ucp", "ungreedy", "utf", "never_backslash_c", "alt_circumflex", "alt_verbnames", "use_offset_limit",
)  # fmt: skip
"""Options of PCRE2, in the order of their bits (pcre2.h)."""


class Header(msgspec.Struct, frozen=True):
    """A header of an HTTP request."""

    name: str
    value: Secret


class Url(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """One URL that an HTTP check requests.

    ``status_codes`` are inclusive ranges; ``digest`` is the MD5 of the body in lower-case hexadecimal, or empty. The body must
    match the PCRE2 pattern ``regex`` (with ``regex_no_match``: must not match) at or after byte ``regex_min_offset``. The match
    must start before ``regex_max_offset``, unless that is 0. ``regex_options`` are pcre2api(3) option names in lower case.
    ``regex_stack`` is the maximum size in bytes of keepalived's stack for the search, or 0.
    """

    path: str
    status_codes: tuple[tuple[int, int], ...] = ()
    digest: str = ""
    virtualhost: str = ""
    regex: str = ""
    regex_options: tuple[str, ...] = ()
    regex_no_match: bool = False
    regex_min_offset: int = 0
    regex_max_offset: int = 0
    regex_stack: int = 0
    tls_compliant: bool = False
    method: str = "GET"
    headers: tuple[Header, ...] = ()
    body: Secret | None = None

    @property
    def is_absolute(self) -> bool:
        """Whether ``path`` is an absolute path or a complete URL, which every server must accept (RFC 9112 §3.2)."""
        return self.path.lower().startswith(("/", "http://", "https://"))


class HttpCheck(TlsCheck, frozen=True, kw_only=True, tag="HTTP_GET"):
    """Up when every URL returns the expected response. With ``tls`` (SSL_GET), TLS is used, with ``sni_name`` as SNI if set.

    ``enable_sni`` without a name sends the request's host name. With ``verify``, the certificate must be valid and must match the
    SNI or request host name, if there is one. With ``tls_compliant`` here or in a URL, TLS ends with a close_notify alert.
    """

    probe = "http"
    urls: tuple[Url, ...]
    enable_sni: bool = False
    tls_compliant: bool = False
    http_protocol: str = "1.0"
    virtualhost: str = ""

    @property
    def name(self) -> str:
        return "SSL_GET" if self.tls else "HTTP_GET"

    @property
    def secrets(self) -> tuple[Secret, ...]:
        return tuple(data for url in self.urls for data in (*(header.value for header in url.headers), url.body) if data)

    @property
    def regexes(self) -> tuple[tuple[str, tuple[str, ...]], ...]:
        return tuple((url.regex, url.regex_options) for url in self.urls if url.regex)


class SmtpCheck(NetworkCheck, frozen=True, kw_only=True, tag="SMTP_CHECK"):
    """Up when a mail server sends its greeting, accepts HELO with ``helo_name``, and replies to QUIT."""

    probe = "smtp"
    helo_name: str = "smtpchecker.keepalived.org"


RECORD_TYPES: Final = {
    "A": 1, "NS": 2, "CNAME": 5, "SOA": 6, "MX": 15, "TXT": 16, "AAAA": 28, "RRSIG": 46, "DNSKEY": 48,
}  # fmt: skip
"""DNS record types that can be queried, by name."""


class DnsCheck(NetworkCheck, frozen=True, kw_only=True, tag="DNS_CHECK"):
    """Up when a name server answers a query for records of ``domain`` without an error; ``record_type`` is IANA's number."""

    transport = Protocol.UDP
    probe = "dns"
    domain: str = "."
    record_type: int = RECORD_TYPES["SOA"]


class UdpCheck(NetworkCheck, frozen=True, kw_only=True, tag="UDP_CHECK"):
    """Up unless a datagram with ``payload`` is refused; with ``require_reply``, up only if the expected reply arrives.

    Bits that are set in ``ignored`` are not compared with ``reply``. The length is checked only if a reply is configured.
    """

    transport = Protocol.UDP
    probe = "udp"
    payload: bytes = bytes(range(32))
    require_reply: bool = False
    reply: bytes = b""
    ignored: bytes = b""
    min_reply_length: int = 0
    max_reply_length: int = 255

    @property
    def attempt(self) -> str:
        return "UDP connection"


class PingCheck(NetworkCheck, frozen=True, kw_only=True, tag="PING_CHECK"):
    """Up when the server answers an ICMP echo request."""

    transport = None
    probe = "ping"
    summary = "health check that passes if the server answers an ICMP echo request"

    @property
    def attempt(self) -> str:
        return "ICMP connection"


class AgentCheck(NetworkCheck, frozen=True, kw_only=True, tag="AGENT_CHECK"):
    """An agent on the server reports the server's status and weight. If the agent does not respond, nothing changes.

    The line ``send`` is sent to the agent, unless it is empty.
    """

    probe = "agent"
    send: str = ""


PRIMARY, REPLICA, SYNCED = "primary", "replica", "synced"
_USER: Final = Setting("user", "account with which the check logs in", "a name", required=True)
_PASSWORD: Final = Setting("password", "password with which the check logs in", "a password", secret=True, default_text="none")
_DATABASE: Final = Setting("database", "database to which the check connects", "a name")
_QUERY: Final = Setting(
    "query", "SQL query whose first value must not be false, off, no, 0, empty or NULL", "a query", default_text="none"
)


def _role(meaning: str, *others: str) -> Setting:
    return Setting(
        "role", f"role that the server must have, {meaning}", "a role", (PRIMARY, REPLICA, *others), default_text="any"
    )


PAUSE_TEST_SHARE: Final = 0.25
"""The part of ``connect_timeout`` that a check may take in addition, to distinguish a paused server from a hung one."""


class DatabaseCheck(TlsCheck, frozen=True, kw_only=True):
    """Base class of checks that log in to a database, which must have ``role`` unless that is empty."""

    has_pause_test: ClassVar[bool] = False
    """Whether a timeout may be followed by a request to which a paused server replies."""

    user: str = ""
    password: Secret | None = None
    role: str = ""

    @property
    def secrets(self) -> tuple[Secret, ...]:
        return (self.password,) if self.password else ()

    @property
    def limit_s(self) -> float:
        return self.connect_timeout_s * (1 + PAUSE_TEST_SHARE) if self.has_pause_test else self.connect_timeout_s

    @property
    def may_select_primary(self) -> bool:
        return self.role == PRIMARY


class SqlCheck(DatabaseCheck, frozen=True, kw_only=True):
    """Base class of database checks that can also require a true result of ``query``."""

    settings = (*TlsCheck.settings, _USER, _PASSWORD, _DATABASE, _QUERY)
    database: str = ""
    query: str = ""


class PgsqlCheck(SqlCheck, frozen=True, kw_only=True, tag="PGSQL_CHECK"):
    probe = "pgsql"
    libraries = ("pg8000",)
    has_pause_test = True
    summary = "health check that logs in to PostgreSQL, and can require a role or the result of a query"
    settings = (*SqlCheck.settings, _role("according to `pg_is_in_recovery()`"))
    database: str = "postgres"


class MysqlCheck(SqlCheck, frozen=True, kw_only=True, tag="MYSQL_CHECK"):
    probe = "mysql"
    libraries = ("pymysql", "cryptography")
    summary = "health check that logs in to MySQL or MariaDB, and can require a role or the result of a query"
    settings = (*SqlCheck.settings, _role("according to `read_only`; `synced` requires a synced, writable Galera node", SYNCED))


class RedisCheck(DatabaseCheck, frozen=True, kw_only=True, tag="REDIS_CHECK"):
    probe = "redis"
    has_pause_test = True
    summary = "health check that logs in to Redis or Valkey and sends PING, and can require a role"
    settings = (
        *TlsCheck.settings,
        Setting("user", "ACL user with which the check logs in", "a name", default_text="the default user"),
        _PASSWORD,
        _role("according to `INFO`"),
    )


class MiscCheck(AnyCheck, frozen=True, kw_only=True, tag="MISC_CHECK"):
    """Up when ``script`` exits with status 0 within ``timeout_s``.

    With ``dynamic``, an exit status of 2 or more sets the server's weight to the status minus 2.
    """

    timing: CheckTiming
    script: Script
    timeout_s: float
    dynamic: bool = False
    user_optional: bool = False
    """Whether the script's user and group are ignored if either does not exist, because the words may be unquoted arguments."""

    @property
    def attempt(self) -> str:
        return f"Misc check by [{self.script.argv[0]}]"

    @property
    def limit_s(self) -> float:
        return self.timeout_s

    @property
    def target(self) -> str:
        return self.script.argv[0]

    @property
    def may_select_primary(self) -> bool:
        return True


FAULT_WEIGHT: Final = -(2**31)
"""A server is taken out of service if a file's value times the weight is at or below this value."""


class FileCheck(AnyCheck, frozen=True, kw_only=True, tag="FILE_CHECK"):
    """The value in ``track_file`` times ``weight`` is added to the server's weight, or subtracted with ``reverse``.

    With weight 0, the server is down while the value is non-zero (with ``reverse``: zero). The value is evaluated on each change.
    """

    track_file: str
    weight: int = 1
    reverse: bool = False

    @property
    def attempt(self) -> str:
        return f"File check by {self.track_file}"

    @property
    def target(self) -> str:
        return self.track_file

    @property
    def source(self) -> tuple[TrackerKind, str]:
        """The tracker that provides the result."""
        return TrackerKind.FILE, self.track_file

    @property
    def timing(self) -> CheckTiming:
        return EVENT_DRIVEN


class BfdCheck(AnyCheck, frozen=True, kw_only=True, tag="BFD_CHECK"):
    """The server is up while the BFD ``session`` is."""

    session: str
    alpha: bool

    @property
    def attempt(self) -> str:
        return f"BFD check by {self.session}"

    @property
    def target(self) -> str:
        return self.session

    @property
    def source(self) -> tuple[TrackerKind, str]:
        """The tracker that provides the result."""
        return TrackerKind.BFD, self.session

    @property
    def timing(self) -> CheckTiming:
        return msgspec.structs.replace(EVENT_DRIVEN, alpha=self.alpha)


EVENT_DRIVEN: Final = CheckTiming(delay_loop_s=0.0, retry=0, delay_before_retry_s=0.0, warmup_s=0.0, alpha=False)


def _tagged_subclasses(base: type[NetworkCheck]) -> Iterator[type[NetworkCheck]]:
    for kind in base.__subclasses__():
        yield from (kind,) if kind.__struct_config__.tag else _tagged_subclasses(kind)


PROBE_TYPES: Final = tuple(_tagged_subclasses(NetworkCheck))
"""The types of checks that probe the server over the network."""
if TYPE_CHECKING:
    ProbeCheck = NetworkCheck
else:
    ProbeCheck = reduce(or_, PROBE_TYPES)  # msgspec decodes a subclass only as a member of a union
TrackerCheck = FileCheck | BfdCheck
"""The checks whose results are the values of trackers."""
Check = ProbeCheck | MiscCheck | TrackerCheck
"""Every kind of check."""
