"""The parameters that the nodes of a new cluster have in common.

They come from the command line or from a token, and are written into a configuration file. Each text is therefore either an
address in its canonical form, or a part of a URL without any character that the configuration language interprets.
"""

from __future__ import annotations

import enum
import re
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Final

import msgspec

from relevo.errors import ConfigurationError
from relevo.model.checks import PRIMARY, REPLICA

MAX_NODES: Final = 16
MAX_SERVERS: Final = 32
"""A terminal accepts 4,095 characters in one line, and the token must fit."""
MAX_PATH: Final = 200
_PATH: Final = re.compile(r"/[A-Za-z0-9._~%/?=&+,:-]*")
_NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,62}")
_URL: Final = re.compile(
    r"(?P<scheme>[a-z]+)://((?P<user>[^@/]+)@)?(?P<host>\[[^]]*\]|[^:/]*)(:(?P<port>[0-9]{1,5}))?(?P<path>/.*)?", re.DOTALL
)
_SERVER: Final = re.compile(r"(\[(?P<ipv6>[^]]*)\]|(?P<ipv4>[^:]*)):(?P<port>[0-9]{1,5})")
_URL_HINT: Final = (
    "write http[s]://HOST[:PORT]/PATH, tcp://HOST:PORT, redis://[USER@]HOST[:PORT], or postgresql:// or mysql:// with "
    "USER@HOST[:PORT][/DATABASE]"
)


class Scheme(enum.StrEnum):
    HTTP = "http"
    HTTPS = "https"
    TCP = "tcp"
    POSTGRESQL = "postgresql"
    MYSQL = "mysql"
    REDIS = "redis"

    @property
    def is_http(self) -> bool:
        return self in (Scheme.HTTP, Scheme.HTTPS)

    @property
    def is_sql(self) -> bool:
        return self in (Scheme.POSTGRESQL, Scheme.MYSQL)

    @property
    def is_database(self) -> bool:
        return self.is_sql or self is Scheme.REDIS


DEFAULT_PORTS: Final = {Scheme.HTTP: 80, Scheme.HTTPS: 443, Scheme.POSTGRESQL: 5432, Scheme.MYSQL: 3306, Scheme.REDIS: 6379}
ROLES: Final = (PRIMARY, REPLICA)


