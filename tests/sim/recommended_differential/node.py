"""One node: a simulated host, and the part of the supervisor that runs the real ``Trackers`` against a model service."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial

from msgspec.structs import replace

from relevo.fsm.check import Result
from relevo.fsm.events import Log
from relevo.model import Configuration
from relevo.model.server_states import Failure
from relevo.node.tracked_script import RunScript
from relevo.node.trackers import ListSessions, Trackers
from relevo.node.vip_checks import RunCheck
from relevo.node.vrrp.effects import InstanceChanged
from relevo.node.vrrp.inputs import InterfaceAddress, NeighboursListed, Observation, Standby, Synced
from relevo.sim.kernel import Kernel
from relevo.sim.lan import NEIGHBOURS, Segment, Simulation
from tests.sim.recommended_differential.files import INSTANCE, LINK, VIP
from tests.sim.recommended_differential.service import Service
from tests.sim.recording_host import RecordingHost


class Node:
    def __init__(
        self,
        name: str,
        address: str,
        configuration: Configuration,
        service: Service,
        simulation: Simulation,
        lan: Segment,
        note: Callable[[str], None],
    ) -> None:
        self.name, self.configuration, self.service = name, configuration, service
        self.host = RecordingHost(name, simulation)
        self.host.attach(LINK, lan.name)
        self.host.neighbours[LINK] = NeighboursListed(LINK, tuple(lan.gateways), ())
        self.host.listener = self._on_effect
        self.listeners: list[Callable[[object], None]] = []
        """Other parts of the supervisor, which receive the engine's effects."""
        self.on_start: list[Callable[[], None]] = []
        self.takeovers: list[float] = []
        self._address, self._simulation, self._lan, self._note = address, simulation, lan, note
        self._trackers: Trackers | None = None
        self._standby = Standby()
        self._wakes_at: float | None = None
        self._postponed: list[Callable[[], None]] = []  # the supervisor's work during a pause of the host
        self.crash()

    # -- state -------------------------------------------------------------------------------------------------

    @property
    def now(self) -> float:
        return self._simulation.now

    @property
    def is_running(self) -> bool:
        return self.host.engine is not None and self.host.paused_at is None

    @property
    def is_master(self) -> bool:
        return self.is_running and self.host.engine.routers[INSTANCE].machine.has_addresses

    @property
    def is_connected(self) -> bool:
        """Whether frames pass between its kernel and the clients."""
        return self.host.paused_at is None and self.host.kernel.links[LINK].up and self._lan.connects(self.name, NEIGHBOURS)

    @property
    def answers_at_vip(self) -> bool:
        return self.is_connected and self.host.has(VIP)

    # -- control -----------------------------------------------------------------------------------------------

    def start(self) -> None:
        self.host.sources.clear()
        self._standby = Standby()
        self.host.start(self.configuration)
        self.host.observe_source(Synced(synced=True))
        self._trackers = Trackers()
        self.restart_checks()
        for call in self.on_start:
            call()

    def update_standby(self, **applies: bool) -> None:
        names = {field: frozenset([INSTANCE] if each else []) for field, each in applies.items()}
        self._standby = replace(self._standby, **names)
        self.host.observe_source(self._standby)

    def restart_checks(self) -> None:
        """Run the checks now, and count their intervals from now."""
        self._execute(self._trackers.configure(self.configuration, {}, self._simulation.now))

    def exit(self) -> None:
        self.host.crash()
        self._trackers = self._wakes_at = None

    def crash(self) -> None:
        """Leave the host as it is after a boot, without a daemon."""
        self.exit()
        self.host.kernel = Kernel()
        self.host.kernel.add(InterfaceAddress(self.host.kernel.add_link(LINK).index, self._address, 24))

    def unpause(self) -> None:
        self.host.unpause()
        postponed, self._postponed = self._postponed, []
        for call in postponed:
            call()

    # -- the supervisor ----------------------------------------------------------------------------------------

    def after(self, delay_s: float, call: Callable[[], None]) -> None:
        """Schedule a call of the supervisor. It waits for the end of a pause, and is dropped if the daemon exits."""
        self._simulation.at(self._simulation.now + delay_s, partial(self._call, self._trackers, call))

    def _call(self, trackers: Trackers | None, call: Callable[[], None]) -> None:
        if self.host.paused_at is not None:
            self._postponed.append(partial(self._call, trackers, call))
        elif trackers is not None and trackers is self._trackers:
            call()

    def _on_effect(self, effect: object) -> None:
        if isinstance(effect, InstanceChanged):
            self._note(f"{self.name}: {effect.state} ({effect.reason})")
            if effect.state == "MASTER":
                self.takeovers.append(self._simulation.now)
            self.after(0.0, partial(self._master_changed, is_master=effect.state == "MASTER"))
        elif isinstance(effect, Log):
            self._note(f"{self.name}:     {effect.text}")
        for listener in self.listeners:
            listener(effect)

    def _master_changed(self, *, is_master: bool) -> None:
        self._execute(self._trackers.master_changed(INSTANCE, self._simulation.now, is_master=is_master))

    def _execute(self, effects: Iterable[object]) -> None:
        for effect in effects:
            match effect:
                case Observation():
                    self.host.observe_source(effect)
                case RunCheck(run=run, check=check):
                    self._run(check.connect_timeout_s, partial(self._check_ended, run))
                case RunScript(run=run, timeout_s=timeout_s):
                    self._run(timeout_s, partial(self._script_ended, run))
                case ListSessions(name=name):
                    self.after(0.0, partial(self._list_sessions, name))
                case Log(text=text):
                    self._note(f"{self.name}:     {text}")
        due = self._trackers.deadline()
        if due is not None and due != self._wakes_at:
            self._wakes_at = due
            self._simulation.at(due, partial(self._call, self._trackers, partial(self._expire, due)))

    def _expire(self, due: float) -> None:
        if due == self._wakes_at:
            self._wakes_at = None
            self._execute(self._trackers.expire(self._simulation.now))

    def _run(self, timeout_s: float, ended: Callable[[Result], None]) -> None:
        trackers = self._trackers
        self.service.check(timeout_s, lambda result: self._call(trackers, partial(ended, result)))

    def _list_sessions(self, name: str) -> None:
        self._execute(self._trackers.sessions_listed(name, is_hung=self.service.is_hung and self.answers_at_vip))

    def _check_ended(self, run: int, result: Result) -> None:
        self._execute(self._trackers.check_ended(run, result, self._simulation.now))

    def _script_ended(self, run: int, result: Result) -> None:
        has_answered = result.failure is not Failure.TIMEOUT
        self._execute(self._trackers.script_ended(run, result.failure or "", self._simulation.now, has_answered=has_answered))
