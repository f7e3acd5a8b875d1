"""Migration diagnostics of ``relevo check``, for a host on which keepalived is still running with the checked file.

They cover aspects outside the configuration: keepalived's command line, systemd units that would start it again, and differences
that affect monitoring or email alerts. The options are read from the process in ``/proc``, because every distribution and Ansible
role stores them in a different place. Nothing is changed on the host.
"""

from __future__ import annotations

import contextlib
import os
import re
import shlex
from collections.abc import Iterator
from itertools import chain
from pathlib import Path
from typing import Final

from relevo.compat.keepalived.options import OPTIONS, Arguments, BadOption, parse_arguments
from relevo.config import Severity
from relevo.config.tools.model_diagnostics import ModelDiagnostic
from relevo.daemon.host_checks import list_references
from relevo.host.files.configuration_file import DEFAULT_CONFIGURATION
from relevo.host.network.local_addresses import local_addresses_if_known
from relevo.model import Configuration
from relevo.model.checks import HttpCheck, MiscCheck
from relevo.model.extensions import expected_extensions
from relevo.model.routes import Route

UNIT_PIDS_FILE: Final = Path("/sys/fs/cgroup/system.slice/keepalived.service/cgroup.procs")
"""The PIDs of keepalived.service. Its PID file may be anywhere, and other keepalived processes may belong to containers."""
UNIT_ALIAS: Final = Path("/etc/systemd/system/keepalived.service")
"""The symlink that ``systemctl enable relevo-keepalived`` creates. Drop-ins in its ``.d`` directory then apply to Relevo."""
DEFAULTS_FILE: Final = Path("/etc/default/keepalived")
SYSCONFIG_FILE: Final = Path("/etc/sysconfig/keepalived")
"""``relevo-keepalived.service`` reads its options from these two files: Debian's, and then that of the RHEL family."""
LOCAL_CONFIGURATION: Final = f"/usr/local{DEFAULT_CONFIGURATION}"
"""The other file that a keepalived built from source reads without ``-f`` (its core/main.c, OLD_DEFAULT_CONFIG_FILE)."""
ALWAYS_ON: Final = ("dont-fork", "log-detail")
"""Options that always apply: the unit passes --dont-fork, and the log is always detailed."""
SHELL: Final = "/bin/sh"
BASH_ONLY: Final = ("</dev/tcp/", "</dev/udp/")
"""Commands that keepalived passes to ``SHELL`` and that only work in bash."""


def migration_diagnostics(
    configuration: Configuration, file: str, config_id: str | None, plane: str
) -> Iterator[ModelDiagnostic]:
    """Yield warnings for obstacles to replacing keepalived, and notes for visible changes in behaviour."""
    yield from _regexes_that_match_the_status_line(configuration)
    words = _options_of_keepalived()
    if words is None or (running := _parsed(words)) is None:
        return
    if not running.has("use-file") and _is_same_file(file, LOCAL_CONFIGURATION) and not os.path.exists(DEFAULT_CONFIGURATION):
        words += ["-f", LOCAL_CONFIGURATION]
        running.given["use-file"] = LOCAL_CONFIGURATION
    if not _is_same_file(file, running.value("use-file", DEFAULT_CONFIGURATION)):
        return
    yield from _conflicting_units()
    if _effective(running) != _effective(_parsed(_daemon_args()) or Arguments()):
        options = " ".join(word for word in words if word not in ("-n", "--dont-fork"))
        options_file, variable = _options_location()
        message = (
            f"keepalived is running with options that differ from those in {options_file}, which relevo-keepalived.service uses"
        )
        yield _diagnostic(Severity.WARNING, message, f'set {variable}="{options}" in that file')
    for name, reason in running.without_effect():
        yield _diagnostic(
            Severity.NOTE, f"keepalived is running with the option '{name}', which has no effect in Relevo: {reason}"
        )
    if (keepalived_id := running.given.get("config-id", config_id)) != config_id:
        yield _diagnostic(
            Severity.NOTE,
            "keepalived is running with a different config ID, so it uses other @ID lines than this check did",
            f"add -i {keepalived_id}",
        )
    for message in _visible_differences(configuration):
        yield _diagnostic(Severity.NOTE, message)
    yield from _extensions(configuration, plane)


def _regexes_that_match_the_status_line(configuration: Configuration) -> Iterator[ModelDiagnostic]:
    """Yield a note for each such ``regex``, also without a running keepalived: every server may fail after the migration."""
    checks = ((check, path) for check, path in list_references.checks(configuration) if isinstance(check, HttpCheck))
    reported = set()
    for url, path in ((url, path) for check, path in checks for url in check.urls if url.regex and not url.regex_no_match):
        from relevo.probes.regex_search import matches_status_line  # importing the probes is slow

        if url.regex not in reported and matches_status_line(url):
            reported.add(url.regex)
            message = (
                f"regex '{url.regex}' must match the body; in keepalived it also matches the status line, so any body passes"
            )
            yield ModelDiagnostic(Severity.NOTE, message, "remove the regex if the status is sufficient", path, "regex")


def _options_of_keepalived() -> list[str] | None:
    """Return the arguments of the keepalived process in ``UNIT_PIDS_FILE``; ``None`` if there is none."""
    for pid in _text(UNIT_PIDS_FILE).split():
        process = Path("/proc", pid)
        with contextlib.suppress(OSError):  # a script has exited, or the process belongs to another user
            if (process / "exe").readlink().name in ("keepalived", "keepalived (deleted)"):  # "(deleted)" after an upgrade
                return os.fsdecode((process / "cmdline").read_bytes()).split("\0")[1:-1]
    return None


