"""The changes that a SET can make. The types limit what the supervisor accepts from the SNMP process."""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec

from relevo.fsm.server_health import MAX_WEIGHT


class SetPriority(msgspec.Struct, frozen=True, tag=True):
    instance: str
    priority: Annotated[int, msgspec.Meta(ge=1, le=255)]


class SetFlag(msgspec.Struct, frozen=True, tag=True):
    instance: str
    flag: Literal["preempt", "accept"]
    enabled: bool


class SetWeight(msgspec.Struct, frozen=True, tag=True):
    """A ``weight`` of ``None`` is the configured one."""

    service: str
    server: str
    weight: Annotated[int, msgspec.Meta(ge=0, le=MAX_WEIGHT)] | None


Change = SetPriority | SetFlag | SetWeight
