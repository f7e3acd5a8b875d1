"""The services that wait for their first check results. Their entries in the data plane stay as they are meanwhile.

| The service | Waits until |
|---|---|
| Is new, and has ``wait_for_checks`` | Each check has a result |
| Is new or has ``discover``, and ``PoolMachine.awaits_servers`` holds | It has its quorum, or each check has a result |

The second row keeps a restart, or a source that replaces all servers, from leaving the service empty until the probes return.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from relevo.fsm.pool import PoolMachine
from relevo.node.balancer.checks.schedule_checks import CheckRunner
from relevo.node.balancer.inputs import CheckKey


class InitialChecks:
    """The checks whose first result is pending, by service. Its values are never mutated, so a shallow copy is safe."""

    def __init__(self) -> None:
        self.pending: Mapping[str, frozenset[CheckKey]] = {}

    def configure(
        self, pools: Mapping[str, PoolMachine], runners: Mapping[CheckKey, CheckRunner], previous: Collection[str]
    ) -> tuple[list[str], list[str]]:
        """Select the checks to wait for; return the services that start and stop waiting. ``previous`` names the old services."""
        pending: dict[str, set[CheckKey]] = {}
        for name, pool in pools.items():
            is_new = name not in previous or name in self.pending
            if (is_new and pool.service.wait_for_checks) or ((is_new or pool.service.discovery) and pool.awaits_servers):
                pending[name] = set()
        for key, runner in runners.items() if pending else ():  # most reloads add no service, and there may be many checks
            if key.service in pending and runner.is_pending:
                pending[key.service].add(key)
        before, self.pending = self.pending, {name: frozenset(keys) for name, keys in pending.items() if keys}
        return sorted(self.pending.keys() - before), sorted(before.keys() - self.pending)

    def finish(self, key: CheckKey, pool: PoolMachine) -> bool:
        """Record the first result of a check, which its pool already has; return whether the service stops waiting."""
        name, waiting = key.service, self.pending.get(key.service, frozenset())
        if key not in waiting:
            return False
        others = {service: keys for service, keys in self.pending.items() if service != name}
        left = waiting - {key} if pool.service.wait_for_checks or pool.awaits_servers else frozenset()
        self.pending = {**others, name: left} if left else others
        return not left
