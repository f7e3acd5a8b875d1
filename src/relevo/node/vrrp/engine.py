"""The VRRP engine: every virtual router of a configuration, with its sync groups and addresses.

::

    cable unplugged ─▶ NetworkObserved ─▶ interfaces: the link is down
                                          reconcile:  VI_1 has a fault and steps down ─▶ priority 0, RemoveAddress
                                          buffer:     the effects in the order in which the driver must execute them

Each concern is a separate component with its own inputs and timers. The engine dispatches the inputs. After an input that can
affect more than one router, it reconciles: it compares what the routers need with the current state.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from relevo.fsm.base import earliest
from relevo.fsm.vrrp import State
from relevo.model import Configuration
from relevo.node.component import Part
from relevo.node.vrrp import inputs as observation
from relevo.node.vrrp.bfd import Sessions
from relevo.node.vrrp.context import Situation
from relevo.node.vrrp.effect_ordering import EffectBuffer
from relevo.node.vrrp.effects import Confirm, Effect, OpenPort
from relevo.node.vrrp.garp import Announcements
from relevo.node.vrrp.heartbeat.failover import SecondWay
from relevo.node.vrrp.inputs import AddressKey, Input, ObservedAddress, SetAddress, World
from relevo.node.vrrp.interfaces import Interfaces
from relevo.node.vrrp.receive import Hearing
from relevo.node.vrrp.reconcile_addresses import removal, wanted_addresses
from relevo.node.vrrp.reevaluate_instances import Standings
from relevo.node.vrrp.router import Router
from relevo.node.vrrp.tracker_values import SourceKey, Sources
from relevo.node.vrrp.unicast_peers import Peers
from relevo.node.vrrp.virtual_routers import VirtualRouters
from relevo.wire import rtnetlink

_FREQUENT = (
    observation.PacketReceived,
    observation.BfdReceived,
    observation.AddressClaimed,
    observation.PeersMissed,
    observation.StoodStill,
)
"""These inputs arrive by the thousand, so the engine reconciles only if a component has set ``situation.unsettled``."""


class Director:
    """All virtual routers. These arguments describe the state from before this engine started:

    resume, placed        the instances that were master, and the addresses that were set
    handed_over           the instances that ``relevo failover`` has moved to another node: they do not preempt
    plane_ready, synced   no router preempts until the data plane has its services and (``preempt_when_synced``) connections
    sources               the tracker values that are already known

    No router takes over in the first ``hold_s`` seconds. ``draw`` returns random numbers in [0, 1), ``utc`` Unix seconds.
    """

    def __init__(
        self,
        configuration: Configuration,
        world: World,
        *,
        resume: frozenset[str] = frozenset(),
        handed_over: frozenset[str] = frozenset(),
        placed: Iterable[AddressKey] = (),
        plane_ready: bool = True,
        synced: bool = False,
        sources: Mapping[SourceKey, int | None] | None = None,
        hold_s: float = 0.0,
        draw: Callable[[], float] = lambda: 0.5,
        utc: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self._first = configuration  # ``start`` applies it like a reload of an empty configuration
        self._hold_s = hold_s
        self.situation = Situation(world, Sources(sources or {}), placed)
        self._announcements = Announcements(self.situation)
        self.virtual_routers = VirtualRouters(
            self.situation,
            self._announcements,
            resume=resume,
            handed_over=handed_over,
            plane_ready=plane_ready,
            synced=synced,
            utc=utc,
        )
        self._standings = Standings(self.situation, self.virtual_routers)
        self._interfaces = Interfaces(self.situation, self.virtual_routers, self._announcements)
        self.sessions = Sessions(self.situation, draw)
        self.peers = Peers(self.virtual_routers.advertised_to)
        self.hearing = Hearing(self.situation, self.virtual_routers, self.peers)
        self.second_way = SecondWay(self.situation, self.virtual_routers, self._announcements)
        # Announcements first: those that other components queue must be sent in a later step than the one that adds the address.
        self._parts: tuple[Part[Effect], ...] = (
            self._announcements,
            self.virtual_routers,
            self._interfaces,
            self.sessions,
            self.hearing,
            self.peers,
            self.second_way,
            self.second_way.signs,
            self.second_way.roll_call,
            self.second_way.proof,
        )
        self._out = EffectBuffer()

    @property
    def configuration(self) -> Configuration:
        """The active configuration."""
        return self.situation.configuration

    @property
    def world(self) -> World:
        """The network state as it will be when all requested operations have completed."""
        return self.situation.world

    @property
    def routers(self) -> dict[str, Router]:
        """The virtual routers by name, in configuration order."""
        return self.situation.routers

    @property
    def finished(self) -> bool:
        """Whether a stop is complete."""
        return self.situation.stopping and all(router.machine.state is State.INIT for router in self.routers.values())

    @property
    def promoting_links(self) -> frozenset[int]:
        """The indexes of the links on which the kernel must promote secondary addresses while this node runs."""
        if self.finished:
            return frozenset()
        names = {instance.interface for instance in self.configuration.vrrp_instances if instance.promote_secondaries}
        return frozenset(self.world.links[name].index for name in names if name in self.world.links)

    @property
    def lifetimes(self) -> dict[SetAddress, int]:
        """The addresses that expire unless they are renewed, with their lifetimes in seconds."""
        return lifetimes(self.situation) if self.second_way.proof.yields and not self.finished else {}

    # -- state machine interface -------------------------------------------------------------------------------

    def start(self, now: float) -> list[Effect]:
        """Start with the first configuration."""
        self.virtual_routers.hold_until = now + self._hold_s if self._hold_s else 0.0
        self._configure(self._first, now)
        return self._finish(now)

    def receive(self, observed: Input, now: float) -> list[Effect]:
        """Process an input; return effects in order."""
        return self.receive_all((observed,), now)

    def receive_all(self, inputs: Iterable[Input], now: float) -> list[Effect]:
        """Process inputs that arrived together, and reconcile only once: at startup a thousand sockets may open."""
        self._announcements.begin()
        for observed in inputs:
            match observed:
                case observation.Configure(configuration=configuration, world=world):
                    self._hand_out(observation.NetworkObserved(world), now)
                    if not self.situation.stopping:  # a reload must not start routers again
                        self._configure(configuration, now)
                case observation.StopRequested():
                    self._stop(now)
                case observation.Confirmed():
                    self._out.confirmed = True
                    self.situation.unsettled |= self.virtual_routers.confirm()
                case _:
                    self._hand_out(observed, now)
                    self.situation.unsettled |= not isinstance(observed, _FREQUENT)
        return self._finish(now)

    def deadline(self) -> float | None:
        """Return when ``expire`` must be called next."""
        return earliest(part.deadline() for part in self._parts)

    def expire(self, now: float) -> list[Effect]:
        """Process every timer that is due."""
        self._announcements.begin()
        for part in self._parts:
            self._out.add(part.expire(now))
        return self._finish(now)

    # -- inputs that affect every component --------------------------------------------------------------------

    def _hand_out(self, observed: Input, now: float) -> None:
        for part in self._parts:
            if isinstance(observed, part.INPUTS):
                self._out.add(part.receive(observed, now))

    def _configure(self, configuration: Configuration, now: float) -> None:
        """Apply a configuration. Trackers and BFD sessions come first, because the routers that track them read their values."""
        former, self.situation.configuration = self.situation.configuration, configuration
        self.situation.sources.configure(configuration)
        self._interfaces.link_delays.configure(configuration.link_delays)
        self.peers.configure(configuration, now)
        self._out.add(self.sessions.configure(configuration.bfd_sessions, now))
        self._out.add(self.virtual_routers.configure(former, configuration, now))
        self._out.add(self.second_way.configure(now))
        self.situation.unsettled = True

    def _stop(self, now: float) -> None:
        self.situation.stopping = True
        self._out.add(self.sessions.stop(now))
        self._out.add(self.virtual_routers.stop(now))
        self.situation.unsettled = True

    # -- reconciliation ----------------------------------------------------------------------------------------

    def _finish(self, now: float) -> list[Effect]:
        """End a step: reconcile if something has changed on which masters, sockets or addresses depend; return all effects."""
        if self.situation.unsettled:
            # The order matters: each line depends on the results of those above it.
            self._out.add(self._standings.match_ports())
            self._out.add(self.second_way.proof.match())  # may give all routers a fault
            self._out.add(self._standings.judge(now))  # decides which routers are master
            self._out.add(self.second_way.match(now))  # may make a master step down, and selects the hosts to probe by ARP
            self._out.add(self.hearing.match_claims(self.second_way.roll_call.addresses))
            self._out.add(self.hearing.rivals.match_masters())
            self._out.add(self._interfaces.match_links())  # addresses are set on them
            self._out.add(self._interfaces.match_network(now, finished=self.finished))
            self._announcements.settle()
            self.situation.unsettled = False
        return self._out.flush(self.virtual_routers.is_master)


def assume_success(director: Director, effects: list[Effect], now: float) -> list[Effect]:
    """Return ``effects`` and all that follow from them if every socket opens and the kernel rejects nothing."""
    answers: list[Input] = [observation.PortOpened(effect.router) for effect in effects if isinstance(effect, OpenPort)]
    answers += [observation.Confirmed() for effect in effects if isinstance(effect, Confirm)]
    return effects + assume_success(director, director.receive_all(answers, now), now) if answers else effects


def startup_hold_s(configuration: Configuration, uptime_s: float) -> float:
    """Return the seconds that a starting daemon waits before it takes over; ``uptime_s`` is the host's uptime."""
    settings = configuration.global_defs
    return max(settings.vrrp_startup_delay_s, settings.vrrp_delay_after_boot_s - uptime_s, 0.0)


