"""BGP routes to this node, announced through a routing daemon (``relevo.speakers``)."""

from __future__ import annotations

import socket
from typing import Final

from relevo.daemon.component_spec import ComponentSpec
from relevo.daemon.sandbox import BASE_CALLS, CONNECT_CALLS, IO_CALLS, MODIFY_CALLS, OPEN_CALLS, Role

ROLE: Final = Role(
    name="bgp",
    user="relevo-bgp",
    fallback_uid=64847,
    purpose="announces and withdraws routes through the control socket of BIRD, FRR or ExaBGP",
    calls=BASE_CALLS | IO_CALLS | CONNECT_CALLS | OPEN_CALLS | MODIFY_CALLS | {"listen", "accept", "accept4"},
    families=(socket.AF_UNIX,),
)

ENTRY: Final = ComponentSpec(
    "bgp",
    ".bgp.component:BgpComponent",
    needed=lambda configuration, _: configuration.bgp is not None,
    roles=(ROLE,),
)
