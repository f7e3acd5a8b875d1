"""The state of a VRRP instance, for its state machine and for everything that reads a snapshot."""

from __future__ import annotations

import enum
from typing import Final


class VrrpState(enum.StrEnum):
    """The states of RFC 9568 §6.4, keepalived's FAULT, and two of Relevo's own."""

    INIT = "INIT"
    BACKUP = "BACKUP"
    MASTER = "MASTER"
    FAULT = "FAULT"
    LEAVING = "LEAVING"
    """The router has sent priority 0, and keeps its VIPs until the new master sends an advert."""
    HANDING_OVER = "HANDING_OVER"
    """Like LEAVING, but for a planned failover. It ends in BACKUP, or in MASTER if no router takes over."""


VRID_COUNT: Final = 256


def router_number(virtual_router_id: int, ordinal: int) -> int:
    """Return the number by which hellos name an instance. It is the VRID unless an earlier instance has the same one."""
    return ordinal * VRID_COUNT + virtual_router_id
