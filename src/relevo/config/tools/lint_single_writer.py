"""Warnings about settings outside a ``single_writer`` service that weaken its guarantees."""

from __future__ import annotations

from collections.abc import Iterator

from relevo.config.text.diagnostics import Severity
from relevo.config.tools.model_diagnostics import ModelDiagnostic
from relevo.model import Configuration, Sysctl
from relevo.model.sysctls import EXPIRE_QUIESCENT
from relevo.model.writer import MAX_CLAIMS


def weakened_single_writers(configuration: Configuration) -> Iterator[ModelDiagnostic]:
    names = [service.name for service in configuration.virtual_servers if service.single_writer]
    for message, hint in _reasons(configuration, len(names)) if names else ():
        yield ModelDiagnostic(Severity.WARNING, message, hint, ("virtual_server", names[-1], "single_writer"))


def _reasons(configuration: Configuration, count: int) -> Iterator[tuple[str, str]]:
    settings, has_peers = configuration.global_defs, bool(configuration.directors.addresses)
    if not has_peers and (configuration.vrrp_instances or configuration.bgp):
        message = "without directors, each node selects its own writer: they can differ while two servers pass"
        yield message, "list the addresses of all nodes in directors, in global_defs"
    if has_peers and count > MAX_CLAIMS:
        message = f"the nodes agree on the writers of only the first {MAX_CLAIMS} of {count} services with single_writer"
        yield message, "move the other services to another cluster"
    if Sysctl(EXPIRE_QUIESCENT.name, (0,)) in settings.lvs_sysctls:
        message = "with expire_quiescent_template 0, persistent clients can reach an unchecked server at startup"
        yield message, "remove it from lvs_sysctls"
