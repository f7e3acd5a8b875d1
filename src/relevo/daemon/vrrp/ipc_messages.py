"""Messages between the VRRP process and the supervisor."""

from __future__ import annotations

import msgspec

from relevo.daemon.ipc_messages import DryRun, Ready, Reload, ReloadSteps, Response, Stop, TakeSnapshot
from relevo.fsm.reporting import Reportable
from relevo.model import Configuration
from relevo.node.vrrp.effects import (
    Fence,
    GroupChanged,
    InstanceChanged,
    InstanceContested,
    InstanceNoticed,
    LocalAddresses,
    PeerChanged,
    SessionChanged,
)
from relevo.node.vrrp.inputs import FailoverRequested, Fenced, Observation, PlaneReady, Synced
from relevo.observe.snapshot import VrrpSnapshot


class Start(msgspec.Struct, frozen=True):
    """The initial state of a VRRP process, taken over from the previous one.

    ``masters`` holds the instances that were master, ``placed`` the addresses that were set on interfaces, ``observed`` the
    current tracker values, and ``handed_over`` the instances after a planned failover. ``first`` is true for the daemon's first
    worker.
    """

    configuration: Configuration
    masters: frozenset[str] = frozenset()
    placed: frozenset[tuple[int, str, int]] = frozenset()
    plane_ready: bool = True
    synced: bool = False
    observed: tuple[Observation, ...] = ()
    first: bool = False
    handed_over: frozenset[str] = frozenset()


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
    | InstanceNoticed
    | InstanceContested
    | PeerChanged
    | SessionChanged
    | GroupChanged
    | LocalAddresses
    | SnapshotResponse
    | ReloadSteps
)
ToWorker = (
    FailoverRequested | PeerHelloReceived | Fenced | Synced | PlaneReady | Observation | TakeSnapshot | Reload | DryRun | Stop
)
