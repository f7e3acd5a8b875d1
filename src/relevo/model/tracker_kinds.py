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


class PassesOn(enum.StrEnum):
    """On which nodes a ``vrrp_script`` is meant to pass."""

    UNSPECIFIED = ""
    """As in keepalived: the weight determines the effect of a failure."""
    ALL_NODES = "all_nodes"
    """A service on every node. A node on which it fails holds the VIPs only while no other node can serve them."""
    ONE_NODE = "one_node"
    """A role. The other nodes are in FAULT state, which is then no problem."""
