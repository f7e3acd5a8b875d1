"""Access control for the dashboard and the API: tokens, allowed host names, and protection against cross-site requests.

``middleware`` applies it to every request. A client's permission depends on the tokens in the ``web`` block:

    configured       without a token    with the read_token    with the write_token
    neither          read               read                   read
    read_token       none               read                   none
    write_token      read               read                   write
    both             none               read                   write

Every client of the Unix socket may write, because only the daemon's user can open it.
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

SAFE_METHODS: Final = ("GET", "HEAD", "OPTIONS")
"""Safe (read-only) methods (RFC 9110 §9.2.1)."""
LOCAL_NAMES: Final = ("localhost",)
"""Host names that always refer to the browser's own host, and therefore need no ``host_name``."""
_PROXY_HINT: Final = "Configure any reverse proxy to forward the Host header (nginx: proxy_set_header Host $host;)"


class Permission(enum.IntEnum):
    """A client's permission level. Each level includes the lower ones."""

    NONE = 0
    READ = 1
    WRITE = 2


class Rejection(NamedTuple):
    status: HTTPStatus
    reason: str


class AccessPolicy(NamedTuple):
    """The tokens (empty if not configured) and this node's host names. ``trusted`` gives the Unix socket full access."""

    read_token: str = ""
    write_token: str = ""
    host_names: tuple[str, ...] = ()
    trusted: bool = False

    def permission(self, headers: Mapping[str, str]) -> Permission:
        if self.trusted:
            return Permission.WRITE
        token = request_token(headers).strip().encode()  # compared in constant time, so that timing does not leak it
        if self.write_token and hmac.compare_digest(token, self.write_token.encode()):
            return Permission.WRITE
        if not self.read_token or hmac.compare_digest(token, self.read_token.encode()):
            return Permission.READ
        return Permission.NONE

    def is_valid_token(self, token: str) -> bool:
        known = filter(None, (self.read_token, self.write_token))
        return any(hmac.compare_digest(token.strip().encode(), configured.encode()) for configured in known)

    def rejection(self, method: str, headers: Mapping[str, str]) -> Rejection | None:
        """Return why a request must be rejected regardless of its token, or ``None`` if it may proceed.

        A malicious page can make a browser send requests here, either under its own host name that resolves to this node (DNS
        rebinding), or with the sign-in cookie (cross-site request forgery).
        """
        host = _without_port(headers.get("host", ""))
        # An IP address cannot be rebound, but the owner of a host name controls what it resolves to.
        if not self.trusted and not _is_address(host) and host not in (*LOCAL_NAMES, *self.host_names):
            unknown = "unknown host name in the Host header: add it as host_name to the web block"
            return Rejection(HTTPStatus.MISDIRECTED_REQUEST, f"{unknown}. {_PROXY_HINT}")
        if method in SAFE_METHODS:
            return None
        # Browsers identify the sending site in Sec-Fetch-Site or Origin. Other clients send neither, and have no cookie.
        site = headers.get("sec-fetch-site", "")
        origin = headers.get("origin", "")
        if site not in ("", "same-origin", "none"):
            return Rejection(HTTPStatus.FORBIDDEN, "cross-site request rejected")
        if origin and _without_port(origin.partition("://")[2]) != host:  # without TLS, browsers send no Sec-Fetch-Site
            mismatch = "the Origin and Host headers do not match: this is a cross-site request, or a proxy has rewritten Host"
            return Rejection(HTTPStatus.FORBIDDEN, f"{mismatch}. {_PROXY_HINT}, and add that name as host_name to the web block")
        return None


def _without_port(host: str) -> str:
    if host.startswith("["):
        return host.partition("]")[0][1:].lower()
    return host.partition(":")[0].lower()


def _is_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def cookie_name(headers: Mapping[str, str]) -> str:
    """Return the name of the sign-in cookie. All ports of a host share their cookies, but may be tunnels to different nodes."""
    port = headers.get("host", "").rpartition(":")[2]
    return f"relevo_token_{port}" if port.isascii() and port.isdigit() else "relevo_token"


def request_token(headers: Mapping[str, str]) -> str:
    """Return a request's token: the ``Bearer`` token, the ``Basic`` password, or the sign-in cookie."""
    kind, _, value = headers.get("authorization", "").partition(" ")
    match kind.lower():
        case "bearer":
            return value.strip()
        case "basic":
            try:
                return b64decode(value, validate=True).decode().partition(":")[2]
            except ValueError:
                return ""
    return cookie_parser(headers.get("cookie", "")).get(cookie_name(headers), "")  # other applications also set cookies
