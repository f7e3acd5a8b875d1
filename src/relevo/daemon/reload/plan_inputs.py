"""Collects the inputs for predicting a reload's impact (``reload.impact``): node state and results of changed checks.

The module is imported at the first ``relevo plan``, so that other daemons do not keep the rules in memory.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping, Sequence
from itertools import islice
from typing import NamedTuple

from msgspec.structs import replace

from relevo.daemon.balancer.find_component import balancer_of
from relevo.daemon.balancer.ipc_messages import DryRunChecks
from relevo.daemon.balancer.reload_responses import DRY_RUN_TIMEOUT_S
from relevo.daemon.component import Daemon
from relevo.daemon.config.file_changes import ChangedFile
from relevo.fsm.check import Result
from relevo.host.files.health_check_files import read_check_files
from relevo.model import Check, Configuration
from relevo.model.checks import ProbeCheck
from relevo.model.path_check import PathResult
from relevo.model.reload import Consequence, Step
from relevo.model.snapshot import Snapshot
from relevo.observe.resolve_names import SubjectNames, declared_services
from relevo.reload import impact
from relevo.reload.impact.change import ReloadContext
from relevo.reload.impact.checks import MAX_TRIALS, changed_checks, select_trials, trial_impact
from relevo.reload.impact.failures import PredictedFailures, servers_by_name
from relevo.reload.impact.paths import ChangedPath, changed_paths, path_impact


class Prediction(NamedTuple):
    """The fields of ``ReloadPlan`` that depend on the state of the node."""

    consequences: list[Consequence]
    outages: list[str]
    failed_trials: list[str]


async def predict_impact(
    daemon: Daemon,
    snapshot: Snapshot,
    previous: Configuration,
    new: Configuration,
    *,
    files: Sequence[ChangedFile],
    steps: Sequence[Step],
    run_checks: bool,
) -> Prediction:
    """Predict the impact of a reload that changes ``files`` and takes ``steps``. ``snapshot`` is the state before it."""
    changed = changed_checks(
        previous,
        new,
        other_tls_files=any(changed_file.purpose == "SSL" for changed_file in files),
        changed_files={changed_file.path for changed_file in files},
    )
    results: Mapping[Check, Result | None] = {}
    paths: Mapping[ChangedPath, PathResult] = {}
    if run_checks:
        results, paths = await asyncio.gather(
            _check_results(daemon, new, select_trials(changed)), _path_results(daemon, previous, new)
        )
    instances = {instance.name: instance for instance in snapshot.vrrp.instances}
    services = frozenset(service.name for service in snapshot.balancer.services)
    context = ReloadContext(previous, new, daemon.plane.name, instances, services)
    down = {name for name, server in servers_by_name(snapshot).items() if not server.up}
    predicted = [*impact.settings_impact(context), *trial_impact(changed, results, down), *path_impact(paths)]
    predicted += [
        consequence
        for changed_file in files
        for consequence in impact.file_impact(changed_file.purpose, changed_file.path, context)
    ]
    failures = PredictedFailures(snapshot)
    failures.add_checks(changed, results)
    failures.add_paths(paths)
    failures.require_quorum(new)
    consequences = impact.merge_consequences(predicted, steps)
    return Prediction(consequences, list(failures.outages(previous, new)), failures.failed_trials)


async def _path_results(daemon: Daemon, previous: Configuration, new: Configuration) -> Mapping[ChangedPath, PathResult]:
    if not previous.virtual_servers:  # the path depends on the data plane, which has not been selected yet
        return {}
    paths = list(islice(changed_paths(previous, new), MAX_TRIALS))
    results = await balancer_of(daemon).check_new_paths([(path.key, path.entry) for path in paths], new)
    return dict(zip(paths, results, strict=True))


async def _check_results(daemon: Daemon, new: Configuration, checks: tuple[ProbeCheck, ...]) -> Mapping[Check, Result | None]:
    """Run the checks in the balancer, so that root contacts no server. Return no results if the balancer does not respond."""
    pending = balancer_of(daemon).request(lambda number: DryRunChecks(number, checks, read_check_files(new))) if checks else None
    if pending is not None:
        with contextlib.suppress(TimeoutError):
            if (response := await asyncio.wait_for(pending, DRY_RUN_TIMEOUT_S + 2)) is not None:
                return dict(zip(checks, response.results, strict=True))
    return {}


def with_names(steps: list[Step], previous: Configuration, new: Configuration) -> list[Step]:
    """Label the operations on services and servers that have a ``name``. One that the reload removes keeps its previous name."""
    names = SubjectNames([*declared_services(new), *declared_services(previous)])
    labels = ("" if step.subject is None else names.label(step.subject) for step in steps)
    return [
        replace(step, label=label) if label not in ("", str(step.subject)) else step
        for step, label in zip(steps, labels, strict=True)
    ]
