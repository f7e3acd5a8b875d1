"""The process of the ``proxy`` data plane, which relays connections in user space (``relevo.planes.proxy``)."""

from __future__ import annotations

import socket
from pathlib import Path
from typing import Final

from relevo.daemon.component import Entry, later
from relevo.daemon.sandbox import CONNECT, DESCRIPTORS, INET, LOOK, RUN, SERVE, Role
from relevo.host.processes import privileges
from relevo.host.processes.landlock import READ
from relevo.planes import registry

ROLE: Final = Role(
    name="proxy",
    user="relevo-proxy",
    number=64843,
    why="listens on the VIPs, also on ports below 1024, and relays connections",
    capabilities=frozenset((privileges.CAP_NET_BIND_SERVICE,)),
    calls=RUN | DESCRIPTORS | CONNECT | SERVE | LOOK,
    families=(*INET, socket.AF_UNIX),
    files=((Path("/proc/sys/net/ipv4/ip_local_port_range"), READ),),
)

ENTRY: Final = Entry(
    "proxy",
    later("relevo.daemon.proxy.component:ProxyPart"),
    needed=lambda configuration, plane: bool(configuration.virtual_servers) and registry.needs_process(plane),
    roles=(ROLE,),
)
