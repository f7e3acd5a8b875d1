"""``relevo check`` validates a configuration file, and ``relevo config`` prints its compiled model."""

from __future__ import annotations

import sys
from collections import Counter
from typing import Final

import click
import msgspec

from relevo.cli.load_config import compile_or_exit
from relevo.cli.options import PATH, config_id_option
from relevo.cli.output import echo, json_of
from relevo.config import Compiled, Diagnostic, PositionIndex, Severity, exit_status, render
from relevo.config.tools.lint import (
    ineffective_slow_starts,
    keepalived_differences,
    likely_mistakes,
    moved_udp_flows,
    note_unmatched_id,
    port_range_limits,
    settings_shared_by_ports,
    shared_sysctls,
    sorry_servers_without_proxy_header,
    warn_if_empty,
)
from relevo.config.tools.model_diagnostics import ModelDiagnostic
from relevo.host.files.configuration_file import DEFAULT_CONFIGURATION
from relevo.host.files.host_facts import collect_host_facts
from relevo.model import Configuration
from relevo.model.config_json import without_secrets
from relevo.model.extensions import expected_extensions
from relevo.model.port_ranges import DEFAULT_EPHEMERAL_PORTS

STATUS_DIAGNOSTICS: Final = 5
"""The exit status for warnings and errors, as in ``keepalived -t``."""
COUNTABLE_SEVERITIES: Final = (Severity.NOTE, Severity.WARNING, Severity.ERROR)
"""Severities whose names can be pluralised, unlike "fatal"."""


@click.command()
@click.argument("file", type=PATH, default=DEFAULT_CONFIGURATION)
@click.option("-j", "--json", "as_json", is_flag=True, help="Print the diagnostics as JSON.")
@click.option("--sarif", "as_sarif", is_flag=True, help="Print the diagnostics as SARIF 2.1.0, for GitHub, GitLab and editors.")
@click.option(
    "--strict",
    is_flag=True,
    help="Also fail on notes, except those about sysctls, an untested firewall and migration from keepalived.",
)
@click.option(
    "--offline", is_flag=True, help="Skip the checks that depend on this host: interfaces, addresses, files and the data plane."
)
@click.option("-q", "--quiet", is_flag=True, help="Print nothing; only return the exit status.")
@config_id_option
def check(
    file: str,
    *,
    as_json: bool,
    as_sarif: bool,
    strict: bool,
    offline: bool,
    quiet: bool,
    config_id: str | None,
) -> None:
    """Validate a configuration file.

    Print the errors, warnings and notes for FILE. Unless --offline is given, also check FILE against this host, its data plane,
    and the command line of any keepalived that is running with the same file.

    Exit 0 if there are no warnings or errors, 5 if there are any, and 2, 4 or 6 on more severe errors.
    """
    positions = PositionIndex()  # source positions for diagnostics; the model itself stores none
    compiled = compile_or_exit(file, config_id, positions, offline=offline)
    plane = compiled.configuration.global_defs.plane
    host_results = []
    notices = []
    if not offline:
        from relevo.compat.keepalived.migration_checks import migration_diagnostics
        from relevo.daemon.host_checks.check_host import Preflight  # imports sockets and netlink, which --offline does not need

        preflight = Preflight(compiled, positions, file)
        preflight.run()
        plane = preflight.plane
        notices += preflight.notices
        host_results = list(migration_diagnostics(compiled.configuration, file, config_id, plane))
        if compiled.configuration.virtual_servers:
            from relevo.daemon.host_checks.forwarding_loops import HINT, forwarding_loops  # imports the firewall reader

            for loop in forwarding_loops(compiled.configuration, plane):
                severity = Severity.NOTE if loop.doubt else Severity.ERROR
                host_results.append(ModelDiagnostic(severity, str(loop), HINT, ("virtual_server", loop.service.name)))
    blockers = [model_diagnostic for model_diagnostic in host_results if model_diagnostic.severity is not Severity.NOTE]
    notices += [model_diagnostic for model_diagnostic in host_results if model_diagnostic.severity is Severity.NOTE]
    for model_diagnostic in *likely_mistakes(compiled.configuration, positions, plane), *blockers:
        model_diagnostic.add_to(compiled.diagnostics, positions, file)
    compiled.diagnostics.release_likely_mistakes()
    warn_if_empty(file, compiled.diagnostics)
    diagnostics = compiled.diagnostics.in_order()
    status = exit_status(diagnostics) or (STATUS_DIAGNOSTICS if strict and diagnostics else 0)
    notices += keepalived_differences(compiled.configuration)
    notices += moved_udp_flows(compiled.configuration, plane)
    notices += ineffective_slow_starts(compiled.configuration)
    notices += sorry_servers_without_proxy_header(compiled.configuration)
    notices += port_range_limits(compiled.configuration, plane, Severity.NOTE)
    notices += settings_shared_by_ports(compiled.configuration, plane)
    notices += _sysctl_notes(compiled.configuration, plane, offline=offline)
    for model_diagnostic in notices:  # added after the status is computed, so they never fail --strict
        model_diagnostic.add_to(compiled.diagnostics, positions, file)
    note_unmatched_id(compiled.sources, collect_host_facts(file, config_id).config_id, compiled.diagnostics)
    diagnostics = compiled.diagnostics.in_order()
    if as_json or as_sarif:
        from relevo.config.tools.diagnostics_export import diagnostic_as_dict, sarif

        echo(json_of(sarif(diagnostics) if as_sarif and not as_json else list(map(diagnostic_as_dict, diagnostics))))
    elif not quiet:
        for diagnostic in diagnostics:
            echo(render(diagnostic, compiled.sources) + "\n", err=True)  # each has several lines, and a blank one after it
        echo(_summary(compiled, diagnostics))
    sys.exit(status)


