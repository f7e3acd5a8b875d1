"""The states and roles of virtual and real servers. ``ServiceSnapshot`` and ``ServerSnapshot`` derive them for all views."""

from __future__ import annotations

import enum


class ServiceStatus(enum.StrEnum):
    """State of a virtual server."""

    UP = "UP"
    """The virtual server has quorum and no critical problem."""
    CRITICAL = "CRITICAL"
    """The virtual server has quorum, but a critical problem affects its clients."""
    SORRY = "SORRY"
    """The virtual server has no quorum, and its sorry server receives the traffic."""
    DOWN = "DOWN"
    """The virtual server has no quorum and uses no sorry server, or it cannot accept connections."""


class ServerStatus(enum.StrEnum):
    """State of a real server."""

    UP = "UP"
    """The server passes its health checks."""
    DOWN = "DOWN"
    """A health check is failing."""
    KEPT = "KEPT"
    """A health check is failing, but the server stays in service because of ``max_unavailable``, or as the last Galera node."""
    DRAIN = "DRAIN"
    """An administrator has drained the server, so it receives no new connections."""
    MAINT = "MAINT"
    """An administrator has taken the server out of service."""
    SORRY = "SORRY"
    """The server is the sorry server."""


class ServerRole(enum.Enum):
    """The purpose of a real server in its pool. The first that applies is its role."""

    SORRY = enum.auto()
    WRITER = enum.auto()
    """The one server of a ``single_writer`` service that receives connections. It may be a ``backup_real_server``."""
    BACKUP = enum.auto()
    """A ``backup_real_server``, whether or not it is needed now."""
    REPLICA = enum.auto()
    """A server that works, but has another role than its checks require."""
    REGULAR = enum.auto()
