"""Service discovery: real servers from DNS, files, APIs and commands (``relevo.discovery``)."""

from __future__ import annotations

import socket
from typing import Final

from relevo.daemon.component_spec import ComponentSpec
from relevo.daemon.sandbox import BASE_CALLS, CONNECT_CALLS, INET, IO_CALLS, OPEN_CALLS, RESOLVER_FILES, TLS, Role

ROLE: Final = Role(
    name="discovery",
    user="relevo-discover",
    fallback_uid=64848,
    purpose="queries name servers, files and APIs for real servers",
    calls=BASE_CALLS | IO_CALLS | CONNECT_CALLS | OPEN_CALLS,
    families=(*INET, socket.AF_UNIX, socket.AF_NETLINK),
    files=RESOLVER_FILES,
    threads=True,
    modules=(
        *TLS,
        "dns.asyncresolver",
        "dns._asyncio_backend",
        *(f"dns.rdtypes.IN.{kind}" for kind in ("A", "AAAA", "SRV")),
        *(f"dns.rdtypes.ANY.{kind}" for kind in ("CNAME", "SOA", "OPT")),
    ),
)

ENTRY: Final = ComponentSpec(
    "discovery",
    ".discovery.component:DiscoveryComponent",
    needed=lambda configuration, _: any(service.discovery is not None for service in configuration.virtual_servers),
    roles=(ROLE,),
    augments=True,
)
