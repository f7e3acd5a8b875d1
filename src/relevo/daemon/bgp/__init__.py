"""BGP routes to this node, announced through a routing daemon (``relevo.speakers``)."""

from __future__ import annotations

import socket
from typing import Final

from relevo.daemon.component import Entry, later
from relevo.daemon.sandbox import CHANGE, CONNECT, DESCRIPTORS, LOOK, RUN, Role

ROLE: Final = Role(
    name="bgp",
    user="relevo-bgp",
    number=64847,
    why="announces and withdraws routes through the control socket of BIRD, FRR or ExaBGP",
    calls=RUN | DESCRIPTORS | CONNECT | LOOK | CHANGE | {"listen", "accept", "accept4"},
    families=(socket.AF_UNIX,),
)

ENTRY: Final = Entry(
    "bgp",
    later("relevo.daemon.bgp.component:BgpPart"),
    needed=lambda configuration, _: configuration.bgp is not None,
    roles=(ROLE,),
)