class LocalCheck(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The check of the service on each node, or of each real server."""

    scheme: Scheme
    port: int
    path: str
    """The path of an HTTP request, or the name of an SQL database."""
    host: str = ""
    user: str = ""
    has_password: bool = False
    """The password itself is not a parameter, because the token is printed."""


class Parameters(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Without ``servers``, the VIP follows ``check``."""

    vip: str
    prefix_length: int
    router_id: int
    nodes: tuple[str, ...]
    """The address of the node that has run ``init``, and then those of its peers."""
    check: LocalCheck | None = None
    servers: tuple[str, ...] = ()
    server_port: int = 0
    """Direct routing cannot change the port, so it is also that of the virtual server."""
    role: str = ""
    has_sync_key: bool = False
    """Whether connection sync is authenticated, which ``ebpf`` supports and ``ipvs`` does not."""

    @property
    def is_ipv6(self) -> bool:
        return ":" in self.vip

    @property
    def service_port(self) -> int:
        return self.check.port if self.check and not self.servers else self.server_port


# -- parsing the command line ------------------------------------------------------------------------------------------


def parse_address(text: str, description: str) -> str:
    """Return the canonical form of a unicast address."""
    try:
        address = ip_address(text)
    except ValueError:
        raise ConfigurationError(f"{description} {text!r} is not an IP address") from None
    if not _is_host_address(address):
        raise ConfigurationError(f"{description} {text!r} is not an address that a host can have on a network")
    return str(address)


def _is_host_address(address: IPv4Address | IPv6Address) -> bool:
    if isinstance(address, IPv6Address) and (address.scope_id is not None or address.is_link_local):  # a scope may be any text
        return False
    return not (address.is_loopback or address.is_multicast or address.is_unspecified)


def parse_vip(text: str) -> tuple[str, int | None]:
    """Return the address, and its prefix length if it has one."""
    address, slash, length = text.partition("/")
    if slash and not re.fullmatch("[0-9]{1,3}", length):
        raise ConfigurationError(f"the VIP {text!r} has an invalid prefix length")
    return parse_address(address, "the VIP"), int(length) if slash else None


def parse_check(url: str, server_port: int = 0) -> LocalCheck:
    """No error quotes the URL, because it may contain a password."""
    match = _URL.fullmatch(url)
    if match is None or match["scheme"] not in tuple(Scheme):
        raise ConfigurationError("the check is not a supported URL", hint=_URL_HINT)
    scheme = Scheme(match["scheme"])
    port = int(match["port"]) if match["port"] else server_port or DEFAULT_PORTS.get(scheme)
    if port is None:
        raise ConfigurationError("the URL of the check has no port", hint=_URL_HINT)
    path = (match["path"] or "/") if scheme.is_http else (match["path"] or "").removeprefix("/")
    check = LocalCheck(scheme, port, path, match["host"], match["user"] or "")
    _validate_check(check)
    return check


def parse_servers(texts: tuple[str, ...]) -> tuple[tuple[str, ...], int]:
    """Return the addresses of the servers, and their common port."""
    addresses, ports = [], set()
    for text in texts:
        match = _SERVER.fullmatch(text)
        if match is None:
            raise ConfigurationError(f"the server {text!r} is not ADDRESS:PORT", hint="write 192.0.2.11:80 or [2001:db8::11]:80")
        addresses.append(parse_address(match["ipv6"] or match["ipv4"] or "", "the server"))
        ports.add(int(match["port"]))
    if len(ports) > 1:
        raise ConfigurationError("the servers have different ports", hint="direct routing needs the same port on all servers")
    return tuple(addresses), next(iter(ports), 0)


# -- validation, also of a token ---------------------------------------------------------------------------------------


def validate(parameters: Parameters) -> None:
    """Raise ``ConfigurationError`` unless the parameters can be written into a file."""
    addresses = [parameters.vip, *parameters.nodes, *parameters.servers]
    for address in addresses:
        if parse_address(address, "the address") != address:
            raise ConfigurationError(f"the address {address!r} is not in its canonical form")
        if (":" in address) != parameters.is_ipv6:
            raise ConfigurationError(f"{address} and the VIP {parameters.vip} have different IP versions")
        if addresses.count(address) > 1:
            raise _repeated(address, parameters)
    _validate_prefix(parameters)
    if not 1 <= parameters.router_id <= 255:
        raise ConfigurationError(f"the router ID {parameters.router_id} is not in 1..255")
    if not 2 <= len(parameters.nodes) <= MAX_NODES:
        raise ConfigurationError(f"a new cluster has 2 to {MAX_NODES} nodes")
    if parameters.check is None and not parameters.servers:
        raise ConfigurationError("a new cluster needs a check or real servers")
    if parameters.check is not None:
        _validate_check(parameters.check)
        _validate_host(parameters.check.host, parameters)
    if parameters.servers:
        _validate_port(parameters.server_port)
    if parameters.role:
        _validate_role(parameters)
    if len(parameters.servers) > MAX_SERVERS:
        raise ConfigurationError(f"a new cluster has at most {MAX_SERVERS} servers", hint="add the others to the file afterwards")


def _repeated(address: str, parameters: Parameters) -> ConfigurationError:
    if address == parameters.vip:
        return ConfigurationError(f"the VIP {address} is also a node or a server", hint="use an address that no host has")
    if address in parameters.nodes and address in parameters.servers:
        hint = "use --check for a service that runs on the nodes, or see the guide 'Nodes that are also servers'"
        return ConfigurationError(f"{address} is both a node and a server", hint=hint)
    if address == parameters.nodes[0]:
        return ConfigurationError(f"the peer {address} is this host", hint="give the address of the other node")
    return ConfigurationError(f"{address} is given twice")


def _validate_prefix(parameters: Parameters) -> None:
    if not 1 <= parameters.prefix_length <= (128 if parameters.is_ipv6 else 32):
        raise ConfigurationError(f"the VIP {parameters.vip}/{parameters.prefix_length} has an invalid prefix length")
    network = ip_network((parameters.vip, parameters.prefix_length), strict=False)
    reserved = {network.network_address} if parameters.is_ipv6 else {network.network_address, network.broadcast_address}
    if network.num_addresses > 2 and ip_address(parameters.vip) in reserved:
        raise ConfigurationError(f"the VIP {parameters.vip} is the network or broadcast address of {network}")


def _validate_check(check: LocalCheck) -> None:
    _validate_port(check.port)
    if ":" in check.user or (check.user and not check.scheme.is_database):
        hint = "other users can see a command line. The command asks for the password of a database"
        raise ConfigurationError("the URL of the check must not contain credentials", hint=hint)
    if (check.user or check.scheme.is_sql) and not _NAME.fullmatch(check.user):
        raise ConfigurationError("the URL of the check needs a user name of letters, digits and _ . -", hint=_URL_HINT)
    if check.scheme.is_http:
        _validate_path(check.path)
    elif check.path and not check.scheme.is_sql:
        raise ConfigurationError(f"a {check.scheme}:// check has no path", hint=_URL_HINT)
    elif check.path and not _NAME.fullmatch(check.path):
        hint = "use letters, digits and _ . -, and add any options to the file afterwards"
        raise ConfigurationError("the database of the check has a character that is not allowed", hint=hint)


def _validate_path(path: str) -> None:
    if not _PATH.fullmatch(path):
        hint = "percent-encode all characters except letters, digits and . _ ~ / ? = & + , : -"
        raise ConfigurationError("the path of the check has a character that is not allowed", hint=hint)
    if len(path) > MAX_PATH:
        raise ConfigurationError(f"the path of the check is longer than {MAX_PATH} characters")


def _validate_host(host: str, parameters: Parameters) -> None:
    """The file names no host: a check connects to its real server, or to the loopback address of the VIP's IP version."""
    loopback = "[::1]" if parameters.is_ipv6 else "127.0.0.1"
    if parameters.servers and host:
        hint = "omit the host, as in http://:8008/primary or postgresql://relevo@/postgres"
        raise ConfigurationError("with --server, the check connects to each server, not to the host in its URL", hint=hint)
    if host not in ("", "localhost", loopback):
        hint = f"all nodes share the file, and each checks its own service with the IP version of the VIP: use {loopback}"
        raise ConfigurationError(f"the host in the URL of the check is not {loopback}", hint=hint)


def _validate_role(parameters: Parameters) -> None:
    check = parameters.check
    if parameters.role not in ROLES:
        raise ConfigurationError(f"the role is not {' or '.join(ROLES)}")
    if check is None or check.scheme is Scheme.TCP:
        hint = "use --check with postgresql://, mysql://, redis://, or an HTTP URL that succeeds only on the primary"
        raise ConfigurationError("--role needs a check that can read the role", hint=hint)
    if parameters.role == REPLICA and not check.scheme.is_database:
        raise ConfigurationError("--role replica needs a postgresql://, mysql:// or redis:// check")
    if parameters.role == REPLICA and not parameters.servers and len(parameters.nodes) > 2:
        hint = "use --server to balance clients across several replicas"
        raise ConfigurationError("a VIP can follow a role only if one node has it", hint=hint)


def _validate_port(port: int) -> None:
    if not 1 <= port <= 65535:
        raise ConfigurationError(f"the port {port} is not in 1..65535")
