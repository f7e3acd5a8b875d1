"""``web``: the dashboard, the API and metrics. keepalived has no equivalent.

::

    web {
        listen 192.0.2.11 9443
        certificate /etc/relevo/web.pem
        read_token /etc/relevo/read.token
        write_token /etc/relevo/write.token
        socket /run/relevo/web.sock
    }

An empty block listens only on loopback, at ``DEFAULT_LISTEN``.
"""

from __future__ import annotations

from typing import Any, Final

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import Argument, flag, text
from relevo.config.language.evaluate import in_braces
from relevo.config.language.registry import Block, Keyword, Repeat, Role
from relevo.model import Endpoint
from relevo.model.web import DEFAULT_PORT, Web

DEFAULT_LISTEN: Final = Endpoint("127.0.0.1", DEFAULT_PORT)


def _listen(cursor: Cursor) -> tuple[Endpoint, ...]:
    address = cursor.address_with_zone("an address of this node")
    return (Endpoint(address, cursor.port(1) if cursor.has_more() else DEFAULT_PORT),)


def _socket(cursor: Cursor) -> tuple[str, ...]:
    path = cursor.word("a path")
    if not path.startswith("/"):
        raise cursor.reject(f"'{path}' is not an absolute path", "start the path with /", word=1)
    return (path,)


def _names(cursor: Cursor) -> tuple[str, ...]:
    # Host names are case-insensitive (RFC 4343), and browsers send them in lower case.
    return (cursor.word("a name").lower(), *(str(word).lower() for word in cursor.rest()))


LISTEN: Final = Keyword(
    "listen",
    Argument(_listen, "ADDRESS [PORT]"),
    "address and port of the dashboard, API and metrics; a non-loopback address requires `certificate` and `read_token`",
    repeat=Repeat.JOIN,
    default_text=f"{DEFAULT_LISTEN.address} {DEFAULT_LISTEN.port}, unless a socket is set",
    role=Role.OWN_ADDRESS,
)
SOCKET: Final = Keyword(
    "socket",
    Argument(_socket, "PATH"),
    "Unix socket for the dashboard, API and metrics; only the daemon's user can connect, and has write access",
    target="sockets",
    repeat=Repeat.JOIN,
    default_text="none",
)
CERTIFICATE: Final = Keyword("certificate", text("a file"), "TLS certificate of the web server", default_text="none")
KEY: Final = Keyword(
    "key",
    text("a file"),
    "private key of the web server's TLS certificate",
    default_text="read from the certificate file",
)
READ_TOKEN: Final = Keyword(
    "read_token",
    text("a file"),
    "file with the token that grants read access to the dashboard, API and metrics",
    default_text="none: reading needs no token",
)
WRITE_TOKEN: Final = Keyword(
    "write_token",
    text("a file"),
    "file with the token that grants write access: draining servers, planned failover and reload",
    default_text="none: write access only through the Unix socket",
)
HOST_NAMES: Final = Keyword(
    "host_name",
    Argument(_names, "NAME …"),
    "host names under which browsers may reach the web server, in addition to its IP addresses",
    target="host_names",
    repeat=Repeat.JOIN,
    default_text="localhost",
    role=Role.MAY_NAME_NODE,
)
KEEPALIVED_METRICS: Final = Keyword(
    "keepalived_metrics",
    flag(),
    "also export the series of mehdy/keepalived-exporter, with its names and labels, for existing dashboards and alert rules",
)

WEB: Final[Keyword[Any]] = Keyword(
    "web",
    in_braces(Block("web", (LISTEN, SOCKET, CERTIFICATE, KEY, READ_TOKEN, WRITE_TOKEN, HOST_NAMES, KEEPALIVED_METRICS), (Web,))),
    "web server for the dashboard, API and metrics of this node",
    repeat=Repeat.JOIN,
)
