"""keepalived's D-Bus interface (``enable_dbus``), served on the system bus by an unprivileged process."""

from __future__ import annotations

import socket
from typing import Final

from relevo.daemon.component_spec import ComponentSpec
from relevo.daemon.sandbox import BASE_CALLS, CONNECT_CALLS, IO_CALLS, Role

ROLE: Final = Role(
    name="dbus",
    user="relevo-dbus",
    fallback_uid=0,  # the bus rejects a UID that has no account, and keepalived's bus policy accepts root
    purpose="serves keepalived's VRRP objects on the D-Bus system bus",
    calls=BASE_CALLS | IO_CALLS | CONNECT_CALLS,
    families=(socket.AF_UNIX,),
)

ENTRY: Final = ComponentSpec(
    "dbus",
    ".dbus.component:DbusComponent",
    needed=lambda configuration, _: configuration.global_defs.enable_dbus and bool(configuration.vrrp_instances),
    roles=(ROLE,),
)
