"""What machines say to the world outside: lines for the log, and events for whoever gets alerts.

They leave the process as they are, so that every process knows them; hence they import nothing of the machines.
"""

from __future__ import annotations

import msgspec

from relevo.model.reason import Reason
from relevo.severity import Severity


class Log(msgspec.Struct, frozen=True, tag=True):
    """A line for the log, in keepalived's words where it has any: people search for them."""

    text: str
    severity: Severity = Severity.INFO


class ServerChanged(msgspec.Struct, frozen=True, tag="ServerChanged"):
    """A check of a server changed. With ``transition`` the server entered or left service by it."""

    service: str
    server: str
    up: bool
    transition: bool
    check: str
    reason: Reason | None
    in_maintenance: bool = False
    """An administrator keeps it out of service, whatever the check says."""


class QuorumChanged(msgspec.Struct, frozen=True, tag="QuorumChanged"):
    """A virtual server gained or lost its quorum; ``weight`` is the live weight."""

    service: str
    up: bool
    weight: int