def _conflicting_units() -> Iterator[ModelDiagnostic]:
    """Yield a warning for each systemd file that would still start keepalived."""
    if UNIT_ALIAS.is_file() and not UNIT_ALIAS.is_symlink():
        message = f"cannot enable relevo-keepalived.service: {UNIT_ALIAS} already uses the name that it needs as an alias"
        yield _diagnostic(Severity.WARNING, message, "move that file to /usr/local/lib/systemd/system")
    for drop_in in sorted(Path(f"{UNIT_ALIAS}.d").glob("*.conf")):
        if re.search(r"^\s*ExecStart\s*=(?!.*relevo).*\S", _text(drop_in), re.MULTILINE):
            message = f"{drop_in} also applies to relevo-keepalived.service: its ExecStart would start keepalived again"
            yield _diagnostic(
                Severity.WARNING, message, f"remove ExecStart from that file, and put the options in {_options_location()[0]}"
            )


def _options_location() -> tuple[Path, str]:
    """Return the file and the variable in which this host keeps keepalived's options."""
    return (SYSCONFIG_FILE, "KEEPALIVED_OPTIONS") if SYSCONFIG_FILE.exists() else (DEFAULTS_FILE, "DAEMON_ARGS")


def _daemon_args() -> list[str]:
    """Return the options that the unit would pass. systemd removes the quotes and splits their contents at whitespace."""
    values = dict(re.findall(r"^\s*(\w+)\s*=(.*)", f"{_text(DEFAULTS_FILE)}\n{_text(SYSCONFIG_FILE)}", re.MULTILINE))
    try:
        return " ".join(shlex.split(f"{values.get('DAEMON_ARGS', '')} {values.get('KEEPALIVED_OPTIONS', '')}")).split()
    except ValueError:  # unterminated quote
        return []


def _effective(arguments: Arguments) -> dict[str, str]:
    """Return the options that affect Relevo."""
    options = {"use-file": DEFAULT_CONFIGURATION} | arguments.given
    return {name: value for name, value in options.items() if name not in ALWAYS_ON and not OPTIONS[name].no_effect_reason}


def _visible_differences(configuration: Configuration) -> Iterator[str]:
    """Yield the differences in behaviour from keepalived for this file; see ``docs/reference/keepalived-differences.md``."""
    yield (
        "keepalived is running with this file. After migration to Relevo, worker processes will run as separate users, "
        "keepalived.data will have fewer lines, and 'systemctl is-enabled keepalived' will print 'alias'"
    )
    settings = configuration.global_defs
    if settings.mail.server is not None:
        yield (
            "emails will keep keepalived's sender and subjects but have different bodies; additional emails report a "
            "shutdown, and problems such as a notify script with a non-zero exit status"
        )
        if any(isinstance(check, MiscCheck) for check, _ in list_references.checks(configuration)):
            yield "the first success of a MISC_CHECK will not send an email, because its server is already up"
    if any(isinstance(check, HttpCheck) for check, _ in list_references.checks(configuration)):
        yield (
            "an HTTP check will end after ten times its connect_timeout, and will read only 256 KiB of the body unless it has "
            "a digest or regex"
        )
    if configuration.sync_groups and (settings.fifos.everything.path or settings.fifos.vrrp.path):
        yield "a notify FIFO may list a sync group and its members in a different order"
    if configuration.trackers.scripts:
        yield "an instance added by a reload will wait for the first result of its track_script, as it does at startup"
    if any(list_references.scripts(configuration)):
        yield "a script that times out will be killed with all its descendants; start a service with 'setsid --fork' or systemctl"
        yield "scripts will have a higher limit of open files; set 'ulimit -n' in a script that closes every possible descriptor"
        yield "processes that scripts leave behind will get SIGTERM when the unit stops, unless a drop-in sets KillMode=process"
    routes = chain(configuration.static.routes, *(instance.routes for instance in configuration.vrrp_instances))
    if any(_gets_link_scope(route) for route in routes):
        yield "routes without a gateway will have scope link, as with ip route; keepalived gives them scope global"
    if not os.path.realpath(SHELL).endswith("bash"):
        for tracker in configuration.trackers.scripts:
            if tracker.command.argv[0].startswith(BASH_ONLY):
                yield (
                    f"vrrp_script '{tracker.name}' will attempt its connection; under keepalived it always fails, because "
                    "/bin/sh is not bash on this host"
                )


def _extensions(configuration: Configuration, plane: str) -> Iterator[ModelDiagnostic]:
    from relevo.planes.ephemeral_ports import ephemeral_range  # only while keepalived runs: importing the data planes is slow

    if extensions := expected_extensions(configuration, plane, ephemeral_range(), local_addresses_if_known()):
        titles = ", ".join(extension.declaration.title for extension in extensions)
        hint = "relevo doctor describes them; 'extensions off' in global_defs disables those that no Relevo keyword requests"
        yield _diagnostic(Severity.NOTE, f"Relevo will add these extensions to keepalived's behaviour: {titles}", hint)


def _gets_link_scope(route: Route) -> bool:
    direct = bool(route.next_hops) and not any(hop.gateway for hop in route.next_hops)
    return direct and route.scope is None and not route.is_ipv6


def _diagnostic(severity: Severity, message: str, hint: str = "") -> ModelDiagnostic:
    return ModelDiagnostic(severity, message, hint, ("global_defs",), public=True)


def _parsed(words: list[str]) -> Arguments | None:
    try:
        return parse_arguments(words)
    except BadOption:
        return None


def _text(file: Path) -> str:
    try:
        return file.read_text(errors="replace")
    except OSError:
        return ""


def _is_same_file(first: str, second: str) -> bool:
    return os.path.realpath(first) == os.path.realpath(second)
