"""Messages between the SNMP process and the supervisor. The worker has at most one request of each kind pending."""

from __future__ import annotations

import enum

import msgspec

from relevo.daemon.ipc_messages import Ready, Stop
from relevo.fsm.events import QuorumChanged, ServerChanged
from relevo.fsm.reporting import Reportable
from relevo.model.snapshot import BalancerSnapshot, VrrpSnapshot
from relevo.node.balancer.effects import ServerFound
from relevo.node.balancer.inputs import UseConfiguration
from relevo.node.vrrp.effects import GroupChanged, InstanceChanged
from relevo.snmp.changes import Change
from relevo.snmp.traps import ServicesStopped


class Resource(enum.Enum):
    CONNECTION = "connection"
    VRRP = "vrrp"
    BALANCER = "balancer"


class Request(msgspec.Struct, frozen=True, tag=True):
    """The response is a ``Reply`` with the same number."""

    number: int
    resource: Resource


class Reply(msgspec.Struct, frozen=True, tag=True):
    """The requested snapshot, or an ``error``. A connection is passed as a descriptor before its reply."""

    number: int
    vrrp: VrrpSnapshot = VrrpSnapshot()
    balancer: BalancerSnapshot = BalancerSnapshot()
    program_files: dict[str, str | None] = {}
    """The entries of ``NodeState.program_files`` for the tables of that snapshot."""
    default_sender: str = ""
    """The value of ``NodeState.default_sender``."""
    error: str = ""


class TrackerChanged(msgspec.Struct, frozen=True, tag=True):
    """A tracker has a new value, which may have changed a priority."""


TrapEvent = InstanceChanged | GroupChanged | ServerChanged | ServerFound | QuorumChanged | ServicesStopped
FromWorker = Ready | Reportable | Request | Change
ToWorker = Reply | UseConfiguration | TrackerChanged | TrapEvent | Stop
