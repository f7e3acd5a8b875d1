"""The output of the state machines: log lines, and events for alerts.

These types are sent between processes unchanged, so every process imports them. They must not import any state machine.
"""

from __future__ import annotations

import msgspec

from relevo.model.endpoint import Endpoint
from relevo.model.reason import Reason
from relevo.model.services import QuorumBlock
from relevo.severity import Severity


class Log(msgspec.Struct, frozen=True, tag=True):
    """A log line. It uses keepalived's wording where keepalived has the same message, because users search for it."""

    text: str
    severity: Severity = Severity.INFO


class ServerChanged(msgspec.Struct, frozen=True, tag=True):
    """A check of a server changed status. ``transition`` is set if the server entered or left service as a result."""

    service: str
    server: str
    up: bool
    transition: bool
    check: str
    reason: Reason | None
    in_maintenance: bool = False
    """Whether an override keeps the server out of service, regardless of the check."""


class StandbyChanged(msgspec.Struct, frozen=True, tag=True):
    """A server that is out of service has been found to have another role (``is_standby``), or to have failed instead.

    It precedes any ``ServerChanged`` for the same result. ``was_failed`` is set if the server had failed before.
    """

    service: str
    server: str
    is_standby: bool
    was_failed: bool
    check: str
    reason: Reason | None
    in_maintenance: bool = False


class QuorumChanged(msgspec.Struct, frozen=True, tag=True):
    """A virtual server gained or lost its quorum; ``weight`` is the live weight."""

    service: str
    up: bool
    weight: int
    uses_backups: bool = False
    """Whether backup servers receive the clients, so that the service works without quorum."""


class FailoverChanged(msgspec.Struct, frozen=True, tag=True):
    """The backup servers of a virtual server have taken over, or are no longer used."""

    service: str
    uses_backups: bool
    has_quorum: bool


class WriterChanged(msgspec.Struct, frozen=True, tag=True):
    """A ``single_writer`` service has another writer, or none."""

    service: str
    writer: Endpoint | None


class BlockQuorumChanged(msgspec.Struct, frozen=True, tag=True):
    """The block with this ``number`` in ``VirtualServer.blocks`` gained or lost its quorum."""

    service: str
    number: int
    block: QuorumBlock
    up: bool
