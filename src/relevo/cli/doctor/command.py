"""``relevo doctor``: tests which features work on this host, reports why the others do not, and lists the extensions.

It runs with the caller's privileges, and only the path check needs a daemon. Each function below tests one feature. A failure
becomes a line of the report and never aborts it.
"""

from __future__ import annotations

import os
import platform
import sys
import textwrap
from typing import NamedTuple

import click

from relevo.api import schema
from relevo.api.client import send_request
from relevo.cli.doctor.result import CheckResult
from relevo.cli.options import PATH, config_id_option, run_dir_option
from relevo.cli.output import aligned, echo, json_of
from relevo.daemon import sandbox
from relevo.daemon.components import ROLES
from relevo.daemon.config.compile_file import blocking_error, compile_file
from relevo.daemon.host_checks.suggestions import suggestions
from relevo.errors import ConfigurationError, ControlError, HostError, RelevoError
from relevo.firewall.cluster_traffic import dropped_from_peers
from relevo.host.files.configuration_file import DEFAULT_CONFIGURATION
from relevo.host.files.run_dir import directory_of_daemon, is_locked
from relevo.host.files.systemd_unit import UNIT, UNIT_USER, uses_unprivileged_unit
from relevo.host.network.director_addresses import local_address_and_peers
from relevo.host.network.local_addresses import local_addresses_if_known
from relevo.lab.namespaces import unavailable_reason as namespaces_unavailable
from relevo.model import Configuration
from relevo.model.extensions import Declaration, Extension, expected_extensions
from relevo.planes.ephemeral_ports import ephemeral_range

SWITCH_HINT = "'extensions off' in global_defs disables those that no Relevo keyword requests"
TEXT_WIDTH = 100


@click.command()
@click.argument("file", type=PATH, required=False)
@click.option("-j", "--json", "as_json", is_flag=True, help="Print the report as JSON.")
@click.option(
    "--load", is_flag=True, help="Also load the eBPF programs to test them against the verifier (takes about a second)."
)
@config_id_option
@run_dir_option
def doctor(file: str | None, *, as_json: bool, load: bool, config_id: str | None, run_dir: str | None) -> None:
    """Check which data planes and features work on this host, and list what Relevo does beyond keepalived.

    The report covers the data planes, the eBPF hooks of each interface, process sandboxing, IP forwarding and network namespaces.
    If a daemon is running, it also sends a SYN along the clients' path to each real server, which finds a wrong return route
    (NAT) or a missing VIP (DR, TUN). For each service, it shows whether the host's firewall passes its connections, which rule
    drops them, or because of which rule that is unknown. With directors, it names the rules that drop adverts and heartbeats.
    It also suggests features that the file does not use, such as connection sync.

    The report ends with the extensions: everything that Relevo changes on the host or sends to the network, and keepalived does
    not. It lists those of FILE, or else those of the running daemon, or else those of /etc/keepalived/keepalived.conf.

    For a configuration without virtual servers, the report omits the data planes, and only names the extensions. Otherwise,
    exit 1 if neither the ipvs nor the ebpf data plane is available.
    """
    subject_results, report = _for_configuration(file, config_id, run_dir)
    extensions = [extension.declaration for extension in report.extensions] if report else []
    has_balancer = report is None or bool(report.plane)  # without a file, the host is tested for any use
    results = [CheckResult("system", ok=True, found=f"Linux {platform.release()} on {platform.machine()}, {os.cpu_count()} CPUs")]
    lacks_plane = False
    if has_balancer or load:
        from relevo.cli.doctor.data_planes import check_data_planes

        plane_results, lacks_plane = check_data_planes(run_dir, load=load)
        results += plane_results
    results += [_namespaces(), _isolation(), *subject_results]
    if as_json:
        echo(json_of([*results, *map(_extension_result, extensions)]))
    else:
        for line in aligned([("ok" if result.ok else "--", result.name, result.found) for result in results]):
            echo(line)
        if has_balancer:
            for extension in extensions:
                _print_extension(extension)
        elif extensions:
            echo(f"\n    {', '.join(extension.title for extension in extensions)}; --json describes them")
    sys.exit(1 if lacks_plane else 0)


def _namespaces() -> CheckResult:
    blocker = namespaces_unavailable()
    return CheckResult("network namespaces", not blocker, blocker or "available for relevo lab")


def _isolation() -> CheckResult:
    missing = sandbox.unavailable_features(ROLES)
    users = f"under {UNIT}, all processes run as {UNIT_USER}" if uses_unprivileged_unit() else "each process runs as its own user"
    return CheckResult("isolation", not missing, "; ".join(missing) or f"{users}, with restricted files and system calls")


