"""The pool of one virtual server: which real servers are in service, and whether they are enough.

The pool is up when the live weight reaches quorum + hysteresis, and down when it falls below quorum - hysteresis or to 0. Between
the two limits it stays as it is. Without a quorum the sorry server replaces all live servers; if there is no sorry server, the
remaining servers stay and only the notifiers run (keepalived.conf(5), and its behaviour).

    quorum 3, hysteresis 1, servers of weight 1:     live  4  3  2  1  0  1  2  3  4
                                                     pool  UP UP UP ↓  -  -  -  -  UP

Whatever changes a server, be it a check, a reload or an administrator, gives the same log lines and events.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable, Mapping
from typing import ClassVar, Final

import msgspec

from relevo.machines.check import Weight
from relevo.machines.events import Log, QuorumChanged, ServerChanged
from relevo.machines.machine import Rule, Table, earliest, find_rule, ignored
from relevo.machines.pool_entries import desired
from relevo.machines.said import Symptom
from relevo.machines.server_health import ServerHealth
from relevo.model import Endpoint, RealServer, ServerMode, ServerOrder, VirtualServer
from relevo.model.diff import CheckName
from relevo.model.problems import Kind
from relevo.model.reason import Reason, Why, in_words
from relevo.model.table import Desired


class State(enum.StrEnum):
    """UP: the pool has its quorum."""

    UP = "up"
    DOWN = "down"


class Symbol(enum.StrEnum):
    """The live weight compared with quorum and hysteresis."""

    ENOUGH = "enough"
    BETWEEN = "between"
    TOO_LITTLE = "too_little"


BY_ORDER: Final = CheckName("relevo server", 0)
BY_RELOAD: Final = CheckName("reload", 0)
"""These two stand for a check where an administrator has decided."""
NO_WEIGHTS: Final[Mapping[Endpoint, Mapping[CheckName, Weight]]] = {}
GROW_S: Final = 1.0
"""Seconds between two changes of the plane's weights during a slow start, whatever the number of servers."""


# -- inputs and effects -----------------------------------------------------------------------------------------------


class CheckVerdict(msgspec.Struct, frozen=True):
    """Check ``check`` of ``server`` went up or down; ``reason`` says why."""

    server: Endpoint
    check: CheckName
    up: bool
    reason: Reason | None = None


class CheckWeight(msgspec.Struct, frozen=True):
    """Check ``check`` of ``server`` says what its weight is, or with ``None`` nothing about that any more."""

    server: Endpoint
    check: CheckName
    weight: Weight | None


class Grown(msgspec.Struct, frozen=True):
    """Weights in the plane have grown during a slow start."""


Effect = Log | ServerChanged | QuorumChanged | Grown


