"""``relevo digest``: computes the MD5 for the ``digest`` keyword of HTTP_GET and SSL_GET, like keepalived's genhash.

The page is fetched with the health check's own probe, so the digest is exactly the one that the check will compute.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import sys
from typing import Final
from urllib.parse import SplitResult, urlsplit

import click

from relevo.cli.output import echo
from relevo.model import Endpoint, HttpCheck, Url
from relevo.model.checks import EVENT_DRIVEN
from relevo.probes.engine import run_exchange
from relevo.probes.http import HttpExchange

PORTS: Final = {"http": 80, "https": 443}
DUMMY_DIGEST: Final = "0" * 32
"""A digest that matches no page. A check reads the whole body only if it has a digest to compare."""


@click.command()
@click.argument("url", nargs=-1, required=True)
@click.option(
    "--server",
    "servers",
    multiple=True,
    metavar="ADDRESS[:PORT]",
    help="Connect to this real server instead of the URL's host; may be repeated.",
)
@click.option("--timeout", default=5.0, show_default=True, help="Timeout in seconds for each request.")
def digest(url: tuple[str, ...], servers: tuple[str, ...], timeout: float) -> None:
    """Print the MD5 digest of a URL for HTTP_GET and SSL_GET (genhash).

    The digest covers the response body as the health check reads it; use it as the value of the "digest" keyword. With several
    --server options, one line is printed per server, so that differences are easy to see.

    Exit 1 if a URL cannot be fetched.
    """
    failed = False
    for page in url:
        for server in servers or ("",):  # by default, connect to the URL's host
            md5, problem = _fetch_digest(page, server, timeout)
            if problem:
                subject = f"{page} from {server}" if server else page
                echo(f"relevo: {subject}: {problem}", err=True)
            if md5:
                echo(f"{md5}  {page}  {server}" if server else f"{md5}  {page}")
            failed |= not md5
    if failed:
        sys.exit(1)


def _fetch_digest(url: str, server: str, timeout: float) -> tuple[str, str]:
    """Return the digest of a page and an error message. An HTTP error page has both."""
    parts = _split_url(url)
    path = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    port = parts.port or PORTS[parts.scheme]
    try:
        target = _endpoint(server, port) if server else _resolve(parts.hostname, port)
    except (OSError, ValueError) as error:
        return "", str(getattr(error, "strerror", None) or error)
    _, _, host_header = parts.netloc.rpartition("@")  # keep the port, drop the credentials
    check = HttpCheck(
        timing=EVENT_DRIVEN,
        connect=target,
        connect_timeout_s=timeout,
        urls=(Url(path=path, digest=DUMMY_DIGEST, virtualhost=host_header),),
        tls=parts.scheme == "https",
        enable_sni=True,
        sni_name=parts.hostname or "",
    )
    exchange = HttpExchange(check)
    result = asyncio.run(run_exchange(exchange))
    if exchange.response is None:
        return "", str(result.reason)
    status = exchange.response.status
    problem = "" if 200 <= status <= 299 else f"the server returned HTTP {status}; the digest is that of this response"
    return exchange.response.digest, problem


def _split_url(url: str) -> SplitResult:
    """Split a URL; raise ``UsageError`` if it is invalid."""
    with contextlib.suppress(ValueError):  # ``port`` also raises it for a non-numeric port
        parts = urlsplit(url)
        if parts.scheme in PORTS and parts.hostname and parts.port != 0:
            return parts
    raise click.UsageError(f"invalid URL '{url}': expected http://HOST/PATH or https://HOST/PATH")


def _resolve(host: str | None, port: int, flags: int = 0) -> Endpoint:
    """Return the first address of a host; raise ``OSError`` if it does not resolve."""
    *_, socket_address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=flags)[0]
    return Endpoint(str(socket_address[0]), port)


def _endpoint(text: str, port: int) -> Endpoint:
    """Parse ADDRESS, ADDRESS:PORT or [ADDRESS]:PORT; raise ``OSError`` or ``ValueError`` if it is invalid."""
    is_bare_ipv6 = text.count(":") > 1 and "[" not in text
    parts = urlsplit(f"//[{text}]" if is_bare_ipv6 else f"//{text}")
    # Numeric addresses only: a host name may resolve to several real servers.
    return _resolve(parts.hostname, parts.port or port, socket.AI_NUMERICHOST)
