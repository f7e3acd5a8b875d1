"""Routes that lead here, announced by a program that speaks BGP (``relevo.speakers``)."""

from __future__ import annotations

import socket
from typing import Final

from relevo.daemon.confinement import CHANGE, CONNECT, DESCRIPTORS, LOOK, RUN, Role
from relevo.daemon.part import Entry, later

ROLE: Final = Role(
    name="bgp",
    user="relevo-bgp",
    number=64847,
    why="tells BIRD, FRR or ExaBGP by their control sockets what to announce",
    calls=RUN | DESCRIPTORS | CONNECT | LOOK | CHANGE | {"listen", "accept", "accept4"},
    families=(socket.AF_UNIX,),
)

ENTRY: Final = Entry(
    "bgp", later("relevo.daemon.bgp.part:BgpPart"), needed=lambda configuration, _: configuration.bgp is not None, roles=(ROLE,)
)