@click.command()
@click.argument("file", type=PATH, default=DEFAULT_CONFIGURATION)
@click.option("-j", "--json", "as_json", is_flag=True, help="Print the JSON on one line instead of indented.")
@click.option("--schema", is_flag=True, help="Print the JSON schema of the model instead of compiling a file.")
@config_id_option
def config(file: str, as_json: bool, schema: bool, config_id: str | None) -> None:
    """Print the compiled configuration as JSON. Secrets are masked, and errors and warnings go to standard error."""
    if schema:
        text = json_of(msgspec.json.schema(Configuration))
        echo(text if as_json else msgspec.json.format(text))
        return
    compiled = compile_or_exit(file, config_id)
    for diagnostic in compiled.diagnostics.in_order():
        echo(render(diagnostic, compiled.sources) + "\n", err=True)
    text = json_of(without_secrets(compiled.configuration))
    echo(text if as_json else msgspec.json.format(text))


def _sysctl_notes(configuration: Configuration, plane: str, *, offline: bool) -> list[ModelDiagnostic]:
    if plane == "auto":  # the host has not been examined, and most hosts select ipvs
        plane = "ipvs"
    ephemeral_ports = DEFAULT_EPHEMERAL_PORTS
    if configuration.virtual_servers and not offline:
        from relevo.planes.ephemeral_ports import ephemeral_range  # the other checks may need no data plane

        ephemeral_ports = ephemeral_range()
    return list(shared_sysctls(configuration, plane, expected_extensions(configuration, plane, ephemeral_ports)))


def _summary(compiled: Compiled, diagnostics: list[Diagnostic]) -> str:
    model = compiled.configuration
    servers = sum(len(service.real_servers) for service in model.virtual_servers)
    contents = (
        _counted(len(model.vrrp_instances), "VRRP instance"),
        _counted(len(model.virtual_servers), "virtual server"),
        _counted(servers, "real server"),
    )
    severities = Counter(diagnostic.severity for diagnostic in diagnostics)
    counts = [
        _counted(severities[severity], severity.value)
        if severity in COUNTABLE_SEVERITIES
        else f"{severities[severity]} {severity.value}"
        for severity in Severity
        if severities[severity]
    ]
    return f"{', '.join(contents)}: {', '.join(counts) or 'no errors or warnings'}"


def _counted(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"
