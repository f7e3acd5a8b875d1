"""The state of a VRRP instance, for its state machine and for everything that reads a snapshot."""

from __future__ import annotations

import enum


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
