"""``web``: the dashboard, the API and metrics. keepalived has nothing of it.

::

    web {
        listen 192.0.2.11 9443
        certificate /etc/relevo/web.pem
        read_token /etc/relevo/read.token
        write_token /etc/relevo/write.token
        socket /run/relevo/web.sock
    }

An empty block is for this machine alone, at ``LOCAL``.
"""

from __future__ import annotations

from typing import Any, Final

from relevo.config.language.arguments import Argument, flag, text
from relevo.config.language.cursor import Cursor
from relevo.config.language.evaluate import in_braces
from relevo.config.language.registry import OURS, Again, Block, Keyword
from relevo.model import Endpoint
from relevo.model.web import DEFAULT_PORT, Web

LOCAL: Final = Endpoint("127.0.0.1", DEFAULT_PORT)
"""Where the pages are if the block does not say it."""


def _listen(cursor: Cursor) -> tuple[Endpoint, ...]:
    address = cursor.address_with_zone("an address of this node")
    return (Endpoint(address, cursor.port(1) if cursor.more() else DEFAULT_PORT),)


def _socket(cursor: Cursor) -> tuple[str, ...]:
    path = cursor.word("a path")
    if not path.startswith("/"):
        raise cursor.reject(f"'{path}' is no full path", "begin it with /", word=1)
    return (path,)


def _names(cursor: Cursor) -> tuple[str, ...]:
    # Names of hosts have no case (RFC 4343), and browsers send them in small letters.
    return (cursor.word("a name").lower(), *(str(word).lower() for word in cursor.rest()))


LISTEN: Final = Keyword(
    "listen",
    Argument(_listen, "ADDRESS [PORT]"),
    "address of the dashboard, the API and metrics; one that is not of this machine alone needs a certificate and a read_token",
    again=Again.JOIN,
    default_text=f"{LOCAL.address} {LOCAL.port}, where there is no socket",
    since=OURS,
)
SOCKET: Final = Keyword(
    "socket",
    Argument(_socket, "PATH"),
    "Unix socket for the same, of the daemon's user alone, who may change things too",
    target="sockets",
    again=Again.JOIN,
    default_text="none",
    since=OURS,
)
CERTIFICATE: Final = Keyword("certificate", text("a file"), "certificate of this node, for TLS", default_text="none", since=OURS)
KEY: Final = Keyword("key", text("a file"), "its key", default_text="in the same file", since=OURS)
READ_TOKEN: Final = Keyword(
    "read_token", text("a file"), "file with the token of those who may see everything", default_text="none is needed", since=OURS
)
WRITE_TOKEN: Final = Keyword(
    "write_token",
    text("a file"),
    "file with the token of those who may drain servers, hand over and reload",
    default_text="nobody may, but by the socket",
    since=OURS,
)
HOST_NAMES: Final = Keyword(
    "host_name",
    Argument(_names, "NAME …"),
    "names of this node in a browser, besides its addresses",
    target="host_names",
    again=Again.JOIN,
    default_text="localhost",
    since=OURS,
)
KEEPALIVED_METRICS: Final = Keyword(
    "keepalived_metrics", flag(), "metrics with the names of keepalived's exporters too, for their boards and rules", since=OURS
)

WEB: Final[Keyword[Any]] = Keyword(
    "web",
    in_braces(Block("web", (LISTEN, SOCKET, CERTIFICATE, KEY, READ_TOKEN, WRITE_TOKEN, HOST_NAMES, KEEPALIVED_METRICS), (Web,))),
    "dashboard, API and metrics of this node",
    again=Again.JOIN,
    since=OURS,
)
