"""Builds the hellos that a node sends to its peers (``directors``) every second, from the state of its processes.

    balancer      ``ServiceStatus``    ─┐
    supervisor    ``HealthSummary``    ─┼─▶ ``HelloSender`` ─▶ hello ─▶ the peer table of each peer
    supervisor    ``SectionDigests``   ─┤
    supervisor    ``StepDownReasons``  ─┘

A node with virtual servers sends one hello for each ``ServiceStatus``. If its balancer hangs, the peers therefore report it as
down.
"""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import asdict, replace

from relevo.model.readiness import MAX_MASTERS, MAX_NAME, Readiness
from relevo.model.reason import Reason
from relevo.model.vrrp_state import VrrpState
from relevo.node.cluster.config_consistency import ServiceStatus
from relevo.node.cluster.hello import MAX_PREFIXES, MAX_STEP_DOWNS, MAX_TEXT, Hello, StepDownReport
from relevo.node.cluster.section_digests import SectionDigests
from relevo.node.vrrp.shared_context import VrrpContext
from relevo.non_utf8 import truncate

HELLO_INTERVAL_S: Final = 1.0


class HealthSummary(msgspec.Struct, frozen=True, tag=True):
    """The level of this node's worst problem, the number of problems, and the worst one as text and as a structured value."""

    level: str = ""
    problems: int = 0
    worst: str = ""
    why: Reason | None = None
    readiness: Readiness | None = None


class StepDownReasons(msgspec.Struct, frozen=True, tag=True):
    """Why this node has stepped down, so that the new master can name the cause in its alert."""

    left: tuple[tuple[bytes, Reason, float], ...] = ()
    """The virtual router IDs that it has released, with the reason and the time; the most recent first."""
    ending: Reason | None = None
    """Why its daemon is stopping, if it is."""


NodeStatus = ServiceStatus | HealthSummary | StepDownReasons | SectionDigests


class HelloSender:
    """Peers identify this node by its ``router_id`` or else ``host``; ``started_at`` is in Unix seconds."""

    def __init__(self, context: VrrpContext, host: str, started_at: float, session: int = 0) -> None:
        self.services: ServiceStatus | None = None  # until the balancer has sent it
        self.health = HealthSummary()
        self.step_down = StepDownReasons()
        self.sections = SectionDigests()
        self._sent = 0
        self._context = context
        self._identity = Hello(host, started_at, 0, session=session, shares_access_and_events=True)

    def receive(self, status: NodeStatus) -> bool:
        """Store a status; return whether a hello is due. A new master needs a step-down reason before it sends its alert."""
        match status:
            case ServiceStatus():
                self.services = status
            case StepDownReasons() if status != self.step_down:
                self.step_down = status
            case SectionDigests() if status != self.sections:
                self.sections = status
            case HealthSummary():
                self.health = status
        return status is self.services or status is self.step_down or status is self.sections

    def describe(self, now: float) -> Hello:
        """Return this node's state, without the limits of the wire format. Its digests are empty while they are unknown."""
        configuration, routers = self._context.configuration, self._context.routers
        services = (self.services or ServiceStatus("", "")) if configuration.virtual_servers else ServiceStatus(rate=0.0)
        step_downs = self.step_down.left[:MAX_STEP_DOWNS]
        return replace(
            self._identity,
            name=configuration.global_defs.router_id or self._identity.name,
            **asdict(services),
            **asdict(self.health),
            routes=len(services.announced),
            masters=tuple(sorted(name for name, router in routers.items() if router.machine.state is VrrpState.MASTER)),
            departures=tuple(StepDownReport(vrids, reason, now - at) for vrids, reason, at in step_downs),
            ending=self.step_down.ending,
            heartbeats=bool(configuration.vrrp_instances),
        )

    def next_hello(self, state: Hello) -> Hello:
        """Return the hello for a result of ``describe``: numbered, and truncated to the limits of the format."""
        self._sent += 1
        return replace(
            state,
            number=self._sent,
            announced=state.announced[:MAX_PREFIXES],
            worst=truncate(state.worst, MAX_TEXT),
            masters=tuple(truncate(name, MAX_NAME) for name in state.masters[:MAX_MASTERS]),
        )
