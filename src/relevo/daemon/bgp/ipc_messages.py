"""Messages between the BGP worker and the supervisor."""

from __future__ import annotations

import msgspec

from relevo.daemon.ipc_messages import Ready, Stop
from relevo.fsm.reporting import Reportable
from relevo.model.bgp import Bgp, BgpRoute
from relevo.speakers.base import SpeakerState


class Start(msgspec.Struct, frozen=True):
    """The worker's initial state. If ``interface`` is set, the routes exist only as long as that interface does."""

    declared: Bgp
    interface: str = ""
    routes: tuple[BgpRoute, ...] = ()


class SpeakerReport(msgspec.Struct, frozen=True, tag=True):
    """The state of the routing daemon, sent whenever it changes."""

    error: str = ""
    present: SpeakerState = SpeakerState()


class StaleRoutesCleared(msgspec.Struct, frozen=True, tag=True):
    """No routes of a previous daemon remain, so the next-hop interface can be set up."""


class AnnounceRoutes(msgspec.Struct, frozen=True, tag=True):
    """Announce exactly these routes."""

    routes: tuple[BgpRoute, ...]


class ExpectRoutes(msgspec.Struct, frozen=True, tag=True):
    """All routes that may be announced under the reloaded configuration."""

    routes: tuple[BgpRoute, ...]


FromWorker = Ready | Reportable | SpeakerReport | StaleRoutesCleared
ToWorker = AnnounceRoutes | ExpectRoutes | Stop
