"""The VRRP process: VRRP, BFD, the VIPs of this node, and the messages between nodes."""

from __future__ import annotations

import socket
from typing import Final

from relevo.daemon.component_spec import ComponentSpec
from relevo.daemon.sandbox import BASE_CALLS, CONNECT_CALLS, INET, IO_CALLS, Role
from relevo.host.processes import privileges

ROLE: Final = Role(
    name="vrrp",
    user="relevo-vrrp",
    fallback_uid=64841,
    purpose="exchanges adverts and ARP on raw sockets, exchanges hellos and heartbeats, and configures addresses",
    capabilities=frozenset((privileges.CAP_NET_ADMIN, privileges.CAP_NET_RAW)),
    calls=BASE_CALLS | IO_CALLS | CONNECT_CALLS,
    families=(*INET, socket.AF_PACKET, socket.AF_NETLINK),
)

ENTRY: Final = ComponentSpec(
    "vrrp",
    ".vrrp.component:VrrpComponent",
    needed=lambda file, _: bool(file.vrrp_instances or file.static or file.bfd_sessions or file.directors.addresses),
    roles=(ROLE,),
    always=True,
)


ADDRESS_PROVIDERS: Final = ComponentSpec(
    "address providers",
    ".address_provider:AddressProviders",
    needed=lambda configuration, _: any(instance.address_provider for instance in configuration.vrrp_instances),
)