# VIP lifetimes: how a master releases its VIPs when its daemon is stalled.
#
# A daemon that is swapped out or stopped in a debugger can neither check quorum nor remove addresses, while its kernel keeps
# responding for them. With ``no_quorum_policy yield`` the VIPs therefore have a lifetime (``valid_lft``, ip-address(8)), and the
# kernel removes them before a backup takes over. This is not the default: a delayed VRRP process loses its VIPs, and each renewal
# wakes every program that monitors addresses.


INTERVALS: Final = 2
"""Lifetime in advert intervals. A backup waits three from the last advert, which may be one before the last renewal."""
SHORTEST_S: Final = 2
"""The kernel counts whole seconds, and checks at most once per second (``check_lifetime`` in net/ipv4/devinet.c)."""


def lifetimes(situation: Situation) -> dict[SetAddress, int]:
    """Return the lifetimes of the VIPs that this node has set, except those whose expiry would remove other entries."""
    world, seconds = situation.world, {}
    for instance in situation.configuration.vrrp_instances:
        for key in wanted_addresses((instance,), world).keys() & situation.addresses.placed:
            seconds[key] = max(SHORTEST_S, int(INTERVALS * instance.advert_interval_s))
    lasting = [observed for observed in world.addresses if observed.set.key not in seconds]
    return {
        observed.set: seconds[observed.set.key]
        for observed in world.addresses
        if observed.set.key in seconds and _lapses_alone(observed, lasting)
    }


def _lapses_alone(observed: ObservedAddress, lasting: list[ObservedAddress]) -> bool:
    address = observed.set
    if ":" in address.address:
        # The prefix route would get the lifetime too (``modify_prefix_route``), although the host also uses it.
        return address.prefix_length == 128 or bool(address.flags & rtnetlink.NO_PREFIX_ROUTE)
    return not removal(observed, lasting).survivors
