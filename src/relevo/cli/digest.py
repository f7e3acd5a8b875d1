"""``relevo digest``: the MD5 of pages for the keyword ``digest`` of HTTP_GET and SSL_GET, as keepalived's genhash computes it.

A page is fetched by the probe of a real check, and by no other client: so the digest is the one that the check will compare.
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
from relevo.model.checks import NEVER
from relevo.probes.engine import run_exchange
from relevo.probes.http import HttpExchange

PORTS: Final = {"http": 80, "https": 443}
ANY: Final = "0" * 32
"""A digest that no page has. A check reads a page to its end only if it has to compare the digest."""


@click.command()
@click.argument("url", nargs=-1, required=True)
@click.option("--server", "servers", multiple=True, metavar="ADDRESS[:PORT]", help="Ask this real server, not the URL's host.")
@click.option("--timeout", default=5.0, show_default=True, help="Seconds for each page.")
def digest(url: tuple[str, ...], servers: tuple[str, ...], timeout: float) -> None:
    """Print the MD5 of each page for the line "digest" of HTTP_GET and SSL_GET.

    It is that of the body as checks read it. Several servers have a line each, so that a differing one stands out.
    Exit 1 if a page cannot be had.
    """
    failed = False
    for page in url:
        for server in servers or ("",):  # without any, the host of the URL is asked
            md5, problem = _ask(page, server, timeout)
            if problem:
                subject = f"{page} of {server}" if server else page
                echo(f"relevo: {subject}: {problem}", err=True)
            if md5:
                echo(f"{md5}  {page}  {server}" if server else f"{md5}  {page}")
            failed |= not md5
    if failed:
        sys.exit(1)


def _ask(url: str, server: str, timeout: float) -> tuple[str, str]:
    """Return the digest of a page, and what is wrong with it: an error page has a digest too."""
    parts = _parts(url)
    path = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    port = parts.port or PORTS[parts.scheme]
    try:
        target = _endpoint(server, port) if server else _resolved(parts.hostname, port)
    except (OSError, ValueError) as error:
        return "", str(getattr(error, "strerror", None) or error)
    _, _, host_header = parts.netloc.rpartition("@")  # with the port, and without an account
    check = HttpCheck(
        timing=NEVER,
        connect=target,
        connect_timeout_s=timeout,
        urls=(Url(path=path, digest=ANY, virtualhost=host_header),),
        tls=parts.scheme == "https",
        enable_sni=True,
        sni_name=parts.hostname or "",
    )
    exchange = HttpExchange(check)
    result = asyncio.run(run_exchange(exchange))
    if exchange.page is None:
        return "", str(result.reason)
    status = exchange.page.status
    return exchange.page.digest, "" if 200 <= status <= 299 else f"this is the page of status {status}"


def _parts(url: str) -> SplitResult:
    """Return the parts of a URL; ``UsageError`` if it is none."""
    with contextlib.suppress(ValueError):  # ``port`` raises it too, if it is no number
        parts = urlsplit(url)
        if parts.scheme in PORTS and parts.hostname and parts.port != 0:
            return parts
    raise click.UsageError(f"'{url}' is no URL: write http://HOST/PATH or https://HOST/PATH")


def _resolved(host: str | None, port: int, flags: int = 0) -> Endpoint:
    """Return the first address of a host; ``OSError`` if it has none."""
    *_, socket_address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=flags)[0]
    return Endpoint(str(socket_address[0]), port)


def _endpoint(text: str, port: int) -> Endpoint:
    """Read ADDRESS, ADDRESS:PORT or [ADDRESS]:PORT; ``OSError`` or ``ValueError`` if it is none of them."""
    is_bare_ipv6 = text.count(":") > 1 and "[" not in text
    parts = urlsplit(f"//[{text}]" if is_bare_ipv6 else f"//{text}")
    # Numbers only: a name that has several addresses is no real server.
    return _resolved(parts.hostname, parts.port or port, socket.AI_NUMERICHOST)
