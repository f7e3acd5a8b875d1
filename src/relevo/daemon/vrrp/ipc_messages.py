"""Messages between the VRRP process and the supervisor."""

from __future__ import annotations

import msgspec

from relevo.daemon.ipc_messages import DryRun, Ready, Reload, ReloadSteps, Response, Stop, TakeSnapshot
from relevo.fsm.reporting import Reportable
from relevo.node.vrrp.effects import (
    Fence,
    GroupChanged,
    GroupHandover,
    InstanceChanged,
    InstanceContested,
    InstanceHandover,
    InstanceNoticed,
    LocalAddresses,
    PeerChanged,
    SessionChanged,
)
from relevo.node.vrrp.inputs import FailoverRequested, Fenced, Observation, PlaneReady, Synced
from relevo.observe.snapshot import VrrpSnapshot


class SnapshotResponse(Response, frozen=True, tag=True):
    snapshot: VrrpSnapshot


class LinkCreated(msgspec.Struct, frozen=True, tag=True):
    """The worker has created a virtual link, and cannot write that link's settings under /proc/sys."""

    name: str


class PeerHelloReceived(msgspec.Struct, frozen=True, tag=True):
    """The balancer has received a hello from the peer at ``address``, which states that the peer sends heartbeats."""

    address: str


FromWorker = (
    Ready
    | LinkCreated
    | Fence
    | Reportable
    | InstanceChanged
    | InstanceHandover
    | InstanceNoticed
    | InstanceContested
    | PeerChanged
    | SessionChanged
    | GroupChanged
    | GroupHandover
    | LocalAddresses
    | SnapshotResponse
    | ReloadSteps
)
ToWorker = (
    FailoverRequested | PeerHelloReceived | Fenced | Synced | PlaneReady | Observation | TakeSnapshot | Reload | DryRun | Stop
)
