"""Routes that lead here, announced by a program that speaks BGP (``relevo.speakers``)."""

from __future__ import annotations

import socket
from typing import Final

from relevo.daemon.component import Entry, later
from relevo.daemon.sandbox import CHANGE, CONNECT, DESCRIPTORS, LOOK, RUN, Role

ROLE: Final = Role(
    name="bgp",
    user="relevo-bgp",
    number=64847,
    why="tells BIRD, FRR or ExaBGP by their control sockets what to announce",
    calls=RUN | DESCRIPTORS | CONNECT | LOOK | CHANGE | {"listen", "accept", "accept4"},
    families=(socket.AF_UNIX,),
)

ENTRY: Final = Entry(
    "bgp",
    later("relevo.daemon.bgp.component:BgpPart"),
    needed=lambda configuration, _: configuration.bgp is not None,
    roles=(ROLE,),
)
