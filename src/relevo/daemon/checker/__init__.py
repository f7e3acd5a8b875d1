"""The checker process: runs the health checks of ``vrrp_script`` blocks."""

from __future__ import annotations

import socket
from typing import Final

from relevo.daemon.component_spec import ComponentSpec
from relevo.daemon.sandbox import BASE_CALLS, CONNECT_CALLS, INET, IO_CALLS, OPEN_CALLS, TLS, Role
from relevo.host.processes import privileges

ROLE: Final = Role(
    name="checker",
    user="relevo-track",
    fallback_uid=64850,
    purpose="runs the health checks of trackers, also from source ports below 1024",
    capabilities=frozenset((privileges.CAP_NET_BIND_SERVICE,)),
    calls=BASE_CALLS | IO_CALLS | CONNECT_CALLS | OPEN_CALLS,
    families=(*INET, socket.AF_UNIX),
    threads=True,
    modules=TLS,
)

ENTRY: Final = ComponentSpec(
    "checker",
    ".checker.component:CheckerComponent",
    needed=lambda configuration, _: bool(configuration.trackers.checks),
    roles=(ROLE,),
)
