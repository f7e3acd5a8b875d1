"""Collects the inputs for predicting a reload's impact (``observe.reload_impact``): node state and results of changed checks.

The module is imported at the first ``relevo plan``, so that other daemons do not keep the rules in memory.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping, Sequence

from relevo.daemon.balancer.component import BalancerPart
from relevo.daemon.balancer.dry_run_checks import TRIAL_S
from relevo.daemon.balancer.messages import AskOnce
from relevo.daemon.component import Daemon
from relevo.daemon.config.referenced_file_changes import ChangedFile
from relevo.fsm.check import Result
from relevo.host.files.tls_files import read_tls_files
from relevo.model import Check, Configuration, Endpoint
from relevo.model.checks import AskedCheck
from relevo.model.plan import Consequence, Step
from relevo.observe import reload_impact
from relevo.observe.reload_impact.change import Situation
from relevo.observe.reload_impact.checks import answered, changed_checks, to_ask


async def foresee(
    daemon: Daemon, former: Configuration, new: Configuration, files: Sequence[ChangedFile], steps: Sequence[Step], *, ask: bool
) -> list[Consequence]:
    """Predict the impact of a reload that changes ``files`` and takes ``steps``. Checks are run only if ``ask`` is true."""
    changed = changed_checks(former, new, other_tls_files=any(named.purpose == "SSL" for named in files))
    answers, snapshot = await asyncio.gather(_answers(daemon, new, to_ask(changed) if ask else ()), daemon.snapshot())
    instances = {instance.name: instance for instance in snapshot.director.instances}
    services = frozenset(service.name for service in snapshot.balancer.services)
    situation = Situation(former, new, daemon.plane.name, instances, services)
    down = {
        (service.name, Endpoint(server.address, port))
        for service in snapshot.balancer.services
        for server in service.servers
        if not server.up
        for port in (server.port, 0)
    }
    foreseen = [*reload_impact.of_settings(situation), *answered(changed, answers, down)]
    foreseen += [consequence for named in files for consequence in reload_impact.of_file(named.purpose, named.path, situation)]
    return reload_impact.together(foreseen, steps)


async def _answers(daemon: Daemon, new: Configuration, checks: tuple[AskedCheck, ...]) -> Mapping[Check, Result | None]:
    """Run the checks in the balancer, so that root contacts no server. Return no results if the balancer does not respond."""
    asking = daemon.find(BalancerPart).ask(lambda number: AskOnce(number, checks, read_tls_files(new))) if checks else None
    if asking is not None:
        with contextlib.suppress(TimeoutError):
            if (answer := await asyncio.wait_for(asking, TRIAL_S + 2)) is not None:
                return dict(zip(checks, answer.results, strict=True))
    return {}
