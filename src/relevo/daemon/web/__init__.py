"""The dashboard, the HTTP API and metrics (``relevo.web``), served by an unprivileged process."""

from __future__ import annotations

import socket
from typing import Final

from relevo.daemon.component import Entry, later
from relevo.daemon.sandbox import DESCRIPTORS, RUN, SERVE, Role

ROLE: Final = Role(
    name="web",
    user="relevo-web",
    number=64846,
    why="serves browsers, API clients and Prometheus on sockets that are opened before it starts",
    calls=RUN | DESCRIPTORS | SERVE,
    families=(socket.AF_UNIX,),
    modules=("anyio._backends._asyncio",),
)

ENTRY: Final = Entry(
    "web",
    later("relevo.daemon.web.component:WebPart"),
    needed=lambda configuration, _: configuration.web is not None,
    roles=(ROLE,),
)
