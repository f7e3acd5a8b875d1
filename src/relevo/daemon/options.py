"""Command-line settings, and their effect on a configuration."""

from __future__ import annotations

import contextlib
import enum
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.host.files import state_dir
from relevo.host.files.run_dir import lock_directory, private_directory
from relevo.model import Configuration, Trackers
from relevo.model.configuration import StaticNetwork
from relevo.model.process import PlaneAtStop

EXIT_FAILED: Final = 1
"""Exit status of a daemon that cannot start. keepalived and every ``relevo`` command use the same."""


class Scope(enum.Enum):
    """Which part of a configuration a daemon runs."""

    ALL = "all"
    VRRP = "vrrp"
    SERVICES = "services"


class Options(msgspec.Struct, frozen=True):
    """Settings from the command line of ``relevo run`` or of keepalived."""

    file: str
    runtime: Path
    """The run directory, which holds the sockets."""
    state: Path
    """The state directory, which holds the files that survive a restart."""
    console: bool = True
    """Whether the log goes to standard error, even if a journal or syslog is available."""
    echo: bool = False
    """Whether lines sent to syslog are copied to standard error."""
    strict: bool = False
    """Whether a file with any diagnostic is rejected."""
    harmful_settings: str = ""
    """The settings of the file at startup from which clients can suffer."""
    ignored_errors: str = ""
    """The errors that caused parts of the file to be ignored at startup."""
    fatal_error: str = ""
    """Why the file must not be used at startup. The daemon then starts only with a stored configuration."""
    config_id: str | None = None
    """Selects the lines with ``@id``. ``None`` uses the host name."""
    scope: Scope = Scope.ALL
    pid_files: Mapping[str, Path] = {}
    """The PID file of each process that has one: main, director, balancer."""
    at_stop: PlaneAtStop = PlaneAtStop.KEEP_CONNECTIONS
    """Which data plane state is kept after SIGTERM, which a service manager also sends for a restart."""
    keep_vips: bool = False
    """Whether a master leaves its VIPs, routes and rules in place after SIGTERM."""
    respawn: bool = True
    """Whether a dead worker is restarted. Otherwise its death stops the daemon."""
    net_namespace: str = ""
    """Overrides the setting of the file."""
    umask: int | None = None
    """Overrides the setting of the file."""
    includes_required: bool = False
    """Whether every failed include is fatal."""
    ignore_sigint: bool = False
    """Whether SIGINT is ignored instead of stopping the daemon."""
    snmp: bool = False
    """Whether every SNMP MIB is served, regardless of the file."""
    snmp_socket: str = ""
    """Overrides the setting of the file."""
    facility: str = ""
    """The syslog facility; empty for ``daemon``."""
    log_file: str = ""
    """A file that gets a copy of the log."""
    directory_suffix: str = ""
    """If another daemon has locked ``runtime`` or ``state``, this daemon uses directories with this suffix."""
    in_place_of_keepalived: bool = False
    notes: tuple[str, ...] = ()
    """Reasons why the daemon cannot use the given state directory."""


def lock_directories(options: Options) -> Options:
    """Lock the run and state directories, and return the options with the directories that the daemon will use.

    A locked directory is replaced if ``directory_suffix`` is set. A state directory written by a later release is replaced too.
    """
    runtime, state = options.runtime, options.state
    if not lock_directory(runtime) and options.directory_suffix:
        runtime = private_directory(runtime.with_name(f"{runtime.name}-{options.directory_suffix}"))
        lock_directory(runtime)
    if not lock_directory(state) and options.directory_suffix:
        state = private_directory(state / options.directory_suffix)
        lock_directory(state)
    marker = state_dir.read_marker(state)
    notes = options.notes
    if marker is not None and marker.format > state_dir.FORMAT:
        notes += (
            f"{state} was written by a later release and is left unchanged; this daemon's state will not survive a restart",
        )
        state = private_directory(runtime / "state")
    else:
        with contextlib.suppress(OSError):  # every snapshot reports an unwritable directory
            state_dir.write_marker(state, options.directory_suffix)
    return replace(options, runtime=runtime, state=state, notes=notes)


def apply_options(configuration: Configuration, options: Options) -> Configuration:
    """Return the configuration with the command line's overrides and scope applied."""
    if options.net_namespace or options.umask is not None:
        processes = configuration.global_defs.processes
        umask = processes.umask if options.umask is None else options.umask
        namespace = options.net_namespace or processes.net_namespace
        processes = replace(processes, net_namespace=namespace, umask=umask)
        global_defs = replace(configuration.global_defs, processes=processes)
        configuration = replace(configuration, global_defs=global_defs)
    if options.snmp_socket and configuration.snmp is not None:
        configuration = replace(configuration, snmp=replace(configuration.snmp, socket=options.snmp_socket))
    match options.scope:
        case Scope.VRRP:
            return replace(configuration, virtual_servers=())
        case Scope.SERVICES:
            return replace(configuration, vrrp_instances=(), sync_groups=(), trackers=Trackers(), static=StaticNetwork())
        case Scope.ALL:
            return configuration
