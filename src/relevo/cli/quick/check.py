"""``relevo check``: the findings about a configuration file."""

from __future__ import annotations

import sys
from collections import Counter
from typing import Final

from relevo.cli.files import compiled_or_exit
from relevo.cli.output import echo, json_of
from relevo.config import Compiled, Finding, Places, Severity, exit_status, render
from relevo.config.files.pitfalls import pitfalls, plain_sorry_servers, unlike_keepalived, unsynchronised
from relevo.host.files.configuration_file import DEFAULT_CONFIGURATION

STATUS_FINDINGS: Final = 5
"""The exit status for warnings and errors, as keepalived has it under ``-t``."""
NOUNS: Final = (Severity.NOTE, Severity.WARNING, Severity.ERROR)
"""Severities that have a plural; there are no fatals."""


def check(
    file: str = DEFAULT_CONFIGURATION,
    *,
    as_json: bool = False,
    as_sarif: bool = False,
    strict: bool = False,
    offline: bool = False,
    quiet: bool = False,
    config_id: str | None = None,
) -> None:
    """Print the findings about a file, and end with the exit status of the most severe one."""
    places = Places()  # the positions that findings about the model point at: it has none
    compiled = compiled_or_exit(file, config_id, places)
    plane = compiled.configuration.global_defs.plane
    of_keepalived = []
    if not offline:
        from relevo.compat.keepalived.changeover import changeover
        from relevo.daemon.files.preflight import Preflight  # it loads sockets and netlink, which --offline does without

        preflight = Preflight(compiled, places, file)
        preflight.look()
        plane = preflight.plane
        of_keepalived = list(changeover(compiled.configuration, file, config_id))
    obstacles = [remark for remark in of_keepalived if remark.severity is not Severity.NOTE]
    notices = [remark for remark in of_keepalived if remark.severity is Severity.NOTE]
    for remark in *pitfalls(compiled.configuration, places, plane), *obstacles:
        remark.add_to(compiled.findings, places, file)
    findings = compiled.findings.in_order()
    status = exit_status(findings) or (STATUS_FINDINGS if strict and findings else 0)  # without --strict, notes are no failure
    notices += [*unsynchronised(compiled.configuration, plane), *unlike_keepalived(compiled.configuration)]
    notices += plain_sorry_servers(compiled.configuration)
    for remark in notices:  # after the status: not even --strict fails for them
        remark.add_to(compiled.findings, places, file)
    findings = compiled.findings.in_order()
    if as_json or as_sarif:
        from relevo.config.files.export import plain_finding, sarif

        echo(json_of(sarif(findings) if as_sarif and not as_json else list(map(plain_finding, findings))))
    elif not quiet:
        for finding in findings:
            echo(render(finding, compiled.sources) + "\n", err=True)  # each has several lines, and a blank one after it
        echo(_summary(compiled, findings))
    sys.exit(status)


def _summary(compiled: Compiled, findings: list[Finding]) -> str:
    model = compiled.configuration
    servers = sum(len(service.real_servers) for service in model.virtual_servers)
    contents = (
        _counted(len(model.vrrp_instances), "VRRP instance"),
        _counted(len(model.virtual_servers), "virtual server"),
        _counted(servers, "real server"),
    )
    severities = Counter(finding.severity for finding in findings)
    counts = [
        _counted(severities[severity], severity.value) if severity in NOUNS else f"{severities[severity]} {severity.value}"
        for severity in Severity
        if severities[severity]
    ]
    return f"{', '.join(contents)}: {', '.join(counts) or 'no findings'}"


def _counted(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"
