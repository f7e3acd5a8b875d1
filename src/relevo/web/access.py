"""Who may see and who may change: tokens, the names by which this node may be called, and requests that other sites make.

It stands before every page (``guard``).

    the file has     a client without a token    with the read_token    with the write_token
    neither          sees                        sees                   sees
    read_token       nothing                     sees                   nothing
    write_token      sees                        sees                   changes
    both             nothing                     sees                   changes

By the Unix socket everybody changes: only the daemon's user can open it.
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
"""The cookie with the token of who has signed in."""
SAFE: Final = ("GET", "HEAD", "OPTIONS")
"""Methods that change nothing (RFC 9110 §9.2.1)."""
LOCAL: Final = ("localhost",)
"""Names that lead to the machine of the browser, whoever declares what."""
_OF_PROXIES: Final = "Have a reverse proxy pass the header Host on (nginx: proxy_set_header Host $host;)"


class Right(enum.IntEnum):
    """What a client may do; each has those before it."""

    NOTHING = 0
    READ = 1
    WRITE = 2


class Refusal(NamedTuple):
    """Why a request is not answered."""

    status: HTTPStatus
    reason: str


class Access(NamedTuple):
    """The tokens (empty: there is none) and the names of this node. With ``trusted`` everybody may do everything."""

    read_token: str = ""
    write_token: str = ""
    host_names: tuple[str, ...] = ()
    trusted: bool = False

    def right(self, headers: Mapping[str, str]) -> Right:
        """Return what the client of a request may do."""
        if self.trusted:
            return Right.WRITE
        shown = shown_token(headers).strip().encode()  # tokens are compared in a time that says nothing of them
        if self.write_token and hmac.compare_digest(shown, self.write_token.encode()):
            return Right.WRITE
        if not self.read_token or hmac.compare_digest(shown, self.read_token.encode()):
            return Right.READ
        return Right.NOTHING

    def knows(self, token: str) -> bool:
        """Whether this is one of the tokens."""
        known = filter(None, (self.read_token, self.write_token))
        return any(hmac.compare_digest(token.strip().encode(), declared.encode()) for declared in known)

    def refusal(self, method: str, headers: Mapping[str, str]) -> Refusal | None:
        """Return why a request is none of ours, whoever sends it.

        A page of somebody else's may have a browser send requests here: under a name of its own that leads here (DNS rebinding),
        or with our cookie (cross-site requests).
        """
        host = _name(headers.get("host", ""))
        # An address can belong to nobody else; a name leads wherever its owner says.
        if not self.trusted and not _is_address(host) and host not in (*LOCAL, *self.host_names):
            unknown = "this node is not known by that name: write host_name into the web block"
            return Refusal(HTTPStatus.MISDIRECTED_REQUEST, f"{unknown}. {_OF_PROXIES}")
        if method in SAFE:
            return None
        # Browsers say which site sends a request, old ones by Origin alone. Other programs say nothing, and have no cookie.
        site = headers.get("sec-fetch-site", "")
        origin = headers.get("origin", "")
        if site not in ("", "same-origin", "none"):
            return Refusal(HTTPStatus.FORBIDDEN, "another site sends this")
        if origin and _name(origin.partition("://")[2]) != host:  # without TLS, browsers send no Sec-Fetch-Site that would tell
            either = "another site sends this, or a proxy hides the name that the browser has asked for"
            return Refusal(HTTPStatus.FORBIDDEN, f"{either}. {_OF_PROXIES}, and write that name as host_name into the web block")
        return None


def _name(host: str) -> str:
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
    return cookie_parser(headers.get("cookie", "")).get(COOKIE, "")  # those of other programs of this host are there too
