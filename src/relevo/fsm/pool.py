"""The pool of one virtual server: which real servers are in service, and whether they reach the quorum.

    effects = pool.receive(CheckUpdate(server, check, up=False, reason=reason), now)  # log lines and events
    table = pool.desired()                                                             # the entries for the data plane

The live weight is the sum of the weights of the servers in service. The pool goes up when it reaches quorum + hysteresis, and
down when it falls below quorum - hysteresis or to 0. Between the two limits the state does not change:

    quorum 3, hysteresis 1, servers of weight 1:     live  4   3   2   1     0     1     2     3     4
                                                     pool  up  up  up  down  down  down  down  down  up

While the pool is down, the sorry server replaces all its servers. Without a sorry server the remaining servers stay, and only the
notifications run, as in keepalived. A health check, a reload and ``relevo server`` all cause the same log lines and events.

Backup servers do not count towards the quorum, and are used before the sorry server. With ``single_writer``, only the writer
counts.

A server with another database role is a standby: it is out of service, but has not failed. It counts neither for
``max_unavailable`` nor for ``failover_threshold``. A desynced Galera node stays in service while no other server can serve.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable, Mapping, Set
from typing import ClassVar, Final

import msgspec

from relevo.fsm import block_quorums
from relevo.fsm.base import Rule, Table, earliest, find_rule, ignored
from relevo.fsm.check import Cause, Weight
from relevo.fsm.events import (
    BlockQuorumChanged,
    FailoverChanged,
    Log,
    QuorumChanged,
    ServerChanged,
    StandbyChanged,
    WriterChanged,
)
from relevo.fsm.pool_entries import desired, desired_for_blocks, desired_for_writer, sole_backup
from relevo.fsm.reporting import ProblemLog
from relevo.fsm.server_health import ServerHealth
from relevo.model import Endpoint, RealServer, ServerMode, ServerOverride, VirtualServer
from relevo.model.problem_kinds import Kind
from relevo.model.reason import Reason, ReasonKind, text_reason
from relevo.model.reload import CheckName
from relevo.model.scheduling import ANY_HASH, has_trait
from relevo.model.server_states import Failure
from relevo.model.service_table import Desired
from relevo.model.single_writer import WriterChoice


class State(enum.StrEnum):
    """UP: the pool has its quorum."""

    UP = "up"
    DOWN = "down"


class Symbol(enum.StrEnum):
    """The live weight compared with quorum and hysteresis."""

    QUORUM_REACHED = "quorum_reached"
    WITHIN_HYSTERESIS = "within_hysteresis"
    BELOW_QUORUM = "below_quorum"


BY_OVERRIDE: Final = CheckName("relevo server", 0)
BY_RELOAD: Final = CheckName("reload", 0)
"""These two replace the check's name in an event that an administrator caused."""
NO_WEIGHTS: Final[Mapping[Endpoint, Mapping[CheckName, Weight]]] = {}
NO_CAUSES: Final[Mapping[Endpoint, Mapping[CheckName, Cause]]] = {}
SLOW_START_TICK_S: Final = 1.0
"""Seconds between weight updates in the data plane during slow starts, however many servers are starting."""


# -- inputs and effects -----------------------------------------------------------------------------------------------


class CheckUpdate(msgspec.Struct, frozen=True):
    """A health check of a server has gone up or down, or stays down for another ``cause``."""

    server: Endpoint
    check: CheckName
    up: bool
    reason: Reason | None = None
    cause: Cause = Cause.FAILURE


class CheckWeight(msgspec.Struct, frozen=True):
    """A health check has reported a weight for a server; ``None`` withdraws its earlier report."""

    server: Endpoint
    check: CheckName
    weight: Weight | None


class WeightsRaised(msgspec.Struct, frozen=True):
    """A slow start has raised weights, so the data plane must be updated."""


Effect = (
    Log | ServerChanged | StandbyChanged | QuorumChanged | BlockQuorumChanged | FailoverChanged | WriterChanged | WeightsRaised
)