def _for_configuration(
    file: str | None, config_id: str | None, run_dir: str | None
) -> tuple[list[CheckResult], ExtensionReport | None]:
    """Return the lines that depend on a configuration, of which the last introduces the extensions, and its report."""
    try:
        report = find_extensions(file, config_id, run_dir)
    except RelevoError as error:
        hint = f" ({error.hint})" if error.hint else ""
        return [CheckResult("extensions", ok=False, found=f"unknown: {error}{hint}")], None
    found = f"{len(report.extensions)} for {report.source}; {SWITCH_HINT}" if report.extensions else f"none for {report.source}"
    results = [*_for_services(report, config_id), CheckResult("extensions", ok=True, found=found)]
    return results, report


def _for_services(report: ExtensionReport, config_id: str | None) -> list[CheckResult]:
    try:
        configuration = report.configuration or _compile(report.file, config_id)
        results = []
        if report.plane:
            from relevo.cli.doctor.data_planes import check_firewall

            results += check_firewall(configuration, report.plane)
        results += _firewall_for_peers(configuration)
    except RelevoError as error:
        return [CheckResult("firewall" if report.plane else "suggestion", ok=False, found=f"unknown: {error}")]
    for message, hint in suggestions(configuration, report.plane):
        results.append(CheckResult("suggestion", ok=True, found=f"{message}; {hint}"))
    return results


def _firewall_for_peers(configuration: Configuration) -> list[CheckResult]:
    """Only ``directors`` tells from which addresses adverts and heartbeats arrive."""
    try:
        _, peers = local_address_and_peers(configuration.directors.addresses)
    except HostError:  # the file has no directors, or is that of another node
        return []
    descriptions = dict.fromkeys(each.description for each in dropped_from_peers(configuration, peers))
    return [CheckResult("firewall", ok=False, found=text) for text in descriptions]


def _extension_result(extension: Declaration) -> CheckResult:
    return CheckResult(f"extension {extension.title}", ok=True, found=f"{extension.trigger} Relevo then {extension.effect}.")


def _print_extension(extension: Declaration) -> None:
    """Print the trigger too: many effects depend on the host or on an event, and may never occur."""
    echo(f"\n    {extension.title}")
    for label, text in (("When:", extension.trigger), ("What:", f"Relevo {extension.effect}."), ("Why:", extension.purpose)):
        first_line = f"      {label:6}"
        indent = " " * len(first_line)
        for line in textwrap.wrap(text, TEXT_WIDTH, initial_indent=first_line, subsequent_indent=indent, break_on_hyphens=False):
            echo(line)


# -- the extensions of a given file, of the running daemon, or of the default file -------------------------------------


class ExtensionReport(NamedTuple):
    source: str
    """Describes the configuration and the data plane to which the list applies."""
    extensions: list[Extension]
    file: str
    plane: str = ""
    """Empty without virtual servers."""
    configuration: Configuration | None = None
    """``None`` for a daemon, whose file has not been read."""


def find_extensions(file: str | None, config_id: str | None, run_dir: str | None) -> ExtensionReport:
    """Raise ``RelevoError`` if the configuration or its data plane cannot be determined."""
    if file is None and (report := _of_daemon(run_dir)):
        return report
    return _of_file(file or DEFAULT_CONFIGURATION, config_id)


def _of_daemon(run_dir: str | None) -> ExtensionReport | None:
    """Return ``None`` if no daemon is running. Its loaded configuration can differ from its file, so the daemon is queried."""
    try:
        directory = directory_of_daemon(run_dir)
    except ControlError:
        return None
    if not is_locked(directory):
        return None
    response = send_request(directory, schema.Extensions())
    if unknown := [name for name in response.names if name not in Extension.__members__]:
        raise ControlError(f"the daemon runs a different release, which has {', '.join(unknown)}", hint="restart it")
    source = f"the running daemon ({response.file})"
    if response.plane:
        source += f" on the {response.plane} data plane"
    return ExtensionReport(source, [Extension[name] for name in response.names], response.file, response.plane)


def _compile(file: str, config_id: str | None) -> Configuration:
    try:
        compiled = compile_file(file, config_id)
    except ConfigurationError as error:
        raise ConfigurationError(str(error), hint="name a readable file: relevo doctor FILE") from error
    if reason := blocking_error(compiled, strict=False):
        raise ConfigurationError(reason, hint="see relevo check")
    return compiled.configuration


def _of_file(file: str, config_id: str | None) -> ExtensionReport:
    configuration = _compile(file, config_id)
    if not configuration.virtual_servers:
        return ExtensionReport(file, expected_extensions(configuration, "", ephemeral_range()), file, "", configuration)
    from relevo.planes import selection

    plane = selection.choose(configuration).name
    source = f"{file} on the {plane} data plane"
    if configuration.global_defs.plane == "auto" and os.geteuid() != 0:
        source += " (root may get another data plane)"
    extensions = expected_extensions(configuration, plane, ephemeral_range(), local_addresses_if_known())
    return ExtensionReport(source, extensions, file, plane, configuration)
