"""Access control of the dashboard and the API: tokens, allowed host names, and protection against cross-site requests.

``guard`` applies it to every request. A client's rights depend on which tokens the ``web`` block has:

    configured       a client without a token    with the read_token    with the write_token
    neither          reads                       reads                  reads
    read_token       nothing                     reads                  nothing
    write_token      reads                       reads                  writes
    both             nothing                     reads                  writes

Every client of the Unix socket may write: only the daemon's user can open it.
"""

from __future__ import annotations

import enum
import hmac
from base64 import b64decode
from collections.abc import Mapping
from http import HTTPStatus
from ipaddress import ip_address
from typing import Final, NamedTuple

from starlette.requests import cookie_parser

COOKIE: Final = "relevo_token"
"""The cookie in which the sign-in page stores the token."""
SAFE: Final = ("GET", "HEAD", "OPTIONS")
"""Methods that change nothing (RFC 9110 §9.2.1)."""
LOCAL: Final = ("localhost",)
"""Host names that always mean the browser's own machine, and so need no ``host_name``."""
_OF_PROXIES: Final = "Have a reverse proxy pass the header Host on (nginx: proxy_set_header Host $host;)"


class Right(enum.IntEnum):
    """What a client may do. Each right includes the lower ones."""

    NOTHING = 0
    READ = 1
    WRITE = 2


class Refusal(NamedTuple):
    """Why a request is not answered."""

    status: HTTPStatus
    reason: str


class Access(NamedTuple):
    """The tokens, empty if not configured, and this node's host names. ``trusted`` is for the Unix socket, and allows all."""

    read_token: str = ""
    write_token: str = ""
    host_names: tuple[str, ...] = ()
    trusted: bool = False

    def right(self, headers: Mapping[str, str]) -> Right:
        """Return what the client of a request may do."""
        if self.trusted:
            return Right.WRITE
        token = shown_token(headers).strip().encode()  # compared in constant time, so that timing does not leak it
        if self.write_token and hmac.compare_digest(token, self.write_token.encode()):
            return Right.WRITE
        if not self.read_token or hmac.compare_digest(token, self.read_token.encode()):
            return Right.READ
        return Right.NOTHING

    def knows(self, token: str) -> bool:
        """Whether this is one of the tokens."""
        known = filter(None, (self.read_token, self.write_token))
        return any(hmac.compare_digest(token.strip().encode(), declared.encode()) for declared in known)

    def refusal(self, method: str, headers: Mapping[str, str]) -> Refusal | None:
        """Return why a request must be refused whatever its token; ``None`` if it may go on.

        A hostile page can make a browser send requests here: under a name of its own that resolves to this node (DNS rebinding),
        or with our cookie (cross-site request forgery).
        """
        host = _without_port(headers.get("host", ""))
        # An IP address cannot be rebound, but a name resolves to whatever its owner likes.
        if not self.trusted and not _is_address(host) and host not in (*LOCAL, *self.host_names):
            unknown = "this node is not known by that name: write host_name into the web block"
            return Refusal(HTTPStatus.MISDIRECTED_REQUEST, f"{unknown}. {_OF_PROXIES}")
        if method in SAFE:
            return None
        # Browsers name the sending site in Sec-Fetch-Site or Origin. Other clients send neither, and have no cookie to abuse.
        site = headers.get("sec-fetch-site", "")
        origin = headers.get("origin", "")
        if site not in ("", "same-origin", "none"):
            return Refusal(HTTPStatus.FORBIDDEN, "another site sends this")
        if origin and _without_port(origin.partition("://")[2]) != host:  # without TLS, browsers send no Sec-Fetch-Site
            either = "another site sends this, or a proxy hides the name that the browser has asked for"
            return Refusal(HTTPStatus.FORBIDDEN, f"{either}. {_OF_PROXIES}, and write that name as host_name into the web block")
        return None


def _without_port(host: str) -> str:
    """Return a host without its port."""
    if host.startswith("["):
        return host.partition("]")[0][1:].lower()
    return host.partition(":")[0].lower()


def _is_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def shown_token(headers: Mapping[str, str]) -> str:
    """Return the token of a request: as ``Bearer``, as the password of ``Basic``, or as the cookie that the log-in sets."""
    kind, _, value = headers.get("authorization", "").partition(" ")
    match kind.lower():
        case "bearer":
            return value.strip()
        case "basic":
            try:
                return b64decode(value, validate=True).decode().partition(":")[2]
            except ValueError:
                return ""
    return cookie_parser(headers.get("cookie", "")).get(COOKIE, "")  # the header also has other applications' cookies