class PoolMachine:
    """The pool of ``service``.

    ``down`` lists the checks that start as failed (``alpha``). ``weights`` are the weights that checks have already reported.
    ``causes`` tells why the checks in ``down`` are down, if they have had a result.
    """

    def __init__(
        self,
        service: VirtualServer,
        now: float,
        down: Iterable[tuple[Endpoint, CheckName, Reason]] = (),
        weights: Mapping[Endpoint, Mapping[CheckName, Weight]] = NO_WEIGHTS,
        causes: Mapping[Endpoint, Mapping[CheckName, Cause]] = NO_CAUSES,
    ) -> None:
        self.service = service
        self.servers = {
            server.endpoint: ServerHealth(server, since=now, weights=dict(weights.get(server.endpoint, {})))
            for server in service.real_servers
        }
        for endpoint, check, reason in down:
            if endpoint in self.servers:
                self.servers[endpoint].set_down(check, reason, causes.get(endpoint, {}).get(check, Cause.FAILURE))
        for health in self.servers.values():
            health.select_block()
            health.awaits_first_result = not health.passes
        self._desynced = {endpoint for endpoint, health in self.servers.items() if health.is_desynced}
        for health in self._misplaced_desynced():
            health.is_last_node, health.awaits_first_result = True, False
        # Updated incrementally, not summed each time: ten thousand servers may fail one after the other.
        self._live_weight = sum(health.live_weight for health in self.servers.values())
        self._backups = self._with_backup_block()
        self.uses_backups = False
        self.choice = WriterChoice()
        # The hysteresis also applies at startup, as in keepalived.
        self.blocks_up = block_quorums.with_quorum(service, self.servers, frozenset())
        self.state = State.UP if self._symbol() is Symbol.QUORUM_REACHED else State.DOWN
        self.since = now
        self.uses_backups = self._needs_backups()
        self._slow_starting: dict[Endpoint, ServerHealth] = {}
        self._last_step_at = now
        self._may_have_fail_open = False  # false only if ``max_unavailable`` keeps no server; this saves a scan of all servers
        self._desired: list[Desired] | None = None  # the cache of ``desired``; every change must clear it

    # -- health checks and overrides ---------------------------------------------------------------------------

    def receive(self, result: CheckUpdate | CheckWeight, now: float) -> list[Effect]:
        self._desired = None
        return self._apply_weight(result, now) if isinstance(result, CheckWeight) else self._apply_status(result, now)

    def _apply_status(self, update: CheckUpdate, now: float) -> list[Effect]:
        health, check, reason = self.servers[update.server], update.check, update.reason
        was_up, was_backup, was_standby = health.up, health.is_backup, health.has_other_role
        was_failed = not (health.passes or was_standby or health.awaits_first_result)
        stays_down = health.is_down(check) and not update.up
        changes_only_cause = stays_down and health.causes.get(check, Cause.FAILURE) is not update.cause
        self._record_status(health, update, now)

        effects: list[Effect] = []
        if not health.passes and health.has_other_role is not was_standby:
            effects.append(self._standby_event(health, update, was_failed=was_failed))
        if health.up is not was_up:
            if health.is_last_node:
                effects.append(self._last_node_line(health.server, reason))
            return effects + self._on_server_transition(health, check, reason, now)
        if health.up and health.is_backup is not was_backup:
            effects.append(self._block_line(health))
        if health.awaits_first_result and not update.up:
            effects += self._report_first_failure(health, update)
        elif not changes_only_cause:
            effects += self._report_check(health, update)
        return [*effects, *self._remove_fail_open(now), *self._update_quorum(now)]

    def _record_status(self, health: ServerHealth, update: CheckUpdate, now: float) -> None:
        """Record the status of a check, and decide whether a server that fails stays in service."""
        old_live_weight = health.live_weight
        # If too many servers fail at once, the fault is more likely in the check or in this node: keep the server.
        is_over_limit = health.up and not update.up and self._removable() <= 0
        if update.up:
            health.set_up(update.check)
        else:
            health.set_down(update.check, update.reason or Reason(ReasonKind.NOT_CHECKED), update.cause)
        health.select_block()
        if not _may_fail_open(health):
            health.fail_open_since = None
        elif is_over_limit:
            health.fail_open_since = health.fail_open_since or now
            self._may_have_fail_open = True
        self._desynced.discard(update.server)
        if health.is_desynced:
            self._desynced.add(update.server)
        health.is_last_node = health.is_desynced and self._needs_desynced()
        self._live_weight += health.live_weight - old_live_weight

    def _report_first_failure(self, health: ServerHealth, update: CheckUpdate) -> list[Effect]:
        """Report the first failure of a server that started as down (``alpha``) as a transition, so that it causes an alert."""
        blocks = (health.failing, health.down_in_other_block) if health.server.backup_block else ()
        if any(all(reason.kind == ReasonKind.NOT_CHECKED for reason in down.values()) for down in blocks):
            return []  # it may still pass the checks of its other block
        health.awaits_first_result = False
        if not self.service.single_writer:
            changed = self._event(health.server, False, update.check, update.reason, transition=True)
            return [msgspec.structs.replace(changed, in_maintenance=health.in_maintenance)]
        if health.has_other_role:  # all servers but one are expected to have it
            return []
        return [self._standby_event(health, update, was_failed=False)]

    def _report_check(self, health: ServerHealth, update: CheckUpdate) -> list[Effect]:
        """Report a new status of a check that has left the server in service, or out of it."""
        if health.up and not health.passes and not update.up:
            if health.is_last_node:
                return [self._last_node_line(health.server, update.reason)]
            return self._report_fail_open(health.server, update.check, update.reason)
        if health.server.backup_block is not None:  # the checks of one block are expected to fail
            return []
        changed = self._event(health.server, update.up, update.check, update.reason, transition=False)
        return [msgspec.structs.replace(changed, in_maintenance=health.in_maintenance)]

    def _apply_weight(self, result: CheckWeight, now: float) -> list[Effect]:
        health = self.servers[result.server]
        if health.weights.get(result.check) == result.weight:
            return []
        old_weight, old_live_weight = health.weight, health.live_weight
        if result.weight is None:
            del health.weights[result.check]
        else:
            health.weights[result.check] = result.weight
        self._live_weight += health.live_weight - old_live_weight
        if health.weight == old_weight or not health.up:
            return []
        return [self._weight_line(health, old_weight), *self._update_quorum(now)]

    def record_failures(self, server: Endpoint, failures: Set[Failure | None]) -> bool:
        """Record the last results of the checks that keep a server down. Return whether its entry may change."""
        health = self.servers[server]
        if has_trait(self.service.scheduler, ANY_HASH):  # such a scheduler would refuse the clients of a server with weight 0
            return False
        if failures == {None}:  # ``rise`` is counting
            return False
        rejects_logins = bool(failures) and failures <= {None, Failure.UNAVAILABLE, Failure.LOGIN_FAILED}
        if rejects_logins is health.rejects_logins:
            return False
        health.rejects_logins = rejects_logins
        self._desired = None
        return True

    def set_override(self, server: Endpoint, override: ServerOverride | None, now: float) -> list[Effect]:
        """Apply an override from ``relevo server``; ``None`` returns the server to its configuration and its checks."""
        health = self.servers[server]
        if health.override == override:
            return []
        self._desired = None
        was_up, old_weight, old_live_weight = health.up, health.weight, health.live_weight
        health.override = override
        self._live_weight += health.live_weight - old_live_weight
        reason = text_reason(override.describe() if override is not None else ServerMode.READY.value)
        if health.up is not was_up:
            return self._on_server_transition(health, BY_OVERRIDE, reason, now)
        if health.up and health.weight != old_weight:
            return [self._weight_line(health, old_weight), *self._update_quorum(now)]
        return []

    def set_choice(self, choice: WriterChoice, now: float) -> list[Effect]:
        """Apply the result of the writer selection (``single_writer``)."""
        before, self.choice, self._desired = self.choice, choice, None
        if choice.writer == before.writer:
            return []
        old, new = (writer.formatted(self.service.protocol) if writer else "none" for writer in (before.writer, choice.writer))
        line = Log(f"Changing the writer of VS {self.service.label} from {old} to {new}")
        if before.writer in choice.suspended:
            line = Log(f"Suspending the writer {old} of VS {self.service.label}: it keeps its sessions, but receives no new ones")
        return [line, WriterChanged(self.service.name, choice.writer), *self._update_quorum(now)]

    def follow_writers(self, writers: Mapping[Endpoint, Endpoint], now: float) -> list[Effect] | None:
        """Keep readers from a former primary. ``writers`` has the writer for each server of a ``single_writer`` service.

        Return ``None`` if nothing has changed.
        """
        has_changed = False
        for health in self._backups:
            writer = writers.get(health.server.endpoint) if health.server.backup_block else None
            other = None if writer == health.server.endpoint else writer
            has_changed |= other != health.other_writer
            health.other_writer = other
        if not has_changed:
            return None
        self._desired = None
        return self._update_quorum(now)

    def _on_server_transition(self, health: ServerHealth, by: CheckName, reason: Reason | None, now: float) -> list[Effect]:
        """Handle a server that entered or left service: begin its slow start, report it, and re-evaluate the quorum."""
        health.record_transition(now)
        if health.next_step_at() is not None:
            self._slow_starting[health.server.endpoint] = health
        reports = self._report_change(health.server, health.up, by, reason)
        return [*reports, *self._remove_fail_open(now), *self._update_quorum(now)]

    # -- max_unavailable: failing servers that are kept in service ---------------------------------------------

    def _removable(self) -> int:
        """Return how many more servers the health checks may take out of service."""
        if not self.service.max_unavailable:
            return len(self.servers)
        primaries = self._primaries()
        limit = max(1, len(primaries) * self.service.max_unavailable // 100)  # at least one, even in a small pool
        return limit - sum(not health.up for health in primaries)

    def _remove_fail_open(self, now: float) -> list[Effect]:
        """Remove as many kept servers as the limit now allows, beginning with the one that failed first."""
        if not self._may_have_fail_open:
            return []
        fail_open = [health for health in self.servers.values() if health.fail_open_since is not None and health.up]
        self._may_have_fail_open = any(health.fail_open_since is not None for health in self.servers.values())
        effects: list[Effect] = []
        fail_open.sort(key=lambda health: health.fail_open_since or 0.0)
        for health in fail_open[: max(0, self._removable())]:
            self._live_weight -= health.live_weight
            health.fail_open_since = None
            health.record_transition(now)
            check, reason = next(iter(health.failing.items()))
            effects += self._report_change(health.server, False, check, reason)
        return effects

    # -- desynced Galera nodes, and replicas that do not replicate ---------------------------------------------

    def _needs_desynced(self) -> bool:
        """Whether no server that passes its checks can receive clients.

        A desynced node cannot tell that itself: its cluster also has arbitrators, joining nodes and nodes outside this pool.
        """
        return not any(health.passes and health.live_weight for health in self.servers.values())

    def _misplaced_desynced(self) -> list[ServerHealth]:
        """Return the desynced nodes whose ``is_last_node`` must change."""
        if not self._desynced:
            return []
        are_needed = self._needs_desynced()
        nodes = (self.servers[endpoint] for endpoint in sorted(self._desynced))
        return [health for health in nodes if health.is_last_node is not are_needed]

    def _update_last_nodes(self, now: float) -> list[Effect]:
        """Put the desynced nodes into service when the last other server has left, and take them out when one has returned."""
        effects: list[Effect] = []
        for health in self._misplaced_desynced():
            was_up, old_live_weight = health.up, health.live_weight
            health.is_last_node = not health.is_last_node
            self._live_weight += health.live_weight - old_live_weight
            if health.up is was_up:
                continue
            health.record_transition(now)
            if health.next_step_at() is not None:
                self._slow_starting[health.server.endpoint] = health
            check, reason = next(iter(health.failing.items()))
            if health.up:
                effects.append(self._last_node_line(health.server, reason))
            effects += self._report_change(health.server, health.up, check, reason)
        return effects

    def _last_node_line(self, server: RealServer, reason: Reason | None) -> Log:
        name = server.endpoint.formatted(self.service.protocol)
        return Log(f"Using service {name} of VS {self.service.label} despite a failed check ({reason}): no other can serve")

    # -- reloads -----------------------------------------------------------------------------------------------

    def restore(self, checked: Iterable[Endpoint], may_fail_open: Iterable[Endpoint], now: float, *, had_quorum: bool) -> None:
        """Restore what depends on the history of a previous balancer. The ``checked`` servers have had a result."""
        for endpoint in checked:
            self.servers[endpoint].awaits_first_result = False
        for endpoint in may_fail_open:
            if self._removable() < 0 and _may_fail_open(self.servers[endpoint]):
                self.servers[endpoint].fail_open_since, self._may_have_fail_open = now, True
        self._live_weight, self._desired = sum(health.live_weight for health in self.servers.values()), None
        before = frozenset(range(len(self.service.blocks)) if had_quorum else ())
        self.blocks_up = block_quorums.with_quorum(self.service, self.servers, before)
        symbol = self._symbol()
        is_up = had_quorum if symbol is Symbol.WITHIN_HYSTERESIS else symbol is Symbol.QUORUM_REACHED
        self.state = State.UP if is_up else State.DOWN
        self.uses_backups = self._needs_backups()

    def report_initial_state(self) -> list[Effect]:
        """Report the initial state. Like keepalived, report nothing for a pool that starts down and has no sorry server."""
        effects = self._quorum_changed() if self.is_serving or self.uses_sorry else []
        with_sorry = {number for number, block in enumerate(self.service.blocks) if block.sorry_server is not None}
        effects += block_quorums.report(self.service, self.blocks_up | with_sorry, self.blocks_up)
        if self.uses_backups:
            return effects + self._failover_changed()
        # The backup servers may have been in use when a previous balancer process died.
        return [*effects, self._failover_event()] if self._backups else effects

    def reconfigure(
        self,
        service: VirtualServer,
        failing: Mapping[Endpoint, Mapping[CheckName, Reason]],
        now: float,
        weights: Mapping[Endpoint, Mapping[CheckName, Weight]] = NO_WEIGHTS,
        causes: Mapping[Endpoint, Mapping[CheckName, Cause]] = NO_CAUSES,
    ) -> list[Effect]:
        """Apply a reload, given the current check results. The pool keeps its state, so the hysteresis still applies."""
        effects: list[Effect] = []
        if service.single_writer is not self.service.single_writer:
            self.choice = WriterChoice(self._only_passing() if service.single_writer else None)
            effects.append(WriterChanged(service.name, self.choice.writer))
        self._desired = None
        old_servers, old_sorry = self.servers, self._sorry_in_use()
        self.service = service
        self.servers = {}
        for server in service.real_servers:
            old = old_servers.get(server.endpoint)
            health = ServerHealth(server, since=now, weights=dict(weights.get(server.endpoint, {})))
            health.uses_backup_block = old is not None and old.uses_backup_block and server.backup_block is not None
            for check, reason in failing.get(server.endpoint, {}).items():
                health.set_down(check, reason, causes.get(server.endpoint, {}).get(check, Cause.FAILURE))
            health.select_block()
            if old is not None:
                health.override = old.override
                health.other_writer = old.other_writer if server.backup_block else None
                health.is_last_node = old.is_last_node and health.is_desynced
                if _may_fail_open(health):
                    keep = old.up and service.max_unavailable > 0  # provisional: ``_remove_fail_open`` below applies the limit
                    health.fail_open_since = old.fail_open_since or (now if keep else None)
            effects += self._reload_server(old, health, now)
            self.servers[server.endpoint] = health
        for endpoint, old in old_servers.items():
            if endpoint not in self.servers and old.up:
                effects += self._report_change(old.server, False, BY_RELOAD, Reason(ReasonKind.REMOVED))

        self._live_weight = sum(health.live_weight for health in self.servers.values())
        self._slow_starting = {endpoint: health for endpoint, health in self.servers.items() if health.next_step_at() is not None}
        self._backups = self._with_backup_block()
        self._may_have_fail_open = True
        effects += self._remove_fail_open(now)
        self._desynced = {endpoint for endpoint, health in self.servers.items() if health.is_desynced}
        effects += self._update_quorum(now, log_sorry=False)  # logged below: the reload may have replaced the sorry server
        return effects + self._reload_sorry(old_sorry)

    def _only_passing(self) -> Endpoint | None:
        """Return the server that has all clients and has passed its last check, if there is one."""
        up = [health for health in self.servers.values() if health.up]
        return up[0].server.endpoint if len(up) == 1 and up[0].recent_checks.endswith("+") else None

    def _reload_server(self, previous: ServerHealth | None, health: ServerHealth, now: float) -> list[Effect]:
        """Carry a server's state over a reload, and report its changes. ``previous`` is ``None`` for a new server."""
        server = health.server
        if previous is None:
            health.begin_state(now)
            health.awaits_first_result = not health.up
            return self._report_change(server, True, BY_RELOAD, Reason(ReasonKind.ADDED)) if health.up else []
        health.continue_from(previous)
        if previous.up is not health.up:
            health.record_transition(now)
            reason = Reason(ReasonKind.CHECK_REMOVED) if health.up else next(iter(health.failing.values()))
            return self._report_change(server, health.up, BY_RELOAD, reason)
        return [self._weight_line(health, previous.weight)] if health.up and previous.weight != health.weight else []

    def _reload_sorry(self, old: Endpoint | None) -> list[Effect]:
        """Log the change if the sorry server in use is no longer ``old``."""
        new = self._sorry_in_use()
        effects: list[Effect] = []
        if old is not None and old != new:
            effects.append(self._sorry_line(old, used=False))
        if new is not None and new != old:
            effects.append(self._sorry_line(new, used=True))
        return effects

    def _sorry_in_use(self) -> Endpoint | None:
        return self.service.sorry_server if self.uses_sorry else None

    def report_removal(self) -> list[Effect]:
        """Report that a reload has removed the virtual server, and with it its servers."""
        name = self.service.name
        quorum_lost = [QuorumChanged(name, up=False, weight=0)] if self.state is State.UP else []
        reason = Reason(ReasonKind.SERVICE_REMOVED)
        servers = [self._event(server, False, BY_RELOAD, reason, transition=True) for server in self._in_plane()]
        blocks = block_quorums.report(self.service, self.blocks_up, frozenset())
        line = Log(f"Removing VS {self.service.label} (removed by a reload)")
        failback = [FailoverChanged(name, uses_backups=False, has_quorum=False)] if self.uses_backups else []
        no_writer = [WriterChanged(name, None)] if self.choice.writer else []
        return [line, *quorum_lost, *blocks, *failback, *no_writer, *servers]

    # -- slow starts -------------------------------------------------------------------------------------------

    def deadline(self) -> float | None:
        """Return when the next ``slow_start`` step is due. The steps of all servers are batched per ``SLOW_START_TICK_S``."""
        due = earliest(health.next_step_at() for health in self._slow_starting.values())
        return None if due is None else max(due, self._last_step_at + SLOW_START_TICK_S)

    def expire(self, now: float) -> list[Effect]:
        due = self.deadline()
        if due is None or due > now:
            return []
        self._desired = None
        self._last_step_at = now
        for health in self._slow_starting.values():
            health.advance_slow_start(now)
        self._slow_starting = {
            endpoint: health for endpoint, health in self._slow_starting.items() if health.next_step_at() is not None
        }
        return [WeightsRaised()]

    # -- queries -----------------------------------------------------------------------------------------------

    def live_weight(self) -> int:
        """Return the weight that counts towards the quorum."""
        if self.service.single_writer:
            return sum(health.weight for server, health in self.servers.items() if server == self.choice.writer)
        return self._live_weight - sum(health.live_weight for health in self._backups if health.is_backup)

    @property
    def is_serving(self) -> bool:
        """Whether the pool has its quorum, or its backup servers have taken over."""
        return self.state is State.UP or self.uses_backups

    @property
    def has_backups(self) -> bool:
        return bool(self._backups)

    @property
    def uses_sorry(self) -> bool:
        """Whether the sorry server replaces the pool's servers."""
        return not self.is_serving and self.service.sorry_server is not None

    def replaced_reason(self, server: RealServer) -> Reason | None:
        """Return why the pool uses other servers than this one."""
        for number, block in enumerate(self.service.blocks):
            if number not in self.blocks_up and block.sorry_server is not None and server.endpoint in block.servers:
                weight = block_quorums.live_weight(block, self.servers)
                return Reason(ReasonKind.SORRY_INSTEAD, (str(weight), str(block.quorum + block.hysteresis)))
        if self.uses_sorry:
            return Reason(ReasonKind.SORRY_INSTEAD, (str(self.live_weight()), str(self.service.quorum + self.service.hysteresis)))
        if self.service.single_writer and server.endpoint != (writer := self.choice.writer):
            return Reason(ReasonKind.OTHER_WRITER, (str(writer),)) if writer else Reason(ReasonKind.NO_WRITER)
        if self.uses_backups and (writer := self.servers[server.endpoint].other_writer):
            return Reason(ReasonKind.OTHER_WRITER, (str(writer),))
        if not self.servers[server.endpoint].is_listed(as_backup=self.uses_backups):
            return Reason(ReasonKind.BACKUPS_INSTEAD if self.uses_backups else ReasonKind.BACKUP_STANDS_BY)
        sole = sole_backup(self.service, self.servers.values()) if self.uses_backups else None
        if sole is not None and sole.server.endpoint != server.endpoint:
            return Reason(ReasonKind.OUTWEIGHED, (self.service.scheduler, str(sole.server.endpoint)))
        return None

    def desired(self) -> list[Desired]:
        """Return the entries that the data plane must have. They are cached, as they are reconciled every few seconds."""
        service, servers = self.service, self.servers.values()
        if self._desired is None and service.single_writer:
            self._desired = desired_for_writer(service, servers, self.choice)
        elif self._desired is None and service.blocks:
            self._desired = desired_for_blocks(service, self.servers, self.blocks_up)
        elif self._desired is None:
            self._desired = desired(service, servers, uses_sorry=self.uses_sorry, uses_backups=self.uses_backups)
        return self._desired

    def _in_plane(self) -> list[RealServer]:
        """Return the live servers in the data plane. While the sorry server is in use, only ``inhibit_on_failure`` ones stay."""
        live = (health.server for health in self.servers.values() if health.up)
        return [server for server in live if not self.uses_sorry or server.inhibit_on_failure]

    def names_in_plane(self) -> tuple[str, ...]:
        """Return the names of the live servers in the data plane, as logs and scripts show them."""
        return tuple(server.endpoint.formatted(self.service.protocol) for server in self._in_plane())

    # -- log lines and events, in keepalived's wording ---------------------------------------------------------

    def _event(self, server: RealServer, up: bool, by: CheckName, reason: Reason | None, *, transition: bool) -> ServerChanged:
        endpoint = server.endpoint.formatted(self.service.protocol)
        return ServerChanged(self.service.name, endpoint, up=up, transition=transition, check=by.kind, reason=reason)

    def _report_change(self, server: RealServer, up: bool, by: CheckName, reason: Reason | None) -> list[Effect]:
        """Report that a server enters or leaves service. A check's reason is omitted, because the check has logged it."""
        verb, preposition = ("Adding", "to") if up else ("Removing", "from")
        detail = f" ({reason})" if by in (BY_OVERRIDE, BY_RELOAD) else ""
        if up and server.slow_start_s:
            detail += f", slow start over {server.slow_start_s:g} s"
        event = self._event(server, up, by, reason, transition=True)
        # Passing its checks does not put such a server into the table.
        if server.backup or server.backup_block or self.service.single_writer:
            return [Log(f"Service {event.server} of VS {self.service.label} is {'up' if up else 'down'}{detail}"), event]
        return [Log(f"{verb} service {event.server} {preposition} VS {self.service.label}{detail}"), event]

    def _report_fail_open(self, server: RealServer, check: CheckName, reason: Reason | None) -> list[Effect]:
        event = self._event(server, False, check, reason, transition=False)
        limit = f"max_unavailable {self.service.max_unavailable}%"
        text = f"Keeping service {event.server} of VS {self.service.label} despite a failed check ({reason}): {limit} reached"
        return [ProblemLog(text, kind=Kind.SERVERS_DOWN), event]

    def _standby_event(self, health: ServerHealth, update: CheckUpdate, *, was_failed: bool) -> StandbyChanged:
        server = health.server.endpoint.formatted(self.service.protocol)
        is_standby, in_maintenance = health.has_other_role, health.in_maintenance
        return StandbyChanged(self.service.name, server, is_standby, was_failed, update.check.kind, update.reason, in_maintenance)

    def _block_line(self, health: ServerHealth) -> Log:
        server = health.server.endpoint.formatted(self.service.protocol)
        return Log(f"Service {server} of VS {self.service.label} is now a {'backup' if health.is_backup else 'primary'} server")

    def _weight_line(self, health: ServerHealth, before: int) -> Log:
        server = health.server.endpoint.formatted(self.service.protocol)
        return Log(f"Changing weight from {before} to {health.weight} for active service {server} of VS {self.service.label}")

    def _sorry_line(self, endpoint: Endpoint, used: bool) -> Log:
        verb, preposition = ("Adding", "to") if used else ("Removing", "from")
        return Log(f"{verb} sorry server {endpoint.formatted(self.service.protocol)} {preposition} VS {self.service.label}")

    def _quorum_changed(self) -> list[Effect]:
        name, quorum, hysteresis = self.service.name, self.service.quorum, self.service.hysteresis
        weight, up = self.live_weight(), self.state is State.UP
        if up:
            line = Log(f"Gained quorum {quorum}+{hysteresis}={quorum + hysteresis} <= {weight} for VS {self.service.label}")
        else:
            text = f"Lost quorum {quorum}-{hysteresis}={quorum - hysteresis} > {weight} for VS {self.service.label}"
            line = ProblemLog(text, kind=Kind.SERVICE_DOWN)
        return [line, QuorumChanged(name, up, weight, self._needs_backups())]

    # -- backup servers ----------------------------------------------------------------------------------------

    def _primaries(self) -> list[ServerHealth]:
        """Return the primary servers, without those that have another role."""
        return [health for health in self.servers.values() if not health.is_backup and not health.has_other_role]

    def _with_backup_block(self) -> list[ServerHealth]:
        return [health for health in self.servers.values() if health.server.backup or health.server.backup_block]

    def _needs_backups(self) -> bool:
        """Whether ``failover_threshold`` is reached, or clients would otherwise get the sorry server or no server."""
        if not any(health.live_weight for health in self._backups if health.is_listed(as_backup=True)):
            return False
        primaries = self._primaries()
        # A server without a first result (``alpha``) neither starts a failover nor ends one.
        unchecked = 0 if self.uses_backups else sum(health.awaits_first_result for health in primaries)
        failed = sum(not health.up for health in primaries) - unchecked
        is_unusable = not self.live_weight() or (self.state is State.DOWN and self.service.sorry_server is not None)
        return failed * 100 >= self.service.failover_threshold * len(primaries) or (is_unusable and not unchecked)

    def _failover_event(self) -> FailoverChanged:
        return FailoverChanged(self.service.name, self.uses_backups, has_quorum=self.state is State.UP)

    def _failover_changed(self) -> list[Effect]:
        line = Log(f"VS {self.service.label} no longer uses its backup servers")
        if self.uses_backups:
            line = ProblemLog(f"VS {self.service.label} fails over to its backup servers", kind=Kind.SERVICE_ON_BACKUP_SERVERS)
        return [line, self._failover_event()]

    # -- the quorum --------------------------------------------------------------------------------------------

    def _update_quorum(self, now: float, *, log_sorry: bool = True) -> list[Effect]:
        effects = self._update_last_nodes(now)
        if self.state is State.UP and self.awaits_servers:  # a lost quorum would cause alerts, and may move a VIP or a route
            return effects
        before, self.blocks_up = self.blocks_up, block_quorums.with_quorum(self.service, self.servers, self.blocks_up)
        rule = find_rule(self.TRANSITIONS, self.state, self._symbol(), self.service.name)
        was_serving = self.is_serving
        effects += rule.action(self, now)
        assert self.state in rule.targets
        if self.uses_backups is not self._needs_backups():
            self.uses_backups, self.since = not self.uses_backups, now
            effects += self._failover_changed()
        if self.is_serving is not was_serving and log_sorry and self.service.sorry_server is not None:
            effects.append(self._sorry_line(self.service.sorry_server, self.uses_sorry))
        return [*effects, *block_quorums.report(self.service, before ^ self.blocks_up, self.blocks_up)]

    @property
    def awaits_servers(self) -> bool:
        """Whether the quorum is missing while a server waits for a first result that is about to arrive (``needs_result``)."""
        if self.service.single_writer or self.live_weight() >= self.service.quorum:
            return False
        unchecked = (health.server for health in self.servers.values() if health.awaits_first_result)
        return any(check.timing.needs_result for server in unchecked for check in server.checks)

    def _symbol(self) -> Symbol:
        if self.service.blocks:
            return Symbol.QUORUM_REACHED if self.blocks_up else Symbol.BELOW_QUORUM
        weight, quorum, hysteresis = self.live_weight(), self.service.quorum, self.service.hysteresis
        if weight >= quorum + hysteresis and weight > 0:
            return Symbol.QUORUM_REACHED
        if weight == 0 or weight < quorum - hysteresis:
            return Symbol.BELOW_QUORUM
        return Symbol.WITHIN_HYSTERESIS

    def _lose_quorum(self, now: float) -> list[Effect]:
        self.state, self.since = State.DOWN, now
        return self._quorum_changed()

    def _gain_quorum(self, now: float) -> list[Effect]:
        self.state, self.since = State.UP, now
        return self._quorum_changed()

    TRANSITIONS: ClassVar[Table[State, Symbol, Callable[[PoolMachine, float], list[Effect]]]] = {
        (State.UP, Symbol.BELOW_QUORUM): Rule(_lose_quorum, (State.DOWN,)),
        **ignored(State.UP, Symbol.QUORUM_REACHED, Symbol.WITHIN_HYSTERESIS),
        (State.DOWN, Symbol.QUORUM_REACHED): Rule(_gain_quorum, (State.UP,)),
        **ignored(State.DOWN, Symbol.WITHIN_HYSTERESIS, Symbol.BELOW_QUORUM),
    }


def _may_fail_open(health: ServerHealth) -> bool:
    """Whether ``max_unavailable`` may keep a server. It never keeps one that has reported another role."""
    if health.passes or health.server.backup or health.uses_backup_block:
        return False
    return all(health.causes.get(check) is not Cause.OTHER_ROLE for check in health.failing)
