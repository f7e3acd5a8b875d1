"""An HTTP/1.1 client for webhooks and for sources of real servers, on h11 and asyncio. Each request has its own connection.

    async with asyncio.timeout(10), request(url) as response:
        document = await response.read()

A proxy from the environment (``web_proxy``) gets an http:// request with its whole URL, and tunnels an https:// one by CONNECT.
Redirects are not followed.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import ssl
import time
from base64 import b64encode
from collections.abc import AsyncIterator, Mapping
from http import HTTPStatus
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple
from urllib.parse import SplitResult, unquote, unquote_to_bytes, urlsplit

import h11
import msgspec

from relevo import __version__
from relevo.host.sockets.tcp_connect import Address, connect, try_last, verifying_context
from relevo.model.endpoint import Endpoint

MAX_BODY: Final = 16 << 20
"""Longest answer that is read at once: ten thousand servers of a cluster's API."""
IDLE_S: Final = 10
"""Seconds of silence before the first TCP keepalive probe, and between further ones."""
NO_TLS: Final = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")
"""Reasons of OpenSSL for an answer that is no TLS; the second is that of newer versions."""
REFUSED_S: Final = 180.0
"""Seconds for which a proxy is not shown an account that it has refused: fail2ban allows five attempts in ten minutes."""
_READ_SIZE: Final = 1 << 16

_refused_until: dict[WebProxy, float] = {}


class Response(msgspec.Struct, frozen=True):
    """The head of an answer, and its body in pieces as they come. Names of ``headers`` are in lower case."""

    status: int
    headers: Mapping[str, str]
    body: AsyncIterator[bytes]

    async def read(self) -> bytes:
        """Return the whole body; ``ValueError`` if it is longer than ``MAX_BODY``."""
        content = bytearray()
        async for piece in self.body:
            content += piece
            if len(content) > MAX_BODY:
                raise ValueError(f"an answer of more than {MAX_BODY >> 20} MB")
        return bytes(content)


@contextlib.asynccontextmanager
async def request(
    url: str, *, method: str = "GET", headers: Mapping[str, str] | None = None, body: bytes = b"", authority: str = ""
) -> AsyncIterator[Response]:
    """Send a request; the connection lasts as long as the context. Whoever calls sets a time limit.

    ``authority`` is a file with the certificate that signs the server's, in place of the system's. ``OSError``, ``ValueError`` or
    ``h11.ProtocolError`` if there is no answer.
    """
    parts = urlsplit(url)
    context = verifying_context(authority) if parts.scheme == "https" else None
    host, port = parts.hostname or "", parts.port or (443 if context else 80)
    proxy = proxy_for(parts.scheme, host, port, os.environ)
    forwarder = None if context else proxy  # of a tunnel the proxy sees nothing, and the server must not see its account
    reader, writer, address = await (_open_proxy(proxy, host, port, tunnel=bool(context)) if proxy else _open(host, port))
    try:
        connection = h11.Connection(h11.CLIENT)
        try:
            if context:
                await _start_tls(writer, context, host)
            writer.write(_request_bytes(connection, parts, method, headers or {}, body, forwarder))
            await writer.drain()
            head = await _response_head(connection, reader)
        except BaseException:  # also the end of the time, which is a CancelledError here
            try_last(address)
            raise
        if forwarder and head.status_code == HTTPStatus.PROXY_AUTHENTICATION_REQUIRED:
            raise ValueError(f"{forwarder}: {_note_refusal(forwarder)}")
        fields = {name.decode().lower(): value.decode("latin-1") for name, value in head.headers}
        yield Response(head.status_code, fields, _body(connection, reader))
    finally:
        writer.close()


class _Stream(NamedTuple):
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter
    address: Address  # of the several that a name may have


async def _open(host: str, port: int) -> _Stream:
    sock, address = await connect(host, port)
    # A watch may be silent for hours, so no time limit would notice that its server is gone.
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in ((socket.TCP_KEEPIDLE, IDLE_S), (socket.TCP_KEEPINTVL, IDLE_S), (socket.TCP_KEEPCNT, 3)):
        sock.setsockopt(socket.IPPROTO_TCP, option, value)
    return _Stream(*await asyncio.open_connection(sock=sock), address)


