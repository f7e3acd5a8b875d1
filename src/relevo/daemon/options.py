"""Settings of the command line, and the part of a configuration that they ask for."""

from __future__ import annotations

import contextlib
import enum
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.host.files import state_format
from relevo.host.files.run_dir import private_directory, take
from relevo.model import Configuration, Trackers
from relevo.model.configuration import StaticNetwork
from relevo.model.process import PlaneAtStop

EXIT_FAILED: Final = 1
"""Exit status of a daemon that cannot start: keepalived's, and that of every command of ``relevo``."""


class Scope(enum.Enum):
    """Which part of a configuration a daemon runs."""

    ALL = "all"
    VRRP = "vrrp"
    SERVICES = "services"


class Options(msgspec.Struct, frozen=True):
    """Settings of the command line, of ``relevo run`` or of keepalived's."""

    file: str
    runtime: Path
    """The folder of sockets."""
    state: Path
    """The folder of what survives a restart."""
    console: bool = True
    """Whether the log goes to standard error, also where there is a journal or syslog."""
    echo: bool = False
    """Whether standard error gets the lines that syslog gets."""
    strict: bool = False
    """Whether a file with findings is refused."""
    left_out: str = ""
    """The errors that have cost a part of the file at the start."""
    config_id: str | None = None
    """Which lines with ``@id`` count; ``None``: those with the name of this machine."""
    scope: Scope = Scope.ALL
    pid_files: Mapping[str, Path] = {}
    """The PID file of each process that has one: main, director, balancer."""
    at_stop: PlaneAtStop = PlaneAtStop.KEEP_CONNECTIONS
    """What stays of the data plane after SIGTERM: a service manager sends it for a restart too."""
    respawn: bool = True
    """Whether a worker that died is started again. Else its death is a stop."""
    net_namespace: str = ""
    """Overrides the setting of the file."""
    umask: int | None = None
    """Overrides the setting of the file."""
    facility: str = ""
    """The facility of syslog; empty for ``daemon``."""
    log_file: str = ""
    """A file that gets a copy of the log."""
    apart: str = ""
    """If another daemon has locked ``runtime`` or ``state``, this one uses folders with this name added."""
    in_place_of_keepalived: bool = False
    notes: tuple[str, ...] = ()
    """Why the daemon cannot keep its state in the folder that it was given."""


def with_own_folders(options: Options) -> Options:
    """Lock the folders, and return the options with those that the daemon will use.

    A locked folder is replaced if ``apart`` allows it. A state folder that a later release has written is replaced too.
    """
    runtime, state = options.runtime, options.state
    if not take(runtime) and options.apart:
        runtime = private_directory(runtime.with_name(f"{runtime.name}-{options.apart}"))
        take(runtime)
    if not take(state) and options.apart:
        state = private_directory(state / options.apart)
        take(state)
    mark = state_format.mark_of(state)
    notes = options.notes
    if mark is not None and mark.format > state_format.FORMAT:
        notes += (f"{state} is left as it is: a later release has written it. What this one keeps is gone after a restart",)
        state = private_directory(runtime / "state")
    else:
        with contextlib.suppress(OSError):  # every snapshot says so, as long as the folder takes nothing
            state_format.mark(state, options.apart)
    return replace(options, runtime=runtime, state=state, notes=notes)


def part_of(configuration: Configuration, options: Options) -> Configuration:
    """Return the part of a configuration that the command line asks for."""
    if options.net_namespace or options.umask is not None:
        processes = configuration.global_defs.processes
        umask = processes.umask if options.umask is None else options.umask
        namespace = options.net_namespace or processes.net_namespace
        processes = replace(processes, net_namespace=namespace, umask=umask)
        global_defs = replace(configuration.global_defs, processes=processes)
        configuration = replace(configuration, global_defs=global_defs)
    match options.scope:
        case Scope.VRRP:
            return replace(configuration, virtual_servers=())
        case Scope.SERVICES:
            return replace(configuration, vrrp_instances=(), sync_groups=(), trackers=Trackers(), static=StaticNetwork())
        case Scope.ALL:
            return configuration