class PoolMachine:
    """The pool of ``service``. ``down`` lists (server, check, reason) of the checks that start down, those with ``alpha``.

    ``weights`` are what checks make of the servers' weights from the start.
    """

    def __init__(
        self,
        service: VirtualServer,
        now: float,
        down: Iterable[tuple[Endpoint, CheckName, Reason]] = (),
        weights: Mapping[Endpoint, Mapping[CheckName, Weight]] = NO_WEIGHTS,
    ) -> None:
        self.service = service
        self.servers = {
            server.endpoint: ServerHealth(server, since=now, weights=dict(weights.get(server.endpoint, {})))
            for server in service.real_servers
        }
        for endpoint, check, reason in down:
            if endpoint in self.servers:
                self.servers[endpoint].failing[check] = reason
                self.servers[endpoint].is_awaited = True
        # Kept, not summed: ten thousand servers may fail one after the other, and each failure asks for it.
        self._live_weight = sum(health.live_weight for health in self.servers.values())
        self.state = State.DOWN
        if self._symbol() is Symbol.ENOUGH:  # the hysteresis counts at a start too, as in keepalived
            self.state = State.UP
        self.since = now
        self._growing: dict[Endpoint, ServerHealth] = {}
        self._grown_at = now
        self._keeps = False  # whether servers stay because of ``max_unavailable``, or may have stayed
        self._desired: list[Desired] | None = None  # what ``desired`` returned last, until something changes

    # -- what checks and administrators say --------------------------------------------------------------------

    def receive(self, result: CheckVerdict | CheckWeight, now: float) -> list[Effect]:
        """Process the verdict of a check, or what it says of the weight; return the changes in order."""
        self._desired = None
        return self._take_weight(result, now) if isinstance(result, CheckWeight) else self._take_verdict(result, now)

    def _take_weight(self, result: CheckWeight, now: float) -> list[Effect]:
        health = self.servers[result.server]
        if health.weights.get(result.check) == result.weight:
            return []
        before, live = health.weight, health.live_weight
        if result.weight is None:
            del health.weights[result.check]
        else:
            health.weights[result.check] = result.weight
        self._live_weight += health.live_weight - live
        if health.weight == before or not health.up:
            return []
        return [self._weight_line(health, before), *self._weigh(now)]

    def set_order(self, server: Endpoint, order: ServerOrder | None, now: float) -> list[Effect]:
        """Let an administrator say what a server does; ``None`` leaves that to the file and the checks again."""
        health = self.servers[server]
        if health.order == order:
            return []
        self._desired = None
        was_up, before, live = health.up, health.weight, health.live_weight
        health.order = order
        self._live_weight += health.live_weight - live
        reason = in_words(order.told() if order is not None else ServerMode.READY.value)
        if health.up is not was_up:
            self._note_turn(health, now)
            return [*self._turned(health.server, health.up, BY_ORDER, reason), *self._let_leave(now), *self._weigh(now)]
        if health.up and health.weight != before:
            return [self._weight_line(health, before), *self._weigh(now)]
        return []

    def _take_verdict(self, verdict: CheckVerdict, now: float) -> list[Effect]:
        health, check, reason = self.servers[verdict.server], verdict.check, verdict.reason
        was_up, live = health.up, health.live_weight
        if verdict.up:
            health.failing.pop(check, None)
            if not health.failing:
                health.kept_since = None
        else:
            if was_up and self._may_leave() <= 0:  # more failures at once are rather a fault of the check, or of this node
                health.kept_since = health.kept_since or now
                self._keeps = True
            health.failing[check] = reason or Reason(Why.NOT_CHECKED)
        self._live_weight += health.live_weight - live
        if health.up is not was_up:
            self._note_turn(health, now)
            return [*self._turned(health.server, verdict.up, check, reason), *self._let_leave(now), *self._weigh(now)]
        if was_up and not verdict.up:
            return self._kept(health.server, check, reason)
        # One that starts down by ``alpha`` has never left service: no line says so, but it is news to whoever gets alerts.
        is_news = health.is_awaited and not verdict.up
        health.is_awaited = health.is_awaited and not is_news
        changed = self._changed(health.server, verdict.up, check, reason, transition=is_news)
        in_maintenance = health.order is not None and health.order.mode is ServerMode.MAINT
        return [msgspec.structs.replace(changed, in_maintenance=in_maintenance)]

    def _note_turn(self, health: ServerHealth, now: float) -> None:
        """Note that a server has just entered or left service."""
        health.turn(now)
        if health.grows_at() is not None:
            self._growing[health.server.endpoint] = health

    # -- servers that stay although they fail ------------------------------------------------------------------

    def _may_leave(self) -> int:
        """Return how many more servers may leave service because of their checks (``max_unavailable``)."""
        if not self.service.max_unavailable:
            return len(self.servers)
        most = max(1, len(self.servers) * self.service.max_unavailable // 100)  # or nobody could ever leave a small pool
        return most - sum(not health.up for health in self.servers.values())

    def _let_leave(self, now: float) -> list[Effect]:
        """Let servers leave that were kept, the first one that failed first, as far as others have returned."""
        if not self._keeps:
            return []
        kept = [health for health in self.servers.values() if health.kept_since is not None and health.up]
        self._keeps = any(health.kept_since is not None for health in self.servers.values())
        effects: list[Effect] = []
        for health in sorted(kept, key=lambda health: health.kept_since or 0.0)[: max(0, self._may_leave())]:
            self._live_weight -= health.live_weight
            health.kept_since = None
            health.turn(now)
            check, reason = next(iter(health.failing.items()))
            effects += self._turned(health.server, False, check, reason)
        return effects

    # -- reloads -----------------------------------------------------------------------------------------------

    def begin(self) -> list[Effect]:
        """Say how the pool begins. keepalived says nothing of one that begins without servers."""
        if self.state is State.DOWN and not self.uses_sorry:
            return []
        return self._quorum_changed()

    def reconfigure(
        self,
        service: VirtualServer,
        failing: Mapping[Endpoint, Mapping[CheckName, Reason]],
        now: float,
        weights: Mapping[Endpoint, Mapping[CheckName, Weight]] = NO_WEIGHTS,
    ) -> list[Effect]:
        """Use a changed declaration, with what checks say; ``failing`` are those that are down. State and hysteresis stay."""
        self._desired = None
        former, sorry = self.servers, self.service.sorry_server if self.uses_sorry else None
        self.service = service
        self.servers = {}
        effects: list[Effect] = []
        for server in service.real_servers:
            present = former.get(server.endpoint)
            health = ServerHealth(server, dict(failing.get(server.endpoint, {})), now, dict(weights.get(server.endpoint, {})))
            if present is not None:
                health.order = present.order
                if health.failing:
                    stays = present.up and service.max_unavailable > 0  # for the moment: see ``_let_leave``
                    health.kept_since = present.kept_since or (now if stays else None)
            effects += self._compare(present, health, now)
            self.servers[server.endpoint] = health
        for endpoint, gone in former.items():
            if endpoint not in self.servers and gone.up:
                effects += self._turned(gone.server, False, BY_RELOAD, Reason(Why.REMOVED))
        self._live_weight = sum(health.live_weight for health in self.servers.values())
        self._growing = {endpoint: health for endpoint, health in self.servers.items() if health.grows_at() is not None}
        self._keeps = True
        effects += self._let_leave(now)
        effects += self._weigh(now, tells_sorry=False)  # told below: a reload may also exchange the sorry server that is in use
        return [*effects, *self._compare_sorry(sorry)]

    def _compare(self, before: ServerHealth | None, health: ServerHealth, now: float) -> list[Effect]:
        """Return what a reload changes for a server; ``before`` is ``None`` for a new one."""
        server = health.server
        if before is None:
            health.turn(now)
            health.is_awaited = not health.up
            return self._turned(server, True, BY_RELOAD, Reason(Why.ADDED)) if health.up else []
        if before.up is not health.up:
            health.turn(now)
            reason = Reason(Why.CHECK_REMOVED) if health.up else next(iter(health.failing.values()))
            return self._turned(server, health.up, BY_RELOAD, reason)
        health.go_on(before)
        return [self._weight_line(health, before.weight)] if health.up and before.weight != health.weight else []

    def _compare_sorry(self, former: Endpoint | None) -> list[Effect]:
        """Return how the sorry server in service differs from the ``former`` one."""
        present = self.service.sorry_server if self.uses_sorry else None
        if present == former:
            return []
        changes = ((former, False), (present, True))
        return [self._sorry_line(endpoint, used) for endpoint, used in changes if endpoint is not None]

    def end(self) -> list[Effect]:
        """Say that a reload has removed the virtual server, and with it what was in service."""
        name = self.service.name
        gone = [QuorumChanged(name, up=False, weight=0)] if self.state is State.UP else []
        reason = Reason(Why.SERVICE_REMOVED)
        servers = [self._changed(server, False, BY_RELOAD, reason, transition=True) for server in self._in_plane()]
        return [Log(f"Removing VS {name} by a reload"), *gone, *servers]

    # -- slow starts -------------------------------------------------------------------------------------------

    def deadline(self) -> float | None:
        """Return when weights grow next (``slow_start``): those of all servers together, at most once in ``GROW_S``."""
        due = earliest(health.grows_at() for health in self._growing.values())
        return None if due is None else max(due, self._grown_at + GROW_S)

    def expire(self, now: float) -> list[Effect]:
        """Let weights grow that are due."""
        due = self.deadline()
        if due is None or due > now:
            return []
        self._desired = None
        self._grown_at = now
        for health in self._growing.values():
            health.grow(now)
        self._growing = {endpoint: health for endpoint, health in self._growing.items() if health.grows_at() is not None}
        return [Grown()]

    # -- what follows ------------------------------------------------------------------------------------------

    def live_weight(self) -> int:
        """Return the sum of the weights of the servers that are up."""
        return self._live_weight

    @property
    def uses_sorry(self) -> bool:
        """Whether the sorry server replaces the pool's servers."""
        return self.state is State.DOWN and self.service.sorry_server is not None

    def desired(self) -> list[Desired]:
        """Return what the plane must have. It is kept until something changes: the plane is compared with it every few
        seconds."""
        if self._desired is None:
            self._desired = desired(self.service, self.servers.values(), uses_sorry=self.uses_sorry)
        return self._desired

    def _in_plane(self) -> list[RealServer]:
        """Return the live servers that are in the plane, which they are not all beside a sorry server."""
        live = (health.server for health in self.servers.values() if health.up)
        return [server for server in live if not self.uses_sorry or server.inhibit_on_failure]

    def names_in_plane(self) -> tuple[str, ...]:
        """Return those servers as logs and scripts name them."""
        return tuple(server.endpoint.formatted(self.service.protocol) for server in self._in_plane())

    # -- words and events --------------------------------------------------------------------------------------

    def _changed(self, server: RealServer, up: bool, by: CheckName, reason: Reason | None, *, transition: bool) -> ServerChanged:
        endpoint = server.endpoint.formatted(self.service.protocol)
        return ServerChanged(self.service.name, endpoint, up=up, transition=transition, check=by.kind, reason=reason)

    def _turned(self, server: RealServer, up: bool, by: CheckName, reason: Reason | None) -> list[Effect]:
        """Say that a server enters or leaves service. What a check has found is in the log already, in a line of its own."""
        verb, word = ("Adding", "to") if up else ("Removing", "from")
        because = f" ({reason})" if by in (BY_ORDER, BY_RELOAD) else ""
        if up and server.slow_start_s:
            because += f", to its full weight within {server.slow_start_s:g} s"
        event = self._changed(server, up, by, reason, transition=True)
        return [Log(f"{verb} service {event.server} {word} VS {event.service}{because}"), event]

    def _kept(self, server: RealServer, check: CheckName, reason: Reason | None) -> list[Effect]:
        event = self._changed(server, False, check, reason, transition=False)
        most = f"max_unavailable {self.service.max_unavailable}%"
        text = f"Keeping service {event.server} of VS {event.service}, which fails ({reason}): {most}"
        return [Symptom(text, kind=Kind.SERVERS_DOWN), event]

    def _weight_line(self, health: ServerHealth, before: int) -> Log:
        server = health.server.endpoint.formatted(self.service.protocol)
        return Log(f"Changing weight from {before} to {health.weight} for active service {server} of VS {self.service.name}")

    def _sorry_line(self, endpoint: Endpoint, used: bool) -> Log:
        verb, word = ("Adding", "to") if used else ("Removing", "from")
        return Log(f"{verb} sorry server {endpoint.formatted(self.service.protocol)} {word} VS {self.service.name}")

    def _quorum_changed(self) -> list[Effect]:
        name, quorum, hysteresis = self.service.name, self.service.quorum, self.service.hysteresis
        weight, up = self._live_weight, self.state is State.UP
        line = Log(f"Gained quorum {quorum}+{hysteresis}={quorum + hysteresis} <= {weight} for VS {name}")
        if not up:
            line = Symptom(
                f"Lost quorum {quorum}-{hysteresis}={quorum - hysteresis} > {weight} for VS {name}", kind=Kind.SERVICE_DOWN
            )
        return [line, QuorumChanged(name, up, weight)]

    # -- the quorum --------------------------------------------------------------------------------------------

    def _weigh(self, now: float, *, tells_sorry: bool = True) -> list[Effect]:
        rule = find_rule(self.TRANSITIONS, self.state, self._symbol(), self.service.name)
        effects = rule.action(self, now)
        assert self.state in rule.targets
        if effects and tells_sorry and self.service.sorry_server is not None:
            effects.append(self._sorry_line(self.service.sorry_server, self.uses_sorry))
        return effects

    def _symbol(self) -> Symbol:
        weight, quorum, hysteresis = self._live_weight, self.service.quorum, self.service.hysteresis
        if weight >= quorum + hysteresis and weight > 0:
            return Symbol.ENOUGH
        if weight == 0 or weight < quorum - hysteresis:
            return Symbol.TOO_LITTLE
        return Symbol.BETWEEN

    def _lose(self, now: float) -> list[Effect]:
        self.state, self.since = State.DOWN, now
        return self._quorum_changed()

    def _gain(self, now: float) -> list[Effect]:
        self.state, self.since = State.UP, now
        return self._quorum_changed()

    TRANSITIONS: ClassVar[Table[State, Symbol, Callable[[PoolMachine, float], list[Effect]]]] = {
        (State.UP, Symbol.TOO_LITTLE): Rule(_lose, (State.DOWN,)),
        **ignored(State.UP, Symbol.ENOUGH, Symbol.BETWEEN),
        (State.DOWN, Symbol.ENOUGH): Rule(_gain, (State.UP,)),
        **ignored(State.DOWN, Symbol.BETWEEN, Symbol.TOO_LITTLE),
    }
