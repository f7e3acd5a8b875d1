"""Findings of ``relevo check`` on a host where keepalived is running with the checked file, and is about to be replaced.

They concern what no configuration shows: keepalived's command line, systemd units that would start it again, and differences
that monitoring or the readers of mails would notice. The options are read from the process in ``/proc``, because every
distribution and Ansible role keeps them elsewhere. Nothing is changed on the host.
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

from relevo.compat.keepalived.options import OPTIONS, Arguments, BadOption, read
from relevo.config import Severity
from relevo.config.tools.model_diagnostics import Remark
from relevo.daemon.config import references
from relevo.host.files.configuration_file import DEFAULT_CONFIGURATION
from relevo.model import Configuration
from relevo.model.checks import MiscCheck
from relevo.model.routes import Route

PROCESSES: Final = Path("/sys/fs/cgroup/system.slice/keepalived.service/cgroup.procs")
"""Those of the unit that is to be replaced. Its PID file may be anywhere, and other keepaliveds may be those of containers."""
OWN_UNIT: Final = Path("/etc/systemd/system/keepalived.service")
"""Where ``systemctl enable relevo-keepalived`` puts its link. What is in the folder ``.d`` beside it then counts for Relevo."""
DEFAULTS: Final = Path("/etc/default/keepalived")
"""Where ``relevo-keepalived.service`` has its options."""
LOCAL_CONFIGURATION: Final = f"/usr/local{DEFAULT_CONFIGURATION}"
"""The other file that a keepalived built from source reads without ``-f`` (its core/main.c, OLD_DEFAULT_CONFIG_FILE)."""
ALWAYS: Final = ("dont-fork", "log-detail")
"""Options that hold whether they are given or not: the unit has the one, and the log always has its details."""
SHELL: Final = "/bin/sh"
BASH_ONLY: Final = ("</dev/tcp/", "</dev/udp/")
"""Commands that keepalived leaves to ``SHELL``, and that only bash understands."""


def changeover(configuration: Configuration, file: str, config_id: str | None) -> Iterator[Remark]:
    """Yield warnings of what would keep Relevo from taking keepalived's place, and notes of what others would notice."""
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
        message = f"keepalived runs with other options than relevo-keepalived.service would get from {DEFAULTS}"
        yield _remark(Severity.WARNING, message, f'write DAEMON_ARGS="{options}" there')
    for name, reason in running.without_effect():
        yield _remark(Severity.NOTE, f"keepalived runs with the option '{name}', which has no effect here: {reason}")
    if (their_id := running.given.get("config-id", config_id)) != config_id:
        yield _remark(Severity.NOTE, "keepalived reads other @ID lines than were checked", f"add -i {their_id}")
    for message in _visible_differences(configuration, has_umask=running.has("umask")):
        yield _remark(Severity.NOTE, message)


def _options_of_keepalived() -> list[str] | None:
    """Return the words behind the name of the keepalived in ``PROCESSES``; ``None`` if none is seen."""
    for pid in _text(PROCESSES).split():
        process = Path("/proc", pid)
        with contextlib.suppress(OSError):  # a script has ended, or the process is another user's
            if (process / "exe").readlink().name in ("keepalived", "keepalived (deleted)"):  # as an upgrade leaves it
                return os.fsdecode((process / "cmdline").read_bytes()).split("\0")[1:-1]
    return None


def _conflicting_units() -> Iterator[Remark]:
    """Yield the files of systemd's that would go on starting keepalived."""
    if OWN_UNIT.is_file() and not OWN_UNIT.is_symlink():
        message = f"{OWN_UNIT} has the name that relevo-keepalived.service needs: it cannot be enabled"
        yield _remark(Severity.WARNING, message, "move that file to /usr/local/lib/systemd/system")
    for drop_in in sorted(Path(f"{OWN_UNIT}.d").glob("*.conf")):
        if re.search(r"^\s*ExecStart\s*=(?!.*relevo).*\S", _text(drop_in), re.MULTILINE):
            message = f"{drop_in} counts for relevo-keepalived.service too: its ExecStart would start keepalived again"
            yield _remark(Severity.WARNING, message, f"remove ExecStart there, and have the options in {DEFAULTS}")


def _daemon_args() -> list[str]:
    """Return the options that the unit would pass. systemd removes the quotes, and splits what was in them at blanks."""
    values = re.findall(r"^\s*DAEMON_ARGS\s*=(.*)", _text(DEFAULTS), re.MULTILINE)
    try:
        return " ".join(shlex.split(values[-1])).split() if values else []
    except ValueError:  # a quote that is not closed
        return []


def _effective(arguments: Arguments) -> dict[str, str]:
    """Return the options that change what Relevo does."""
    options = {"use-file": DEFAULT_CONFIGURATION} | arguments.given
    return {name: value for name, value in options.items() if name not in ALWAYS and not OPTIONS[name].unneeded}


def _visible_differences(configuration: Configuration, *, has_umask: bool) -> Iterator[str]:
    """Yield what behaves otherwise than under keepalived with the same file. ``docs/reference/keepalived-differences.md`` has
    each.
    """
    yield (
        "keepalived runs with this file. With Relevo in its place, workers have users of their own, keepalived.data has fewer "
        "lines, and systemctl is-enabled keepalived prints 'alias'"
    )
    settings = configuration.global_defs
    if settings.mail.server is not None:
        yield (
            "mails will have keepalived's sender and subjects, with other bodies; further ones tell of a stop, and of problems "
            "such as a notify script whose status is not 0"
        )
        if any(isinstance(check, MiscCheck) for check, _ in references.checks(configuration)):
            yield "the first success of a MISC_CHECK will send no mail: its server is up already"
    if any(fifo.script for fifo in (settings.fifos.everything, settings.fifos.vrrp, settings.fifos.services)):
        yield "a reload will not start the script of a pipe again"
    if configuration.sync_groups and (settings.fifos.everything.path or settings.fifos.vrrp.path):
        yield "in a pipe, the members of a sync group may come in another order; the group follows them, at a start too"
    if configuration.trackers.scripts:
        yield "an instance that a reload adds will wait for the first result of its track_script, as at a start"
    if not has_umask and settings.processes.umask is None and any(references.scripts(configuration)):
        yield "scripts will have the umask 0022, not 0177: others can read what they create, unless global_defs has umask 0177"
    routes = chain(configuration.static.routes, *(instance.routes for instance in configuration.vrrp_instances))
    if any(_gets_link_scope(route) for route in routes):
        yield "routes without a gateway will have scope link, as with ip route; keepalived gives them scope global"
    if not os.path.realpath(SHELL).endswith("bash"):
        for tracker in configuration.trackers.scripts:
            if tracker.script.argv[0].startswith(BASH_ONLY):
                yield f"vrrp_script '{tracker.name}' will connect; with keepalived it always fails, since sh is not bash here"


def _gets_link_scope(route: Route) -> bool:
    direct = bool(route.next_hops) and not any(hop.gateway for hop in route.next_hops)
    return direct and route.scope is None and not route.is_ipv6


def _remark(severity: Severity, message: str, hint: str = "") -> Remark:
    return Remark(severity, message, hint, ("global_defs",), public=True)


def _parsed(words: list[str]) -> Arguments | None:
    try:
        return read(words)
    except BadOption:
        return None


def _text(file: Path) -> str:
    try:
        return file.read_text(errors="replace")
    except OSError:
        return ""


def _is_same_file(first: str, second: str) -> bool:
    return os.path.realpath(first) == os.path.realpath(second)
