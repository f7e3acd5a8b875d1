"""What the director and the supervisor say to each other."""

from __future__ import annotations

import msgspec

from relevo.daemon.messages import Answer, Ready, Rehearse, Reload, StepsTaken, Stop, TakeSnapshot
from relevo.fsm.reporting import Said
from relevo.model import Configuration
from relevo.node.vrrp.effects import (
    DirectorChanged,
    Fence,
    GroupChanged,
    InstanceChanged,
    InstanceContested,
    InstanceNoticed,
    LocalAddresses,
    SessionChanged,
)
from relevo.node.vrrp.inputs import Fenced, HandOverRequested, Observation, PlaneReady, Synced
from relevo.observe.snapshot import DirectorSnapshot


class Start(msgspec.Struct, frozen=True):
    """What a director begins with: where the former one was.

    ``masters`` are instances that were master, ``placed`` addresses that were set on interfaces, ``observed`` the present values
    of trackers, ``handed_over`` instances that an administrator had another node take over. ``first`` marks the worker with which
    the daemon starts.
    """

    configuration: Configuration
    masters: frozenset[str] = frozenset()
    placed: frozenset[tuple[int, str, int]] = frozenset()
    plane_ready: bool = True
    synced: bool = False
    observed: tuple[Observation, ...] = ()
    first: bool = False
    handed_over: frozenset[str] = frozenset()


class Report(Answer, frozen=True, tag=True):
    """Answer to ``TakeSnapshot``."""

    snapshot: DirectorSnapshot


class LinkMade(msgspec.Struct, frozen=True, tag=True):
    """The worker has made a virtual link, and may not change what only files below /proc/sys can."""

    name: str


class HelloHeard(msgspec.Struct, frozen=True, tag=True):
    """The balancer has got a hello from the director at ``address``, which says that it sends beats."""

    address: str


FromWorker = (
    Ready
    | LinkMade
    | Fence
    | Said
    | InstanceChanged
    | InstanceNoticed
    | InstanceContested
    | DirectorChanged
    | SessionChanged
    | GroupChanged
    | LocalAddresses
    | Report
    | StepsTaken
)
ToWorker = HandOverRequested | HelloHeard | Fenced | Synced | PlaneReady | Observation | TakeSnapshot | Reload | Rehearse | Stop
