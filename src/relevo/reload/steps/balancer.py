"""Describes the effect of a reload on a balancer, as steps: its table, its checks, and the quorums of its services.

``relevo plan`` calls ``dry_run_balancer``. A real reload takes a ``BalancerBefore`` first, and calls ``balancer_steps`` after.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain

from relevo.fsm.events import QuorumChanged
from relevo.model import Check, Configuration
from relevo.model.config_diff import changed_settings
from relevo.model.reload import Step, StepAction
from relevo.model.service_table import (
    Operation,
    ServiceState,
)
from relevo.node.balancer.balancer import Balancer
from relevo.node.balancer.effects import Effect
from relevo.node.balancer.inputs import CheckKey
from relevo.node.balancer.service_pools import Services
from relevo.node.balancer.table.describe_operations import table_steps


class BalancerBefore:
    """A balancer's state before a reload: its checks, and its services."""

    def __init__(self, services: Services) -> None:
        self.checks: Mapping[CheckKey, Check] = {key: runner.check for key, runner in services.checks.runners.items()}
        self.services = frozenset(services.pools)


def dry_run_balancer(
    balancer: Balancer, new: Configuration, observed: Sequence[ServiceState], now: float, *, shared: bool
) -> Iterator[Step]:
    """Return the steps of a reload on the ``observed`` table, and change nothing. ``shared``: other programs use it too."""
    services = balancer.services.copy()
    effects = services.configure(new, now, starting=False)
    # Operations that are due anyway, for example after a change with ``relevo ipvsadm``, are not caused by the reload.
    due = set(balancer.reconciler.copy(balancer.services).differences(observed, shared=shared))
    operations = [each for each in balancer.reconciler.copy(services).differences(observed, shared=shared) if each not in due]
    return balancer_steps(BalancerBefore(balancer.services), effects, operations, observed, services)


def balancer_steps(
    before: BalancerBefore,
    effects: Iterable[Effect],
    operations: Sequence[Operation],
    observed: Sequence[ServiceState],
    services: Services,
) -> Iterator[Step]:
    """Describe a reload: its ``effects``, and ``operations`` on the ``observed`` table; ``services`` has the new state.

    The result no longer depends on the balancer, so it may be consumed later.
    """
    steps: list[Step] = []
    for name in sorted(services.initial_checks.pending.keys() - before.services):
        steps += [Step(StepAction.ADD_SERVICE, str(key), "after the first checks") for key in services.pools[name].service.keys]
    steps += _check_steps(before.checks, BalancerBefore(services).checks)
    for effect in effects:
        if isinstance(effect, QuorumChanged):
            change, breaks = ("gained", "") if effect.up else ("lost", "its servers no longer receive clients")
            steps.append(Step(StepAction.CHANGE_QUORUM, effect.service, f"{change} with weight {effect.weight}", breaks))
    return chain(table_steps(operations, observed), steps)


def _check_steps(before: Mapping[CheckKey, Check], after: Mapping[CheckKey, Check]) -> list[Step]:
    steps = [Step(StepAction.DELETE_CHECK, _check_text(key)) for key in before if key not in after]
    for key, check in after.items():
        if key not in before:
            steps.append(Step(StepAction.ADD_CHECK, _check_text(key)))
        elif before[key] != check:
            steps.append(Step(StepAction.EDIT_CHECK, _check_text(key), changed_settings(before[key], check)))
    return steps


def _check_text(key: CheckKey) -> str:
    service, endpoint, (kind, number) = key
    return f"{kind} of {endpoint} in {service}" + (f" (number {number + 1})" if number else "")
