"""The state of one real server in a pool, and the weight that follows from it.

A ``relevo server`` override replaces the weights that health checks report, and these adjust the configured weight. During a
``slow_start`` the data plane gets only a growing fraction of the result.

A server with a ``backup_block`` has two sets of checks, of which one *applies* at a time:

    real_server checks    backup_real_server checks    the server is
    up                    up or down                   a primary server
    down                  up                           a backup server
    down                  down                         down; the checks that it has passed last still apply
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from relevo.fsm.check import Cause, Weight
from relevo.model import Endpoint, RealServer, ServerMode, ServerOverride
from relevo.model.reason import Reason
from relevo.model.reload import CheckName

MAX_WEIGHT: Final = 65_535
"""The maximum weight of a server, as in IPVS."""
SLOW_START_STEPS: Final = 20
"""The number of steps in which a weight grows during a slow start, as in HAProxy."""
RECENT_CHECKS: Final = 30
"""The number of check results that a server keeps."""


class ServerHealth(msgspec.Struct):
    """A real server, with the results of its checks. ``PoolMachine`` changes the fields."""

    server: RealServer
    failing: dict[CheckName, Reason] = {}
    """The checks that apply and are down, each with its reason."""
    since: float = 0.0
    """When the server last entered or left service."""
    weights: dict[CheckName, Weight] = {}
    """The weights that checks have reported."""
    override: ServerOverride | None = None
    """The override set with ``relevo server``, if there is one."""
    fail_open_since: float | None = None
    """When ``max_unavailable`` began to keep the server in service despite a failed check."""
    causes: dict[CheckName, Cause] = {}
    """Why checks are down; ``Cause.FAILURE`` is omitted."""
    uses_backup_block: bool = False
    """Whether the checks and the weight of ``RealServer.backup_block`` apply."""
    down_in_other_block: dict[CheckName, Reason] = {}
    """The checks that are down, but do not apply."""
    other_writer: Endpoint | None = None
    """The server that a ``single_writer`` service uses instead of this one. The ``backup_block`` is then not used."""
    is_last_node: bool = False
    """Whether the server is a desynced Galera node that stays in service, because no other server can serve."""
    awaits_first_result: bool = False
    """Whether the server started as down (``alpha``), and no check has reported a result yet."""
    rejects_logins: bool = False
    """Whether the server is down only because it is full or refuses the check's login. Its sessions still work."""
    step: int = SLOW_START_STEPS
    """The progress of the slow start; ``SLOW_START_STEPS`` when it is over."""
    failed_checks: int = 0
    """The number of failed check results, including those that a retry made harmless."""
    recent_checks: str = ""
    """The last results, the oldest first: ``+`` for a success and ``-`` for a failure."""
    state_changes: int = 0
    """How often the server has entered or left service."""
    past_downtime_s: float = 0.0
    """The total duration of the outages that have ended."""

    @property
    def passes(self) -> bool:
        return not self.failing

    @property
    def is_backup(self) -> bool:
        """Whether the server is only a backup server. One with two blocks counts as a primary server while it is down."""
        return self.server.backup or (self.uses_backup_block and (self.passes or self.is_last_node))

    def is_listed(self, *, as_backup: bool) -> bool:
        """Whether the server belongs to the backup servers, or to the primary ones. Both is possible with two blocks."""
        if as_backup and self.other_writer is not None:
            return False
        passes_both_blocks = self.server.backup_block is not None and not self.down_in_other_block
        return self.is_backup is as_backup or passes_both_blocks

    @property
    def has_other_role(self) -> bool:
        """Whether the server works, and fails its checks only because of its role."""
        down = (*self.failing, *self.down_in_other_block)
        return not self.passes and all(self.causes.get(check) is Cause.OTHER_ROLE for check in down)

    @property
    def is_desynced(self) -> bool:
        """Whether the server fails its checks only because it is a desynced Galera node."""
        return not self.passes and self._are_desynced(self.failing)

    def applies(self, check: CheckName) -> bool:
        return check.is_of_backup_block is self.uses_backup_block

    def down_checks(self, *, of_backup_block: bool) -> dict[CheckName, Reason]:
        return self.failing if of_backup_block is self.uses_backup_block else self.down_in_other_block

    def is_down(self, check: CheckName) -> bool:
        return check in self.failing or check in self.down_in_other_block

    def set_down(self, check: CheckName, reason: Reason, cause: Cause) -> None:
        """Record that a check is down. Call ``select_block`` afterwards."""
        self.down_checks(of_backup_block=check.is_of_backup_block)[check] = reason
        self.causes.pop(check, None)
        if cause is not Cause.FAILURE:
            self.causes[check] = cause

    def set_up(self, check: CheckName) -> None:
        """Record that a check is up. Call ``select_block`` afterwards."""
        self.down_checks(of_backup_block=check.is_of_backup_block).pop(check, None)
        self.causes.pop(check, None)

    def select_block(self) -> None:
        """Let the checks of the block with the best results apply."""
        if self.server.backup_block is not None and self._prefers_backup_block() is not self.uses_backup_block:
            self.uses_backup_block = not self.uses_backup_block
            self.failing, self.down_in_other_block = self.down_in_other_block, self.failing

    def _prefers_backup_block(self) -> bool:
        """A block that passes is better than one that finds the server desynced. On a tie, ``real_server`` is preferred."""
        for is_backup in (False, True):
            if not self.down_checks(of_backup_block=is_backup):
                return is_backup
        for is_backup in (False, True):
            if self._are_desynced(self.down_checks(of_backup_block=is_backup)):
                return is_backup
        return self.uses_backup_block  # the server is down, for the reason of the block that has failed last

    def _are_desynced(self, checks: Iterable[CheckName]) -> bool:
        return all(self.causes.get(check) is Cause.DESYNCED for check in checks)

    @property
    def in_maintenance(self) -> bool:
        return self.override is not None and self.override.mode is ServerMode.MAINT

    @property
    def up(self) -> bool:
        """Whether the server is in service."""
        passes = not self.failing or self.fail_open_since is not None or self.is_last_node
        return passes and (self.override is None or self.override.mode is not ServerMode.MAINT)

    @property
    def declared_weight(self) -> int:
        block = self.server.backup_block
        return block.weight if block is not None and self.uses_backup_block else self.server.weight

    def _reported_weights(self) -> list[Weight]:
        return [weight for check, weight in self.weights.items() if self.applies(check)]

    @property
    def weight(self) -> int:
        """The override's weight, or else the configured weight plus the adjustments of all checks (keepalived.conf(5))."""
        if self.override is not None:
            return self.override.weight if self.override.mode is ServerMode.WEIGHT else 0
        declared = self.declared_weight
        if not self.weights:
            return declared
        return min(max(declared + sum(weight.delta(declared) for weight in self._reported_weights()), 0), MAX_WEIGHT)

    @property
    def is_draining(self) -> bool:
        """Whether the server keeps its connections but gets no new ones, due to an override or an agent that reports 0 %."""
        if self.override is not None:
            return self.override.mode is ServerMode.DRAIN
        return any(weight.percent and weight.value == 0 for weight in self._reported_weights())

    @property
    def is_drained_by_command(self) -> bool:
        """A server in maintenance leaves the table, unless ``inhibit_on_failure`` keeps it there with weight 0."""
        if self.in_maintenance:
            return self.server.inhibit_on_failure
        return self.override is not None and not self.weight

    @property
    def live_weight(self) -> int:
        """The server's contribution to the quorum."""
        return self.weight if self.up else 0

    @property
    def current_weight(self) -> int:
        """The weight for the data plane: a fraction during a slow start, but never rounded down to 0."""
        weight = self.weight
        return weight if self.step == SLOW_START_STEPS or not weight else max(1, weight * self.step // SLOW_START_STEPS)

    def downtime_s(self, now: float) -> float:
        """Return the total time out of service. The wait for the first result (``alpha``) is not an outage."""
        return self.past_downtime_s + (0.0 if self.up or self.awaits_first_result else max(0.0, now - self.since))

    def record_result(self, *, passed: bool) -> None:
        """Count the result of a health check."""
        self.failed_checks += not passed
        self.recent_checks = (self.recent_checks + ("+" if passed else "-"))[-RECENT_CHECKS:]

    def record_transition(self, now: float) -> None:
        """Record that the server has just entered or left service."""
        if not self.awaits_first_result:
            self.state_changes += 1
            self.past_downtime_s += now - self.since if self.up else 0.0
        self.begin_state(now)

    def begin_state(self, now: float) -> None:
        """Start the time in the current state, and the slow start."""
        self.since, self.awaits_first_result = now, False
        self.step = 1 if self.server.slow_start_s else SLOW_START_STEPS

    def continue_from(self, previous: ServerHealth) -> None:
        """Copy the timestamps, the counters and the slow start progress from the same server before a reload."""
        self.failed_checks, self.state_changes = previous.failed_checks, previous.state_changes
        self.past_downtime_s, self.recent_checks = previous.past_downtime_s, previous.recent_checks
        self.since, self.awaits_first_result = previous.since, previous.awaits_first_result
        self.rejects_logins = previous.rejects_logins and bool(self.failing or self.down_in_other_block)
        self.step = previous.step if self.server.slow_start_s else SLOW_START_STEPS

    def next_step_at(self) -> float | None:
        if self.step == SLOW_START_STEPS or not self.up:
            return None
        return self.since + self.server.slow_start_s * self.step / SLOW_START_STEPS

    def advance_slow_start(self, now: float) -> None:
        """Apply the slow start steps that are due."""
        while (due := self.next_step_at()) is not None and due <= now:
            self.step += 1
