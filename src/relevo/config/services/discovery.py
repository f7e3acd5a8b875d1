"""``discover``: the sources from which a virtual server gets its real servers. keepalived has no equivalent.

::

    discover dns _http._tcp.shop.example.org
    discover consul http://127.0.0.1:8500 shop every 5 token file:/etc/relevo/consul.token
    max_leaving 30%

The servers of several sources are combined. A token is read from a separate file, because the configuration may be world-readable
and appears in dumps.
"""

from __future__ import annotations

from typing import Any, Final

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import Argument
from relevo.config.language.registry import Keyword, Repeat
from relevo.model import Endpoint, Script
from relevo.model.configuration import is_url
from relevo.model.discovery import Source, SourceKind
from relevo.model.endpoint import DNS_PORT

MIN_INTERVAL_S, MAX_INTERVAL_S = 0.1, 86_400.0
_NAME_ARGUMENTS: Final = {
    SourceKind.CONSUL: "a service name",
    SourceKind.ETCD: "a key prefix",
    SourceKind.KUBERNETES: "NAMESPACE/SERVICE[:PORT]",
}
"""Sources that hold many services, each with a description of the argument that selects one."""
_URL_SOURCES: Final = frozenset((SourceKind.HTTP, *_NAME_ARGUMENTS))


def _url(cursor: Cursor, word: str) -> str:
    if not is_url(word):
        raise cursor.reject(f"invalid URL '{word}'", "write http://ADDRESS:PORT or https://…")
    if "@" in word.split("/")[2]:  # between "//" and the path
        message = "the URL must not contain a user or password, which would appear in dumps"
        raise cursor.reject(message, "write token file:/full/path")
    return word


def _source(cursor: Cursor) -> tuple[Source, ...]:
    kind = SourceKind(cursor.choice(tuple(SourceKind), "a source"))
    if kind is SourceKind.COMMAND:
        argv = cursor.command()
        if not argv or not argv[0].startswith("/"):
            message = "the command must start with the absolute path of a program"
            raise cursor.reject(message, 'write "/usr/local/bin/servers web"')
        return (Source(kind=kind, at=argv[0], command=Script(tuple(argv)), **_options(cursor)),)
    at = cursor.word("a name, path or URL")
    if kind in _URL_SOURCES:
        at = _url(cursor, at)
    elif kind is SourceKind.FILE and not at.startswith("/"):
        raise cursor.reject(f"'{at}' is not an absolute path", "start the path with /")
    name = cursor.word(_NAME_ARGUMENTS[kind]) if kind in _NAME_ARGUMENTS else ""
    if kind is SourceKind.KUBERNETES and (name.count("/") != 1 or name.startswith("/") or name.endswith("/")):
        message = f"invalid service '{name}': expected NAMESPACE/SERVICE[:PORT]"
        raise cursor.reject(message, "write default/web or default/web:http")
    return (Source(kind=kind, at=at, name=name, **_options(cursor)),)


def _options(cursor: Cursor) -> dict[str, Any]:
    options: dict[str, Any] = {}
    while cursor.has_more():
        match option := cursor.word():
            case "every":
                cursor.require_value(option, "a time")
                options["every_s"] = cursor.seconds(MIN_INTERVAL_S, MAX_INTERVAL_S, "a time")
            case "token":
                path = cursor.value_of(option, "file:PATH")
                if not path.startswith("file:/"):
                    hint = "write token file:/full/path"
                    raise cursor.reject("the token must be read from a file, not written in the configuration", hint)
                options["token_file"] = path.removeprefix("file:")
            case "server":
                address = cursor.as_address(cursor.value_of(option, "an address"), "the address of a name server", zone=True)
                options["server"] = Endpoint(address, cursor.port(1) if cursor.peek().isdecimal() else DNS_PORT)
            case "ca":
                options["authority"] = cursor.value_of(option, "a file")
            case _:
                raise cursor.reject(f"unknown discover option '{option}'", "one of: every token ca server")
    return options


DISCOVER: Final = Keyword(
    "discover",
    Argument(
        _source,
        "dns NAME | file PATH | command COMMAND | http URL | consul URL NAME | etcd URL PREFIX | kubernetes URL "
        "NAMESPACE/SERVICE[:PORT] [every N] [token file:PATH] [ca FILE] [server ADDRESS [PORT]]",
    ),
    "service discovery source that supplies real servers; `real_server *` holds their settings; `every`: polling "
    "interval in seconds; `token`: file with an access token; `ca`: CA certificates for HTTPS; `server`: DNS server to "
    "query",
    repeat=Repeat.JOIN,
    default_text="none",
)
