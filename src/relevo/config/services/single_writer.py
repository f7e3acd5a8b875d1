"""Applies ``single_writer`` to a virtual server: servers start as down, and settings that would admit a second one are ignored."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from msgspec.structs import replace

from relevo.config.language.block_values import Fields
from relevo.config.services.keywords import SINGLE_WRITER
from relevo.config.text.diagnostics import Severity
from relevo.model import Configuration, RealServer, VirtualServer
from relevo.model.checks import TrackerCheck
from relevo.model.services import has_backups

_IGNORED: Final[dict[str, tuple[Any, str]]] = {
    "sorry_server": (None, "an unchecked server would receive writes"),
    "max_unavailable": (0, "a failed server would receive writes"),
    "ha_suspend": (False, "a backup node must know the writer before it takes over"),
    "quorum": (1, "the service is up if it has a writer"),
    "hysteresis": (0, "the service is up if it has a writer"),
}
"""By keyword: the value that is used instead, and the reason."""


def with_single_writers(services: Iterable[VirtualServer], blocks: Mapping[str, Fields]) -> tuple[VirtualServer, ...]:
    return tuple(_service(service, blocks[service.name]) if service.single_writer else service for service in services)


def report_independent_writers(configuration: Configuration, blocks: Mapping[str, Fields]) -> None:
    """Nodes that share a service can agree on its writer only through ``directors``."""
    names = [service.name for service in configuration.virtual_servers if service.single_writer]
    if names and not configuration.directors.addresses and (configuration.vrrp_instances or configuration.bgp):
        message = "without directors, each node selects its own writer: they can differ while two servers pass"
        hint = "list the addresses of all nodes in directors, in global_defs"
        blocks[names[-1]].report(Severity.ERROR, SINGLE_WRITER.key, message, hint)


def _service(service: VirtualServer, fields: Fields) -> VirtualServer:
    ignored = {keyword: reason for keyword, (value, reason) in _IGNORED.items() if getattr(service, keyword) != value}
    if any(server.inhibit_on_failure for server in service.possible_servers):
        ignored["inhibit_on_failure"] = "a former writer would keep its connections"
    if service.reset_connections is False:
        ignored["reset_connections"] = "a former writer would keep its connections"
    for keyword, reason in ignored.items():
        fields.report(Severity.WARNING, keyword, f"{keyword} is ignored with single_writer: {reason}", "remove the line")
    if has_backups(service.real_servers):
        message = "with single_writer, a backup_real_server is an ordinary real server: only the checks select the writer"
        fields.report(Severity.WARNING, SINGLE_WRITER.key, message, "write real_server")
    if unchecked := next((server for server in service.possible_servers if not server.checks), None):
        message = f"real server {unchecked.endpoint} has no health check, so it never becomes the writer"
        fields.report(Severity.ERROR, SINGLE_WRITER.key, message, "give every server a check that passes only on the primary")
    return replace(
        service,
        real_servers=tuple(map(_server, service.real_servers)),
        discovered=service.discovered and _server(service.discovered),
        reset_connections=service.reset_connections or None,
        wait_for_checks=False,  # it would leave the table of a previous daemon in use
        **{keyword: value for keyword, (value, _) in _IGNORED.items()},
    )


def _server(server: RealServer) -> RealServer:
    checks = tuple(
        check if isinstance(check, TrackerCheck) else replace(check, timing=replace(check.timing, alpha=True))
        for check in server.checks_of_block(backup=False)
    )
    return replace(server, checks=checks, inhibit_on_failure=False, backup=False, backup_block=None)
