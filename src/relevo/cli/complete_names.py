"""Shell completion of the running daemon's VRRP instances, virtual servers and real servers.

The public functions are callbacks for click's ``shell_complete``; ``incomplete`` is the partial word. If no daemon is running,
they return no candidates and print no message, which would corrupt the line being edited.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

import click

from relevo.api.client import send_request
from relevo.api.request import Status
from relevo.errors import RelevoError
from relevo.host.files.run_dir import directory_of_daemon
from relevo.model.snapshot import ServiceSnapshot, Snapshot
from relevo.observe.resolve_names import resolve_services

if TYPE_CHECKING:
    from click.shell_completion import CompletionItem

TIMEOUT_S: Final = 2.0
"""Timeout in seconds for the daemon's reply during Tab completion."""


def instances(context: click.Context, _: click.Parameter, incomplete: str) -> list[str]:
    return _complete(context, incomplete, _instance_names)


def services(context: click.Context, _: click.Parameter, incomplete: str) -> list[str]:
    return _complete(context, incomplete, lambda snapshot: ["all", *_service_names(snapshot)])


def servers(context: click.Context, _: click.Parameter, incomplete: str) -> list[str]:
    """Complete the last item of a comma-separated list of real servers, within the service on the command line."""
    service = context.params.get("service") or "all"
    before, comma, last = incomplete.rpartition(",")
    names = _complete(context, last, lambda snapshot: _server_names(snapshot, service))
    return [f"{before}{comma}{name}" for name in names if name not in before.split(",")]


def any_name(context: click.Context, _: click.Parameter, incomplete: str) -> list[str]:
    return _complete(context, incomplete, _all_names)


def name_or_file(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[str] | list[CompletionItem]:
    """Complete any name, and fall back to the shell's file completion if none matches."""
    from click.shell_completion import CompletionItem

    return any_name(context, parameter, incomplete) or [CompletionItem(incomplete, type="file")]


def _complete(context: click.Context, incomplete: str, names_in: Callable[[Snapshot], Iterable[str]]) -> list[str]:
    run_dir = context.params.get("run_dir")  # click has parsed the line only up to the cursor
    try:
        snapshot = send_request(directory_of_daemon(run_dir), Status(), TIMEOUT_S)
    except RelevoError:
        return []
    return sorted({name for name in names_in(snapshot) if name.startswith(incomplete)})


def _all_names(snapshot: Snapshot) -> list[str]:
    return [*_instance_names(snapshot), *_service_names(snapshot), *_server_names(snapshot, "all")]


def _instance_names(snapshot: Snapshot) -> list[str]:
    return [instance.name for instance in snapshot.vrrp.instances]


def _service_names(snapshot: Snapshot) -> list[str]:
    return [name for virtual in snapshot.balancer.services for name in (_name_of(virtual), virtual.display_name) if name]


def _server_names(snapshot: Snapshot, service: str) -> Iterable[str]:
    services = snapshot.balancer.services
    for virtual in services if service == "all" else resolve_services(services, service):
        yield from (name for real in virtual.real_servers for name in (real.endpoint, real.display_name) if name)


def _name_of(virtual: ServiceSnapshot) -> str:
    return f"mark {virtual.mark}" if virtual.mark else virtual.endpoint
