"""Builds the responses to a reload and to ``relevo plan``: the services that cannot be applied, and the results of new checks."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from relevo.daemon.balancer.ipc_messages import DRY_RUN_TIMEOUT_S
from relevo.daemon.ipc_messages import ReloadSteps
from relevo.fsm.check import Result
from relevo.host.files.health_check_files import CheckFiles
from relevo.model import ServiceKey
from relevo.model.checks import NetworkCheck
from relevo.model.reload import Step
from relevo.node.balancer.table.plane_table import describe_rejections
from relevo.probes import Engine
from relevo.probes.tls import TlsContexts

MAX_REJECTIONS: Final = 10
"""Maximum lines about rejected services in a response. Each line has one cause, and there may be one for each service."""


class Rejections(NamedTuple):
    """Why the data plane cannot apply some services of a configuration."""

    causes: Mapping[ServiceKey, str]
    """The cause for each service that is rejected, does not fit, or cannot listen."""
    predicted: Sequence[str]
    """The features that the data plane lacks. A server that is down has no operation yet, so it may be missing in ``causes``."""


def reload_response(number: int, steps: Sequence[Step], before: Rejections, after: Rejections) -> ReloadSteps:
    """Return the response to a reload or a dry run. A failure existed before if it had the same service and the same cause."""
    existing = {key: cause for key, cause in after.causes.items() if before.causes.get(key) == cause}
    new = {key: cause for key, cause in after.causes.items() if key not in existing}
    known = set(before.predicted)
    return ReloadSteps(
        number,
        tuple(steps),
        rejections=_as_errors(describe_rejections(new) or [line for line in after.predicted if line not in known]),
        existing_problems=_as_errors(describe_rejections(existing) or [line for line in after.predicted if line in known]),
    )


def _as_errors(lines: Sequence[str]) -> tuple[str, ...]:
    more = [f"services, for {len(lines) - MAX_REJECTIONS} more causes"] if len(lines) > MAX_REJECTIONS else []
    return tuple(f"cannot apply {line}" for line in (*lines[:MAX_REJECTIONS], *more))


async def run_checks_once(checks: Sequence[NetworkCheck], files: CheckFiles) -> tuple[Result | None, ...]:
    """Run each check once, without changing a server's state. The result is ``None`` if it does not finish in time."""
    results: dict[int, Result] = {}
    progress = asyncio.Event()

    def finished(batch: list[tuple[int, Result]]) -> None:
        results.update(batch)
        progress.set()

    with contextlib.closing(Engine(finished)) as engine, contextlib.suppress(TimeoutError):
        engine.tls, engine.secrets = TlsContexts(files.tls), files.secrets
        for number, check in enumerate(checks):
            engine.start(number, check)
        async with asyncio.timeout(DRY_RUN_TIMEOUT_S):
            while len(results) < len(checks):
                await progress.wait()
                progress.clear()
    return tuple(results.get(number) for number in range(len(checks)))
