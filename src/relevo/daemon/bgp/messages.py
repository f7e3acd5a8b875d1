"""What the BGP worker and the supervisor say to each other."""

from __future__ import annotations

import msgspec

from relevo.daemon.messages import Ready, Stop
from relevo.fsm.reporting import Said
from relevo.model.bgp import Bgp, BgpRoute
from relevo.speakers.base import Present


class Start(msgspec.Struct, frozen=True):
    """What the worker begins with; routes last as long as ``interface``, if there is one."""

    declared: Bgp
    interface: str = ""
    routes: tuple[BgpRoute, ...] = ()


class SpeakerReport(msgspec.Struct, frozen=True, tag=True):
    """What the program that speaks BGP says of itself: sent when it has changed."""

    error: str = ""
    present: Present = Present()


class Cleared(msgspec.Struct, frozen=True, tag=True):
    """No route of a former daemon is left: the interface on which routes depend can be set up."""


class AnnounceRoutes(msgspec.Struct, frozen=True, tag=True):
    """Have these routes announced, and no others."""

    routes: tuple[BgpRoute, ...]


class ExpectRoutes(msgspec.Struct, frozen=True, tag=True):
    """These are all routes that may have to be announced, after a reload."""

    routes: tuple[BgpRoute, ...]


FromWorker = Ready | Said | SpeakerReport | Cleared
ToWorker = AnnounceRoutes | ExpectRoutes | Stop
