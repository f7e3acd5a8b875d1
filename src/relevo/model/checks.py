"""Health checks of real servers, after the cascade virtual server → real server → checker is applied.

A page that is asked for every ten seconds:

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

A new kind of check is a model here, in one of the unions at the end, and a keyword block in ``config/services/checkers``, which
registers itself. One that asks over the network has an exchange in ``probes``; the supervisor runs scripts and reads files.
"""

from __future__ import annotations

from typing import Final

import msgspec

from relevo.model.endpoint import Endpoint
from relevo.model.script import Script
from relevo.model.trackers import TrackerKind

SUCCESS: Final = (200, 299)
"""Status codes of HTTP that pass if the file names none (RFC 9110 §15.3)."""
BANNING: Final = {22: "PerSourcePenalties", 3306: "max_connect_errors"}
"""Ports of servers that by default ban an address whose connections end without a login, with the name of that setting: OpenSSH
from 9.8 on (sshd_config(5)), MySQL and MariaDB."""


class CheckTiming(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """When a check runs and how much failure it tolerates (keepalived.conf(5), "real server checkers").

    A server is taken out of service after ``retry`` + 1 failures ``delay_before_retry_s`` apart. The first success brings it
    back. ``warmup_s`` bounds the random delay of the first check. With ``log_all_failures`` each failure has a log line, not
    only the first of a row and the last.
    """

    delay_loop_s: float
    retry: int
    delay_before_retry_s: float
    warmup_s: float
    alpha: bool
    log_all_failures: bool = False

    def silent_s(self, limit_s: float) -> float:
        """Return the seconds after which a silent server is out of service at the latest; an answer may take ``limit_s``."""
        return self.delay_loop_s + limit_s + self.retry * (self.delay_before_retry_s + limit_s)


class AnyCheck(msgspec.Struct, frozen=True, kw_only=True):
    """What log lines and other parts of the program ask of every check."""

    @property
    def name(self) -> str:
        """Keyword of the checker: the tag of its type."""
        return str(self.__struct_config__.tag)

    @property
    def attempt(self) -> str:
        """What was tried, in the words of keepalived's log lines: ``TCP connection to [10.0.0.1]:tcp:80 failed``."""
        return self.name

    @property
    def limit_s(self) -> float:
        """The longest time that the check takes: 0 if it waits for nobody."""
        return 0.0


class NetworkCheck(AnyCheck, frozen=True, kw_only=True, gc=False):
    """What the checks that ask over the network have in common.

    They go to ``connect``, from ``bind`` and by the interface ``device`` if given, with the mark ``fwmark`` (0: none), and begin
    with the header of this ``proxy_protocol`` (0: none). ``connect_timeout_s`` limits the connection and the whole conversation.
    """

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
        """What is asked."""
        return str(self.connect)


class TcpCheck(NetworkCheck, frozen=True, kw_only=True, tag="TCP_CHECK"):
    """Up when a TCP connection to ``connect`` opens within ``connect_timeout_s``."""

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
    """One page that an HTTP check requests.

    ``status_codes`` are inclusive ranges; ``digest`` is the MD5 of the body in lower-case hexadecimal, or empty. The body must
    match the expression ``regex`` of PCRE2, or with ``regex_no_match`` must not, from the byte ``regex_min_offset`` on; the match
    begins before ``regex_max_offset``, unless that is 0. ``regex_options`` are names of pcre2api(3) in lower case.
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


class HttpCheck(NetworkCheck, frozen=True, kw_only=True, tag="HTTP_GET"):
    """Up when every URL answers as declared; over TLS when ``tls`` (SSL_GET), with ``sni_name`` in the handshake if given.

    ``enable_sni`` without a name sends that of the request. With ``verify`` the certificate must be valid, and of the name in
    the handshake or request if there is one.
    """

    urls: tuple[Url, ...]
    tls: bool = False
    enable_sni: bool = False
    sni_name: str = ""
    verify: bool = False
    http_protocol: str = "1.0"
    virtualhost: str = ""

    @property
    def name(self) -> str:
        return "SSL_GET" if self.tls else "HTTP_GET"


class SmtpCheck(NetworkCheck, frozen=True, kw_only=True, tag="SMTP_CHECK"):
    """Up when a mail server greets, accepts HELO with ``helo_name``, and answers QUIT."""

    helo_name: str = "smtpchecker.keepalived.org"


RECORD_TYPES: Final = {
    "A": 1, "NS": 2, "CNAME": 5, "SOA": 6, "MX": 15, "TXT": 16, "AAAA": 28, "RRSIG": 46, "DNSKEY": 48,
}  # fmt: skip
"""Types of records that a name server can be asked for, by name."""


class DnsCheck(NetworkCheck, frozen=True, kw_only=True, tag="DNS_CHECK"):
    """Up when a name server answers a query for records of ``domain`` without an error; ``record_type`` is IANA's number."""

    domain: str = "."
    record_type: int = RECORD_TYPES["SOA"]


class UdpCheck(NetworkCheck, frozen=True, kw_only=True, tag="UDP_CHECK"):
    """Up unless a datagram with ``payload`` is refused; with ``require_reply``, when the answer has the declared bytes.

    Of ``reply`` the bits that are set in ``ignored`` may differ. Only a declared reply has its length compared.
    """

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

    @property
    def attempt(self) -> str:
        return "ICMP connection"


class AgentCheck(NetworkCheck, frozen=True, kw_only=True, tag="AGENT_CHECK"):
    """An agent on the server says whether the server is up, and its weight; an agent that does not answer changes nothing.

    It is sent the line ``send``, unless that is empty.
    """

    send: str = ""


class MiscCheck(AnyCheck, frozen=True, kw_only=True, tag="MISC_CHECK"):
    """Up when ``script`` exits with status 0 within ``timeout_s``.

    With ``dynamic``, from status 2 on the weight of the server becomes the status less two.
    """

    timing: CheckTiming
    script: Script
    timeout_s: float
    dynamic: bool = False

    @property
    def attempt(self) -> str:
        return f"Misc check by [{self.script.argv[0]}]"

    @property
    def limit_s(self) -> float:
        return self.timeout_s

    @property
    def target(self) -> str:
        """What is asked."""
        return self.script.argv[0]


FAULT_WEIGHT: Final = -(2**31)
"""A file whose number times the weight is this or less takes its server out of service."""


class FileCheck(AnyCheck, frozen=True, kw_only=True, tag="FILE_CHECK"):
    """The number in ``track_file`` times ``weight`` is added to the server's weight, or with ``reverse`` subtracted.

    With weight 0 the server is down while the number is not 0, or with ``reverse`` while it is. It is compared when it changes.
    """

    track_file: str
    weight: int = 1
    reverse: bool = False

    @property
    def attempt(self) -> str:
        return f"File check by {self.track_file}"

    @property
    def target(self) -> str:
        """What is asked."""
        return self.track_file

    @property
    def source(self) -> tuple[TrackerKind, str]:
        """The tracker whose value decides."""
        return TrackerKind.FILE, self.track_file

    @property
    def timing(self) -> CheckTiming:
        """When it runs: never by a clock, and the first result counts."""
        return NEVER


class BfdCheck(AnyCheck, frozen=True, kw_only=True, tag="BFD_CHECK"):
    """The server is up while the BFD ``session`` is."""

    session: str
    alpha: bool

    @property
    def attempt(self) -> str:
        return f"BFD check by {self.session}"

    @property
    def target(self) -> str:
        """What is asked."""
        return self.session

    @property
    def source(self) -> tuple[TrackerKind, str]:
        """The tracker whose value decides."""
        return TrackerKind.BFD, self.session

    @property
    def timing(self) -> CheckTiming:
        """When it runs: never by a clock, and the first result counts."""
        return msgspec.structs.replace(NEVER, alpha=self.alpha)


NEVER: Final = CheckTiming(delay_loop_s=0.0, retry=0, delay_before_retry_s=0.0, warmup_s=0.0, alpha=False)

AskedCheck = TcpCheck | HttpCheck | SmtpCheck | DnsCheck | UdpCheck | PingCheck | AgentCheck
"""The checks that ask the server over the network."""
ObservedCheck = FileCheck | BfdCheck
"""The checks whose results are the values of trackers."""
Check = AskedCheck | MiscCheck | ObservedCheck
"""Every kind of check."""
