"""Trackers: monitored resources that affect the priority or state of a VRRP instance (keepalived.conf(5), "track_…").

Example: raise the priority by 20 while haproxy is running.

    vrrp_track_process proxy {
        process haproxy
    }
    vrrp_instance VI_1 {
        interface eth0
        virtual_router_id 51
        track_process {
            proxy weight 20
        }
        virtual_ipaddress {
            192.0.2.80
        }
    }
"""

from __future__ import annotations

import enum
from typing import Final

import msgspec

from relevo.model.script import Script

MAX_QUORUM = 65_535
"""Maximum value of ``quorum`` and ``quorum_max``."""


class TrackerKind(enum.StrEnum):
    """Type of tracker. The values appear in status and metrics, and are stable."""

    INTERFACE = "interface"
    SCRIPT = "script"
    FILE = "file"
    PROCESS = "process"
    SERVICE = "virtual_server"
    BFD = "bfd"


DECLARED_BY: Final = {
    TrackerKind.SCRIPT: "vrrp_script",
    TrackerKind.FILE: "track_file",
    TrackerKind.PROCESS: "vrrp_track_process",
    TrackerKind.BFD: "bfd_instance",
}
"""The keyword of the block that declares each kind of tracker."""


class Tracked(msgspec.Struct, frozen=True):
    """One line of a ``track_…`` block. With weight 0, a failure causes FAULT; any other weight changes the priority."""

    kind: TrackerKind
    name: str
    weight: int = 0
    reverse: bool = False


class VrrpScript(msgspec.Struct, frozen=True, kw_only=True):
    """A command that runs every ``interval_s``. Its status changes after ``rise`` successes or ``fall`` failures in a row."""

    name: str
    script: Script
    interval_s: float = 1.0
    timeout_s: float = interval_s
    rise: int = 1
    fall: int = 1
    init_fail: bool = False


class TrackFile(msgspec.Struct, frozen=True, kw_only=True):
    """A file that contains a number. ``init_value`` is written at startup if the file is missing, or with ``init_overwrite``."""

    name: str
    path: str
    init_value: int | None = None
    init_overwrite: bool = False


class ParameterMatch(enum.StrEnum):
    """How the parameters of a process are compared with those of ``process``."""

    ANY = "any"
    EXACT = "exact"
    INITIAL = "initial"
    """The process has these parameters and perhaps more; the last one may be longer."""
    PARTIAL = "partial"
    """The process has these parameters, whole, and perhaps more."""


class TrackProcess(msgspec.Struct, frozen=True, kw_only=True):
    """Tracks processes by name. The tracker is up while between ``quorum`` and ``quorum_max`` of them are running.

    With ``full_command``, the name is the first word of the command line, otherwise the short process name (proc(5), "comm"). The
    delays postpone a status change after a process starts or exits.
    """

    name: str
    process: str
    parameters: tuple[str, ...] = ()
    match: ParameterMatch = ParameterMatch.ANY
    full_command: bool = False
    quorum: int = 1
    quorum_max: int = MAX_QUORUM
    fork_delay_s: float = 0.0
    terminate_delay_s: float = 0.0


class Trackers(msgspec.Struct, frozen=True, kw_only=True):
    """All trackers that the configuration defines."""

    scripts: tuple[VrrpScript, ...] = ()
    files: tuple[TrackFile, ...] = ()
    processes: tuple[TrackProcess, ...] = ()
