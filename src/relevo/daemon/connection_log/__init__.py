"""The connection log and ``relevo trace --watch``, which receive the same records from the data plane."""

from __future__ import annotations

from typing import Final

from relevo.daemon.component_spec import ComponentSpec, has_virtual_servers

ENTRY: Final = ComponentSpec("connection log", ".connection_log.component:ConnectionLogComponent", needed=has_virtual_servers)
