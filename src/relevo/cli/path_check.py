"""Requests path checks from the daemon for ``relevo explain`` and ``relevo doctor``, and describes their results."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from relevo.api import schema
from relevo.api.client import request_daemon
from relevo.model import ServiceKey
from relevo.model.path_check import PathResult, PathStatus
from relevo.model.reason import Reason
from relevo.observe.health import MAX_LISTED


def check_paths(run_dir: str | None, services: Sequence[ServiceKey] = ()) -> dict[ServiceKey, list[PathResult]]:
    """Return the results of these services, or of all. Raise ``RelevoError`` if the daemon does not run the check."""
    by_service: dict[ServiceKey, list[PathResult]] = {}
    for result in request_daemon(run_dir, schema.CheckPaths(tuple(services))).results:
        by_service.setdefault(result.service, []).append(result)
    return by_service


def describe(results: Sequence[PathResult]) -> Iterator[tuple[PathStatus, str]]:
    """Yield one text for the servers that have the same result, such as ``failed for 10.0.0.1:80: …``."""
    groups: dict[tuple[PathStatus, Reason | None], list[str]] = {}
    for result in sorted(results, key=lambda result: (result.status, result.server)):
        groups.setdefault((result.status, result.reason), []).append(str(result.server))
    for (status, reason), servers in groups.items():
        more = f" and {len(servers) - MAX_LISTED} more" if len(servers) > MAX_LISTED else ""
        yield status, f"{status} for {', '.join(servers[:MAX_LISTED])}{more}" + (f": {reason}" if reason else "")
