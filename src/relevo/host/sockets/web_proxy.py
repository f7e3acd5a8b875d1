"""The HTTP proxy that the environment names for a URL, as for curl and kubectl.

    https_proxy=http://name:password@proxy.example.com:3128
    no_proxy=.internal,10.0.0.0/8,consul:8500

A variable may hold a password, so no message repeats its value.
"""

from __future__ import annotations

import contextlib
from base64 import b64encode
from collections.abc import Mapping
from ipaddress import ip_address, ip_network
from typing import Final
from urllib.parse import unquote_to_bytes, urlsplit

import msgspec

from relevo.model.endpoint import Endpoint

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
