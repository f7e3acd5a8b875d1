"""Service discovery: real servers from DNS, files, APIs and commands (``relevo.discovery``)."""

from __future__ import annotations

import socket
from typing import Final

from relevo.daemon.component import Entry, later
from relevo.daemon.sandbox import CONNECT, DESCRIPTORS, INET, LOOK, NAMES, RUN, TLS, Role

ROLE: Final = Role(
    name="discovery",
    user="relevo-discover",
    number=64848,
    why="queries name servers, files and APIs for real servers",
    calls=RUN | DESCRIPTORS | CONNECT | LOOK,
    families=(*INET, socket.AF_UNIX, socket.AF_NETLINK),
    files=NAMES,
    threads=True,
    modules=(
        *TLS,
        "dns.asyncresolver",
        "dns._asyncio_backend",
        *(f"dns.rdtypes.IN.{kind}" for kind in ("A", "AAAA", "SRV")),
        *(f"dns.rdtypes.ANY.{kind}" for kind in ("CNAME", "SOA", "OPT")),
    ),
)

ENTRY: Final = Entry(
    "discovery",
    later("relevo.daemon.discovery.component:DiscoveryPart"),
    needed=lambda configuration, _: any(service.discovery is not None for service in configuration.virtual_servers),
    roles=(ROLE,),
    completes=True,
)
