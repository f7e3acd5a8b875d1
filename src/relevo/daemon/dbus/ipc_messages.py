"""Messages between the D-Bus process and the supervisor."""

from __future__ import annotations

import enum

import msgspec

from relevo.daemon.ipc_messages import Ready, Stop
from relevo.fsm.reporting import Reportable


class State(enum.IntEnum):
    """The state of an instance, with keepalived's numbers."""

    INIT = 0
    BACKUP = 1
    MASTER = 2
    FAULT = 3
    DELETED = 97
    STOP = 98


class Method(enum.StrEnum):
    """The methods that the supervisor executes. The D-Bus process cannot request anything else."""

    PRINT_DATA = "PrintData"
    PRINT_STATS = "PrintStats"
    PRINT_STATS_CLEAR = "PrintStatsClear"
    RELOAD_CONFIG = "ReloadConfig"
    SEND_GARP = "SendGarp"


class InstanceObject(msgspec.Struct, frozen=True, tag=True):
    """The D-Bus object of a VRRP instance. As a message, it reports a new state."""

    path: str
    name: str
    state: State


class ConfigurationReloaded(msgspec.Struct, frozen=True, tag=True):
    """A reload is complete, and ``instances`` replaces all instance objects."""

    instances: tuple[InstanceObject, ...]


class MethodCall(msgspec.Struct, frozen=True, tag=True):
    """A call by the bus client ``sender``. The response is a ``MethodResult`` with the same number."""

    number: int
    method: Method
    sender: str
    instance: str = ""


class MethodResult(msgspec.Struct, frozen=True, tag=True):
    """The result of a ``MethodCall``; ``error`` is empty if it succeeded."""

    number: int
    error: str = ""


FromWorker = Ready | Reportable | MethodCall
ToWorker = InstanceObject | ConfigurationReloaded | MethodResult | Stop
