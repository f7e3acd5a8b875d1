"""The dashboard, the HTTP API and metrics (``relevo.web``), served by an unprivileged process."""

from __future__ import annotations

import socket
from typing import Final

from relevo.daemon.component_spec import ComponentSpec
from relevo.daemon.sandbox import BASE_CALLS, IO_CALLS, SERVER_CALLS, Role

ROLE: Final = Role(
    name="web",
    user="relevo-web",
    fallback_uid=64846,
    purpose="serves browsers, API clients and Prometheus on sockets that are opened before it starts",
    calls=BASE_CALLS | IO_CALLS | SERVER_CALLS,
    families=(socket.AF_UNIX,),
    modules=("anyio._backends._asyncio",),
)

ENTRY: Final = ComponentSpec(
    "web",
    ".web.component:WebComponent",
    needed=lambda configuration, _: configuration.web is not None,
    roles=(ROLE,),
)
