"""Collects the inputs for predicting a reload's impact (``reload.impact``): node state and results of changed checks.

The module is imported at the first ``relevo plan``, so that other daemons do not keep the rules in memory.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import islice
from typing import NamedTuple

from msgspec.structs import replace

from relevo.daemon.balancer.find_component import balancer_of
from relevo.daemon.component import Daemon
from relevo.daemon.config.file_changes import ChangedFile
from relevo.fsm.check import Result
from relevo.host.network.local_addresses import local_addresses, local_networks
from relevo.model import Check, Configuration
from relevo.model.path_check import PathResult
from relevo.model.reload import Consequence, Impact, Step
from relevo.model.snapshot import Snapshot
from relevo.observe.resolve_names import SubjectNames, declared_services
from relevo.reload import impact
from relevo.reload.impact.change import ReloadContext
from relevo.reload.impact.checks import MAX_TRIALS, changed_checks, select_scripts, select_trials, trial_impact, uses_changed_file
from relevo.reload.impact.failures import PredictedFailures, servers_by_name
from relevo.reload.impact.paths import ChangedPath, changed_paths, path_impact
from relevo.reload.impact.trackers import TrackerTrial, tracker_trials
from relevo.reload.impact.untried import untried_addresses, untried_changes


class Prediction(NamedTuple):
    """The fields of ``ReloadPlan`` that depend on the state of the node."""

    consequences: list[Consequence]
    outages: list[str]
    failed_trials: list[str]
    untried: list[str]


async def predict_impact(
    daemon: Daemon,
    snapshot: Snapshot,
    previous: Configuration,
    new: Configuration,
    *,
    files: Sequence[ChangedFile],
    steps: Sequence[Step],
    run_checks: bool,
    run_scripts: bool = False,
) -> Prediction:
    """Predict the impact of a reload that changes ``files`` and takes ``steps``. ``snapshot`` is the state before it.

    Only a verified reload sets ``run_scripts``, because a dry run must not execute anything on this node.
    """
    other_tls = previous.tls != new.tls or any(changed_file.purpose == "SSL" for changed_file in files)
    changed_files = {changed_file.path for changed_file in files}
    changed = changed_checks(previous, new, other_tls_files=other_tls, changed_files=changed_files)
    trials: list[TrackerTrial] = []
    new_paths: list[ChangedPath] = []
    results: dict[Check, Result | None] = {}
    paths: Mapping[ChangedPath, PathResult] = {}
    if run_checks:
        from relevo.daemon.reload import run_trials  # it imports parts of the balancer, which a plain reload does not need

        trials += tracker_trials(previous, new, snapshot, partial(uses_changed_file, other_tls=other_tls, paths=changed_files))
        new_paths += islice(changed_paths(previous, new), MAX_TRIALS + 1)  # the last shows that some are not checked
        server_checks, tracker_checks = [each.check for each in changed], [each.check for each in trials]
        of_servers, of_trackers, of_scripts, paths = await asyncio.gather(
            run_trials.try_server_checks(daemon, select_trials(server_checks), new),
            run_trials.try_tracker_checks(select_trials(tracker_checks), new),
            run_trials.try_scripts(select_scripts(tracker_checks + server_checks) if run_scripts else (), new),
            _path_results(daemon, new_paths[:MAX_TRIALS], previous, new),
        )
        results = of_servers | of_trackers | of_scripts
    instances = {instance.name: instance for instance in snapshot.vrrp.instances}
    services = frozenset(service.name for service in snapshot.balancer.services)
    context = ReloadContext(previous, new, daemon.plane.name, instances, services)
    down = {name for name, server in servers_by_name(snapshot).items() if not server.up}
    tracked = [trial.impact(results) for trial in trials]
    predicted = [*impact.settings_impact(context), *tracked, *trial_impact(changed, results, down), *path_impact(paths)]
    predicted += [
        consequence
        for changed_file in files
        for consequence in impact.file_impact(changed_file.purpose, changed_file.path, context)
    ]
    failures = PredictedFailures(snapshot)
    failures.failed_trials += [f"{each.subjects[0]}: {each.why}" for each in tracked if each.certainty is Impact.HAPPENS]
    failures.add_checks(changed, results)
    failures.add_paths(paths)
    failures.require_quorum(new)
    consequences = impact.merge_consequences(predicted, steps)
    untried = untried_changes(consequences, {path: paths.get(path) for path in new_paths})
    if run_checks:
        failures.failed_trials += await run_trials.try_new_vips(snapshot, previous, new)
        untried += dict.fromkeys(untried_addresses(previous, new, local_addresses(), local_networks()))
    return Prediction(consequences, list(failures.outages(previous, new)), failures.failed_trials, untried)


async def _path_results(
    daemon: Daemon, paths: Sequence[ChangedPath], previous: Configuration, new: Configuration
) -> dict[ChangedPath, PathResult]:
    if not previous.virtual_servers:  # the path depends on the data plane, which has not been selected yet
        return {}
    results = await balancer_of(daemon).check_new_paths([(path.key, path.entry) for path in paths], new)
    return dict(zip(paths, results, strict=True))


def with_names(steps: list[Step], previous: Configuration, new: Configuration) -> list[Step]:
    """Label the operations on services and servers that have a ``name``. One that the reload removes keeps its previous name."""
    names = SubjectNames([*declared_services(new), *declared_services(previous)])
    labels = ("" if step.subject is None else names.label(step.subject) for step in steps)
    return [
        replace(step, label=label) if label not in ("", str(step.subject)) else step
        for step, label in zip(steps, labels, strict=True)
    ]
