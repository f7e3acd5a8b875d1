"""The SNMP subagent (``relevo.snmp``), run by an unprivileged process."""

from __future__ import annotations

import socket
from typing import Final

from relevo.daemon.component_spec import ComponentSpec
from relevo.daemon.sandbox import Role

ROLE: Final = Role(
    name="snmp",
    user="relevo-snmp",
    fallback_uid=64849,
    purpose="responds to SNMP queries and sends traps, on a connection to snmpd that the supervisor opens",
    families=(socket.AF_UNIX,),
)

ENTRY: Final = ComponentSpec(
    "snmp",
    ".snmp.component:SnmpComponent",
    needed=lambda configuration, _: configuration.snmp is not None,
    roles=(ROLE,),
)
