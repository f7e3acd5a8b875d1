"""What a shell completes: the names of what the daemon has. Without a daemon there are none, and no message disturbs the line."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

import click
from click.shell_completion import CompletionItem

from relevo.api import schema
from relevo.api.client import ask
from relevo.errors import RelevoError
from relevo.host.files.folders import directory_of_daemon
from relevo.observe.names import is_same
from relevo.observe.snapshot import ServiceSnapshot, Snapshot

Completion = Callable[[click.Context, click.Parameter, str], list[str]]
WAIT_S: Final = 2.0
"""Seconds that somebody who pressed the tabulator waits at the longest."""


def _completion(names: Callable[[Snapshot, click.Context], Iterable[str]]) -> Completion:
    def complete(context: click.Context, _: click.Parameter, begun: str) -> list[str]:
        try:  # `--run-dir` counts if it was written before: click has read that far
            snapshot = ask(directory_of_daemon(context.params.get("run_dir")), schema.Status(), WAIT_S)
        except RelevoError:
            return []
        return sorted({name for name in names(snapshot, context) if name.startswith(begun)})

    return complete


def _name(virtual: ServiceSnapshot) -> str:
    return f"mark {virtual.mark}" if virtual.mark else virtual.endpoint


def _servers(snapshot: Snapshot, context: click.Context) -> Iterable[str]:
    """Return the real servers, of the service that was named before if there is one."""
    service = context.params.get("service") or "all"
    for virtual in snapshot.balancer.services:
        if service == "all" or is_same(service, _name(virtual)):
            yield from (real.endpoint for real in virtual.servers if not real.sorry)


_server = _completion(_servers)


def servers(context: click.Context, parameter: click.Parameter, begun: str) -> list[str]:
    """Complete the last of several servers with commas between them."""
    before, comma, last = begun.rpartition(",")
    named = before.split(",")
    return [f"{before}{comma}{name}" for name in _server(context, parameter, last) if name not in named]


instances = _completion(lambda snapshot, _: (instance.name for instance in snapshot.director.instances))
services = _completion(lambda snapshot, _: ("all", *map(_name, snapshot.balancer.services)))
everything = _completion(
    lambda snapshot, context: (
        *(instance.name for instance in snapshot.director.instances),
        *map(_name, snapshot.balancer.services),
        *_servers(snapshot, context),
    )
)


def name_or_file(context: click.Context, parameter: click.Parameter, begun: str) -> list[str] | list[CompletionItem]:
    """Complete a name of the daemon's; where none begins so, that of a file."""
    return everything(context, parameter, begun) or [CompletionItem(begun, type="file")]
