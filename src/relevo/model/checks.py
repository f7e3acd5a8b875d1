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
from typing import TYPE_CHECKING, ClassVar, Final

import msgspec

from relevo.model.endpoint import Endpoint, Protocol
from relevo.model.script import Script
from relevo.model.trackers import TrackerKind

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

    def detection_time_s(self, limit_s: float) -> float:
        """Return the maximum time in seconds to mark an unresponsive server down, given a timeout of ``limit_s``."""
        return self.delay_loop_s + limit_s + self.retry * (self.delay_before_retry_s + limit_s)


class Setting(msgspec.Struct, frozen=True):
    """A keyword that sets the check's field of the same name. ``value`` describes its argument; a switch has none."""

    name: str
    help: str
    value: str = ""
    choices: tuple[str, ...] = ()
    required: bool = False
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
    summary: ClassVar[str] = ""
    """The description in the keyword reference. If it is set, the type's block is generated from ``settings``."""
    settings: ClassVar[tuple[Setting, ...]] = ()
    in_keepalived: ClassVar[bool] = False
    """Whether keepalived has the generated block too."""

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


class TcpCheck(NetworkCheck, frozen=True, kw_only=True, tag="TCP_CHECK"):
    """Up when a TCP connection to ``connect`` opens within ``connect_timeout_s``."""

    probe = "tcp"

    @property
    def attempt(self) -> str:
        return "TCP connection"


REGEX_OPTIONS: Final = (
    "allow_empty_class", "alt_bsux", "auto_callout", "caseless", "dollar_endonly", "dotall", "dupnames", "extended", "firstline",
    "match_unset_backref", "multiline", "never_ucp", "never_utf", "no_auto_capture", "no_auto_possess", "no_dotstar_anchor",
    "no_start_optimize", "ucp", "ungreedy", "utf", "never_backslash_c", "alt_circumflex", "alt_verbnames", "use_offset_limit",
)  # fmt: skip
"""Options of PCRE2, in the order of their bits (pcre2.h)."""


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


class HttpCheck(NetworkCheck, frozen=True, kw_only=True, tag="HTTP_GET"):
    """Up when every URL returns the expected response. With ``tls`` (SSL_GET), TLS is used, with ``sni_name`` as SNI if set.

    ``enable_sni`` without a name sends the request's host name. With ``verify``, the certificate must be valid and must match the
    SNI or request host name, if there is one. With ``tls_compliant`` here or in a URL, TLS ends with a close_notify alert.
    """

    probe = "http"
    urls: tuple[Url, ...]
    tls: bool = False
    enable_sni: bool = False
    sni_name: str = ""
    verify: bool = False
    tls_compliant: bool = False
    http_protocol: str = "1.0"
    virtualhost: str = ""

    @property
    def name(self) -> str:
        return "SSL_GET" if self.tls else "HTTP_GET"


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
    in_keepalived = True

    @property
    def attempt(self) -> str:
        return "ICMP connection"


class AgentCheck(NetworkCheck, frozen=True, kw_only=True, tag="AGENT_CHECK"):
    """An agent on the server reports the server's status and weight. If the agent does not respond, nothing changes.

    The line ``send`` is sent to the agent, unless it is empty.
    """

    probe = "agent"
    send: str = ""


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
