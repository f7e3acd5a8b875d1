"""The process of the ``proxy`` data plane, which relays connections in user space (``relevo.planes.proxy``)."""

from __future__ import annotations

import socket
from pathlib import Path
from typing import Final

from relevo.daemon.component_spec import ComponentSpec
from relevo.daemon.sandbox import BASE_CALLS, CONNECT_CALLS, INET, IO_CALLS, OPEN_CALLS, SERVER_CALLS, Role
from relevo.host import libc
from relevo.host.processes import privileges
from relevo.host.processes.landlock import READ
from relevo.planes import registry

ROLE: Final = Role(
    name="proxy",
    user="relevo-proxy",
    fallback_uid=64843,
    purpose="listens on the VIPs, also on ports below 1024, and relays connections",
    capabilities=frozenset((privileges.CAP_NET_BIND_SERVICE,)),
    calls=BASE_CALLS | IO_CALLS | CONNECT_CALLS | SERVER_CALLS | OPEN_CALLS,
    ioctls=(libc.SIOCATMARK, libc.SIOCOUTQ),
    families=(*INET, socket.AF_UNIX),
    files=((Path("/proc/sys/net/ipv4/ip_local_port_range"), READ),),
)

ENTRY: Final = ComponentSpec(
    "proxy",
    ".proxy.component:ProxyComponent",
    needed=lambda configuration, plane: bool(configuration.virtual_servers) and registry.needs_process(plane),
    roles=(ROLE,),
)
