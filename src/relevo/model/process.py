"""Process settings of the daemon: names, scheduling, memory, files, and startup and shutdown scripts."""

import enum
from typing import Final

import msgspec

from relevo.model.script import Script

NETWORK_NAMESPACES: Final = "/run/netns"
"""The directory in which ip-netns(8) keeps named namespaces."""

DEFAULT_REALTIME_PRIORITY: Final = 1
"""Default for the VRRP process: the lowest real-time priority, above normal processes but no other real-time ones."""
MIN_REALTIME_LIMIT_US: Final = 5_000_000
"""The lowest RLIMIT_RTTIME that is applied. keepalived's usual 10 ms would kill a Python process during its start."""


class ProcessSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of one worker. ``None`` or an empty value keeps the system default.

    ``nice`` is -20..19, ``realtime_priority`` is 1..99 (SCHED_RR), and ``realtime_limit_us`` limits CPU time without blocking.
    """

    name: str = ""
    nice: int | None = None
    realtime_priority: int | None = None
    realtime_limit_us: int | None = None
    no_swap: bool = False
    cpus: tuple[int, ...] = ()


class Processes(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of the supervisor and its workers; they are read when each process starts.

    ``instance`` distinguishes several daemons on one host. If it or ``use_pid_dir`` is set, or in a network namespace, the PID
    files of ``relevo-keepalived`` are placed in a separate directory.
    """

    name: str = ""
    instance: str = ""
    use_pid_dir: bool = False
    vrrp: ProcessSettings = ProcessSettings()
    balancer: ProcessSettings = ProcessSettings()
    umask: int | None = None
    net_namespace: str = ""
    child_wait_time_s: float = 5.0
    startup_script: Script | None = None
    startup_script_timeout_s: float = 10.0
    shutdown_script: Script | None = None
    shutdown_script_timeout_s: float = 10.0
    supplementary_groups: bool = False
    use_symlink_paths: bool = False


class PlaneAtStop(enum.StrEnum):
    """State of the data plane after the daemon has stopped."""

    REMOVE = "remove"
    """Remove the data plane's services and connections."""
    KEEP_CONNECTIONS = "keep_connections"
    """Stop forwarding, but keep the connections so that a restarted daemon can resume them. SIGTERM does this."""
    KEEP = "keep"
    """Keep forwarding without a daemon."""


class ReloadSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings for reloads.

    ``time_file`` contains the time of a reload. It is removed at that time, unless it has no date and ``repeat`` is set.
    ``marker`` is a file that exists while the configuration is being read. With a ``check_log``, a new configuration must pass
    validation, and that file receives its diagnostics. ``save_directory`` receives a copy of each configuration that comes into
    use. An empty path disables the feature.
    """

    time_file: str = ""
    repeat: bool = False
    marker: str = ""
    check_log: str = ""
    save_directory: str = ""


class NotifyFifo(msgspec.Struct, frozen=True, kw_only=True):
    """A FIFO that receives one line for each event, and the script that reads it."""

    path: str = ""
    user: str = ""
    group: str = ""
    script: Script | None = None


class NotifyFifos(msgspec.Struct, frozen=True, kw_only=True):
    """The FIFOs for all events, VRRP events and virtual server events. ``states_on_reload`` resends the states after a reload."""

    everything: NotifyFifo = NotifyFifo()
    vrrp: NotifyFifo = NotifyFifo()
    services: NotifyFifo = NotifyFifo()
    states_on_reload: bool = False
