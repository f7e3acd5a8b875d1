"""Collects the inputs for predicting a reload's impact (``observe.reload_impact``): node state and results of changed checks.

The module is imported at the first ``relevo plan``, so that other daemons do not keep the rules in memory.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from relevo.daemon.balancer.component import BalancerComponent
from relevo.daemon.balancer.dry_run_checks import DRY_RUN_TIMEOUT_S
from relevo.daemon.balancer.ipc_messages import DryRunChecks
from relevo.daemon.component import Daemon
from relevo.daemon.config.referenced_file_changes import ChangedFile
from relevo.fsm.check import Result
from relevo.host.files.check_files import read_check_files
from relevo.model import Check, Configuration, Endpoint
from relevo.model.checks import ProbeCheck
from relevo.model.reload_plan import Consequence, Step
from relevo.observe import reload_impact
from relevo.observe.reload_impact.change import ReloadContext
from relevo.observe.reload_impact.checks import changed_checks, select_trials, trial_impact
from relevo.observe.resolve import SubjectNames, declared_services


async def predict_impact(
    daemon: Daemon,
    previous: Configuration,
    new: Configuration,
    files: Sequence[ChangedFile],
    steps: Sequence[Step],
    *,
    run_checks: bool,
) -> list[Consequence]:
    """Predict the impact of a reload that changes ``files`` and takes ``steps``."""
    changed = changed_checks(
        previous,
        new,
        other_tls_files=any(changed_file.purpose == "SSL" for changed_file in files),
        changed_files={changed_file.path for changed_file in files},
    )
    results, snapshot = await asyncio.gather(
        _check_results(daemon, new, select_trials(changed) if run_checks else ()), daemon.snapshot()
    )
    instances = {instance.name: instance for instance in snapshot.vrrp.instances}
    services = frozenset(service.name for service in snapshot.balancer.services)
    context = ReloadContext(previous, new, daemon.plane.name, instances, services)
    down = {
        (service.name, Endpoint(server.address, port))
        for service in snapshot.balancer.services
        for server in service.servers
        if not server.up
        for port in (server.port, 0)
    }
    predicted = [*reload_impact.settings_impact(context), *trial_impact(changed, results, down)]
    predicted += [
        consequence
        for changed_file in files
        for consequence in reload_impact.file_impact(changed_file.purpose, changed_file.path, context)
    ]
    return reload_impact.merge_consequences(predicted, steps)


async def _check_results(daemon: Daemon, new: Configuration, checks: tuple[ProbeCheck, ...]) -> Mapping[Check, Result | None]:
    """Run the checks in the balancer, so that root contacts no server. Return no results if the balancer does not respond."""
    pending = (
        daemon.find(BalancerComponent).request(lambda number: DryRunChecks(number, checks, read_check_files(new)))
        if checks
        else None
    )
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
