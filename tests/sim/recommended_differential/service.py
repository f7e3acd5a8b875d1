"""The model of a node's local service, such as HAProxy or a database, as its checks and its clients find it."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from relevo.fsm.check import Result
from relevo.host.sockets.hung_service import IDLE_S
from relevo.model.server_states import Failure
from relevo.sim.lan import Simulation
from tests.sim.recommended_differential.generate import Event, Fault

ANSWER_S: Final = 0.002
FILL_S: Final = 0.5
"""During an overload, a service is full this long after the clients have arrived, and until this long after they have left."""


class Service:
    def __init__(self, simulation: Simulation, *, has_role: bool) -> None:
        self.has_role = has_role
        """False for a replica, whose check fails with an error status."""
        self.event: Event | None = None
        self._simulation = simulation
        self._changed_at = 0.0
        self._is_loaded = False
        self._is_full = False
        self._queued: list[Callable[[], None]] = []

    @property
    def fault(self) -> Fault | None:
        return self.event and self.event.fault

    @property
    def latency_s(self) -> float:
        return self.event.latency_s if self.event else 0.0

    @property
    def serves(self) -> bool:
        """A full service counts as serving: it works at its capacity, and no peer has more."""
        return self.has_role and self.fault in (None, Fault.SLOW)

    @property
    def is_hung(self) -> bool:
        """A paused service leaves the requests of its sessions unread. A full one still serves those that it has accepted."""
        return self.fault is Fault.PAUSED and self._simulation.now - self._changed_at >= IDLE_S

    def set_event(self, event: Event | None) -> None:
        self.event, self._changed_at = event, self._simulation.now
        self._answer_queued()

    def set_loaded(self, *, is_loaded: bool) -> None:
        if is_loaded != self._is_loaded:
            self._is_loaded = is_loaded
            self._simulation.at(self._simulation.now + FILL_S, self._follow_load)

    def _follow_load(self) -> None:
        self._is_full = self._is_loaded
        self._answer_queued()

    def check(self, timeout_s: float, done: Callable[[Result], None]) -> None:
        """Call ``done`` once, with the answer or after the timeout."""
        pending = [done]

        def finish(result: Result) -> None:
            if pending:
                pending.pop()(result)

        self._simulation.at(self._simulation.now + timeout_s, partial(finish, Result(Failure.TIMEOUT)))
        self._answer(finish)

    def _answer(self, finish: Callable[[Result], None]) -> None:
        if self.fault is Fault.KILLED:
            result = Result(Failure.CONNECTION_REFUSED)
        elif self.fault is Fault.PAUSED or self._is_full:
            self._queued.append(partial(self._answer, finish))
            return
        else:
            result = Result() if self.serves else Result(Failure.STATUS, "503")
        self._simulation.at(self._simulation.now + ANSWER_S + self.latency_s, partial(finish, result))

    def _answer_queued(self) -> None:
        queued, self._queued = self._queued, []
        for answer in queued:
            answer()