async def _start_tls(writer: asyncio.StreamWriter, context: ssl.SSLContext, host: str) -> None:
    try:
        await writer.start_tls(context, server_hostname=host.rstrip("."))  # neither SNI nor a certificate has the last dot
    except ssl.SSLError as error:
        if error.reason in NO_TLS:
            raise ValueError("it speaks no TLS: is the URL one with http://?") from error
        raise


async def _open_proxy(proxy: WebProxy, host: str, port: int, *, tunnel: bool) -> _Stream:
    """Return a connection to a proxy, or through its ``tunnel`` to a server; ``ValueError`` that names the proxy if it fails."""
    if time.monotonic() < _refused_until.get(proxy, 0.0):
        raise ValueError(f"{proxy}: it refuses the account")
    try:
        stream = await _open(proxy.host, proxy.port)
        try:
            if proxy.tls:
                await _start_tls(stream.writer, verifying_context(), proxy.host)
            if tunnel:
                await _ask_for_tunnel(stream, proxy, host, port)
        except BaseException:
            try_last(stream.address)
            stream.writer.close()
            raise
    except (OSError, ValueError, h11.ProtocolError) as error:
        raise ValueError(f"{proxy}: {getattr(error, 'strerror', None) or error}") from error
    return stream


async def _ask_for_tunnel(stream: _Stream, proxy: WebProxy, host: str, port: int) -> None:
    """Have a proxy connect to a server, whose name it looks up itself (RFC 9110 §9.3.6)."""
    target, connection = f"[{host}]:{port}" if ":" in host else f"{host}:{port}", h11.Connection(h11.CLIENT)
    head = h11.Request(method="CONNECT", target=target, headers=[("Host", target), *proxy.headers.items()])
    stream.writer.write(connection.send(head) + connection.send(h11.EndOfMessage()))
    status = (await _response_head(connection, stream.reader)).status_code
    # The proxy's own words are left out: they may repeat the account. tinyproxy answers a wrong password with 401.
    if status in (HTTPStatus.PROXY_AUTHENTICATION_REQUIRED, HTTPStatus.UNAUTHORIZED):
        raise ValueError(_note_refusal(proxy))
    if not 200 <= status <= 299:
        raise ValueError(f"status {status}: it does not connect to the server; no_proxy names those that need no proxy")


def _note_refusal(proxy: WebProxy) -> str:
    """Remember that a proxy has not let us in; return the reason in words."""
    if not proxy.account:
        return "it wants an account"
    _refused_until[proxy] = time.monotonic() + REFUSED_S
    return "it refuses the account"


def _request_bytes(
    connection: h11.Connection, parts: SplitResult, method: str, headers: Mapping[str, str], body: bytes, proxy: WebProxy | None
) -> bytes:
    """Return the bytes of a request to a server, or to a ``proxy``; ``h11.LocalProtocolError`` for what no header can have."""
    fields = {"Host": parts.netloc.rpartition("@")[2], "User-Agent": f"Relevo/{__version__}", "Connection": "close"}
    fields["Accept-Encoding"] = "identity"  # without it a server may choose (RFC 9110 §12.5.3)
    if parts.username:
        account = f"{unquote(parts.username)}:{unquote(parts.password or '')}"
        fields["Authorization"] = f"Basic {b64encode(account.encode()).decode()}"
    if body:
        fields["Content-Length"] = str(len(body))
    target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    if proxy:
        target = f"http://{fields['Host']}{target}"  # RFC 9112 §3.2.2
        fields |= proxy.headers
    events = [h11.Request(method=method, target=target, headers=list({**fields, **headers}.items())), h11.EndOfMessage()]
    if body:
        events.insert(1, h11.Data(data=body))
    return b"".join(connection.send(event) or b"" for event in events)


async def _response_head(connection: h11.Connection, reader: asyncio.StreamReader) -> h11.Response:
    """Return the head of the answer; ``h11.RemoteProtocolError`` if there is none."""
    try:
        while isinstance(head := await _next(connection, reader), h11.InformationalResponse):
            pass  # 100 Continue, 103 Early Hints: the answer follows (RFC 9110 §15.2)
    except h11.RemoteProtocolError as error:
        if "status line" in str(error):  # h11 has no other sign of it
            raise h11.RemoteProtocolError("it speaks no HTTP: is the URL one with https://?") from error
        raise
    if not isinstance(head, h11.Response):
        raise h11.RemoteProtocolError("the server closed without an answer")
    return head


