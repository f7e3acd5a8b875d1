"""The VRRP process (role name "director"): VRRP, BFD, and the VIPs of this node."""

from __future__ import annotations

import socket
from typing import Final

from relevo.daemon.component import Entry, later
from relevo.daemon.sandbox import CONNECT, DESCRIPTORS, INET, RUN, Role
from relevo.host.processes import privileges

ROLE: Final = Role(
    name="director",
    user="relevo-vrrp",
    number=64841,
    why="sends and receives adverts and gratuitous ARP on raw sockets, and configures addresses",
    capabilities=frozenset((privileges.CAP_NET_ADMIN, privileges.CAP_NET_RAW)),
    calls=RUN | DESCRIPTORS | CONNECT,
    families=(*INET, socket.AF_PACKET, socket.AF_NETLINK),
)

ENTRY: Final = Entry(
    "director",
    later("relevo.daemon.vrrp.component:DirectorPart"),
    needed=lambda configuration, _: bool(configuration.vrrp_instances or configuration.static or configuration.bfd_sessions),
    roles=(ROLE,),
    always=True,
)
