"""The VRRP process (role name "director"): VRRP, BFD, and the VIPs of this node."""

from __future__ import annotations

import socket
from typing import Final

from relevo.daemon.component import ComponentSpec, lazy_factory
from relevo.daemon.sandbox import BASE_CALLS, CONNECT_CALLS, INET, IO_CALLS, Role
from relevo.host.processes import privileges

ROLE: Final = Role(
    name="director",
    user="relevo-vrrp",
    fallback_uid=64841,
    purpose="sends and receives adverts and gratuitous ARP on raw sockets, and configures addresses",
    capabilities=frozenset((privileges.CAP_NET_ADMIN, privileges.CAP_NET_RAW)),
    calls=BASE_CALLS | IO_CALLS | CONNECT_CALLS,
    families=(*INET, socket.AF_PACKET, socket.AF_NETLINK),
)

ENTRY: Final = ComponentSpec(
    "director",
    lazy_factory("relevo.daemon.vrrp.component:VrrpComponent"),
    needed=lambda configuration, _: bool(configuration.vrrp_instances or configuration.static or configuration.bfd_sessions),
    roles=(ROLE,),
    always=True,
)
