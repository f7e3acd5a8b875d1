"""The kinds of trackers. Health checks refer to them, and a tracker may contain a health check."""

from __future__ import annotations

import enum
from typing import Final


class TrackerKind(enum.StrEnum):
    """Type of tracker. The values appear in status and metrics, and are stable."""

    INTERFACE = "interface"
    SCRIPT = "script"
    FILE = "file"
    PROCESS = "process"
    VIRTUAL_SERVER = "virtual_server"
    BFD = "bfd"


DECLARED_BY: Final = {
    TrackerKind.SCRIPT: "vrrp_script",
    TrackerKind.FILE: "track_file",
    TrackerKind.PROCESS: "vrrp_track_process",
    TrackerKind.BFD: "bfd_instance",
}
"""The keyword of the block that declares each kind of tracker."""
