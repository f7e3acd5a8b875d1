"""The flight recorder of the VRRP engine, and the snapshot from which a replay continues.

It omits only what no decision depends on: the virtual servers of a configuration, and the hellos of a peer that is already up.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import get_args

import msgspec
from msgspec.structs import asdict, replace

from relevo.fsm.heartbeat import PeerLiveness
from relevo.model import Configuration
from relevo.node.recorder.recorder import Recorder
from relevo.node.recorder.ring_buffer import Memory
from relevo.node.vrrp import inputs as see
from relevo.node.vrrp.effects import Effect, GroupChanged, InstanceChanged, PeerChanged, SessionChanged
from relevo.node.vrrp.engine import VrrpEngine
from relevo.node.vrrp.inputs import Input, NetworkState
from relevo.node.vrrp.resume_state import FIRST_START, ResumeState
from relevo.node.vrrp.tracker_values import declared_trackers
from relevo.wire.bfd import SessionState

Decision = InstanceChanged | GroupChanged | SessionChanged | PeerChanged


class BfdSnapshot(msgspec.Struct, frozen=True):
    """A BFD session in a snapshot. ``neighbour`` is the discriminator of the other end."""

    name: str
    discriminator: int
    neighbour: int
    up: bool


class VrrpStart(ResumeState, frozen=True, kw_only=True, tag=True):
    """The snapshot at the start of a segment: the arguments of a ``VrrpEngine``.

    For a running engine (``resumed``) they are those with which a worker would replace it after a crash. BFD also needs its
    ``sessions``, because the recorded neighbour does not repeat its handshake. ``fails`` means that a system operation was
    failing at that time: a replay would retry it at different times, so its decisions are not compared.
    """

    configuration: Configuration
    world: NetworkState
    resumed: bool = False
    sessions: tuple[BfdSnapshot, ...] = ()
    fails: bool = False
    directors: tuple[PeerLiveness, ...] = ()
    unreachable: tuple[see.HellosMissed, ...] = ()


class VrrpRecorder(Recorder):
    """Forwards calls to its ``engine`` and records them."""

    DECISIONS = frozenset(get_args(Decision))

    def __init__(
        self,
        configuration: Configuration,
        network: NetworkState,
        memory: Memory,
        state: ResumeState = FIRST_START,
        *,
        draw: Callable[[], float] = lambda: 0.5,
        utc: Callable[[], float] = lambda: 0.0,
    ) -> None:
        super().__init__(memory, utc)
        self._start: VrrpStart | None = VrrpStart(configuration=configuration, world=network, **asdict(state))
        self._links = network.links  # as last observed: the engine may apply a link change after a delay
        self.engine = VrrpEngine(configuration, network, state, draw=self.recorded_source(draw), utc=self.recorded_source(utc))

    def start(self, now: float) -> list[Effect]:
        self.begin(now)
        self._start = None
        return self._record_outcome(self.engine.start(now))

    def receive(self, observed: Input, now: float) -> list[Effect]:
        if isinstance(observed, see.HelloReceived):
            is_return = self.engine.context.peers.rows[observed.address].down and not isinstance(observed.said, str)
            if not is_return:
                return self.engine.receive(observed, now)
        if isinstance(observed, see.Configure | see.NetworkObserved):
            self._links = observed.world.links
        if isinstance(observed, see.Configure):
            configuration = _without_services(observed.configuration)
            self._record_call((replace(observed, configuration=configuration),), now, configures=True)
        else:
            self._record_call((observed,), now)
        return self._record_outcome(self.engine.receive(observed, now))

    def receive_all(self, inputs: Sequence[Input], now: float) -> list[Effect]:
        """Process inputs that arrived together: packets, or the results of effects."""
        if not inputs:  # a replay would treat a call without inputs as a timer call
            return []
        self._record_call(inputs, now)
        return self._record_outcome(self.engine.receive_all(inputs, now))

    def expire(self, now: float) -> list[Effect]:
        self._record_call((), now)
        return self._record_outcome(self.engine.expire(now))

    def snapshot_state(self, now: float) -> VrrpStart:
        start = self._start
        if start is None:
            start = snapshot(self.engine, replace(self.engine.network, links=self._links), now)
        return replace(start, configuration=_without_services(start.configuration))


def _without_services(configuration: Configuration) -> Configuration:
    """Return the configuration without virtual servers, which VRRP does not use and which may have ten thousand servers."""
    return replace(configuration, virtual_servers=())


def snapshot(engine: VrrpEngine, network: NetworkState, now: float) -> VrrpStart:
    routers, context = engine.routers.values(), engine.context
    sources = sorted(declared_trackers(context.configuration))
    return VrrpStart(
        configuration=context.configuration,
        world=network,
        masters=frozenset(router.instance.name for router in routers if router.machine.has_addresses),
        handed_over=frozenset(router.instance.name for router in routers if router.machine.preemption.suppressed),
        outdated_primaries=engine.primaries.outdated,
        placed=frozenset(context.addresses.placed),
        plane_ready=all(router.machine.preemption.plane_ready for router in routers),
        plane_failing=engine.takeover_offers.failing,
        standby=engine.virtual_routers.standby,
        synced=any(router.machine.preemption.synced for router in routers),
        observed=tuple(context.tracker_values.observation(kind, name) for kind, name in sources),
        hold_s=max(0.0, engine.virtual_routers.hold_until - now),
        resumed=True,
        directors=tuple(context.peers.heartbeats()),
        unreachable=tuple(see.HellosMissed(address, peer.name) for address, peer in context.peers.unreachable().items()),
        fails=any(router.socket_backoff.fault or router.failed_to_send or router.address_failures.rejected for router in routers),
        sessions=tuple(
            BfdSnapshot(name, machine.discriminator, machine.remote_discriminator, machine.state is SessionState.UP)
            for name, machine in engine.sessions.machines.items()
        ),
    )