async def _body(connection: h11.Connection, reader: asyncio.StreamReader) -> AsyncIterator[bytes]:
    while isinstance(event := await _next(connection, reader), h11.Data):
        yield bytes(event.data)


async def _next(connection: h11.Connection, reader: asyncio.StreamReader) -> object:
    while (event := connection.next_event()) is h11.NEED_DATA:
        connection.receive_data(await reader.read(_READ_SIZE))
    return event


# The HTTP proxy that the environment names for a URL, as for curl and kubectl.
#
#     https_proxy=http://name:password@proxy.example.com:3128
#     no_proxy=.internal,10.0.0.0/8,consul:8500
#
# A variable may hold a password, so no message repeats its value.


USUAL_PORTS: Final = {"http": 1080, "https": 443}
"""The port of a proxy whose URL has none (curl, ``CURLOPT_PROXYPORT``)."""
THIS_HOST: Final = ("localhost", "127.0.0.0/8", "::1", "0.0.0.0", "::")  # noqa: S104 - nothing listens
"""Entries that ``no_proxy`` always has: a proxy would take them for itself."""


class WebProxy(msgspec.Struct, frozen=True):
    """A proxy, and the ``variable`` that names it. ``tls``: the connection to the proxy itself is encrypted."""

    variable: str
    host: str
    port: int
    tls: bool = False
    account: bytes = b""

    def __repr__(self) -> str:
        return f"proxy {Endpoint(self.host, self.port)} ({self.variable})"

    @property
    def headers(self) -> dict[str, str]:
        """The headers that are for the proxy alone."""
        return {"Proxy-Authorization": f"Basic {b64encode(self.account).decode()}"} if self.account else {}


def proxy_for(scheme: str, host: str, port: int, environment: Mapping[str, str]) -> WebProxy | None:
    """Return the proxy by which a server is reached, ``None`` if directly; ``ValueError`` if the variable names no usable one."""
    variable, url = _setting(f"{scheme}_proxy", environment)
    exceptions = _setting("no_proxy", environment)[1].lower().replace(",", " ").split()
    if not url or any(_covers(entry, host.lower().rstrip("."), port) for entry in (*THIS_HOST, *exceptions)):
        return None
    return _parse(variable, url)


def _setting(name: str, environment: Mapping[str, str]) -> tuple[str, str]:
    """Return the name and the value of a variable. Lower case comes first, even if it is empty."""
    variable = name if name in environment else name.upper()
    return variable, environment.get(variable, "").strip()


def _covers(entry: str, host: str, port: int) -> bool:
    """Whether an entry of ``no_proxy`` is for a server: ``*``, a network, or an address or a domain with or without a port."""
    if entry == "*":
        return True
    if entry.count(":") == 1 or entry.startswith("["):  # else the colons are those of IPv6
        entry = entry.removesuffix(f":{port}").strip("[]")
    with contextlib.suppress(ValueError):
        address = ip_address(host)
        try:
            return address in ip_network(entry, strict=False)
        except ValueError:
            return False  # "0.1" is no domain of 10.0.0.1
    domain = entry.lstrip("*").strip(".")
    return host == domain or host.endswith(f".{domain}")


def _parse(variable: str, url: str) -> WebProxy:
    scheme, _, rest = url.partition("://") if "://" in url else ("http", "", url)
    scheme = scheme.lower()
    # Not by ``urlsplit``, which would take the beginning of a password with "/" or "#" for the host, and so into messages.
    account, _, place = rest.rpartition("@")
    with contextlib.suppress(ValueError):
        parts = urlsplit(f"//{place}")
        if scheme in USUAL_PORTS and parts.hostname:
            account += ":" if account and ":" not in account else ""
            octets = unquote_to_bytes(account.encode("utf-8", "surrogateescape"))
            return WebProxy(variable, parts.hostname, parts.port or USUAL_PORTS[scheme], scheme == "https", octets)
    raise ValueError(f"{variable} names no HTTP proxy: write http://HOST:PORT, or put the server into no_proxy")
