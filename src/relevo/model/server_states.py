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


class ServerMode(enum.StrEnum):
    """Administrative state of a real server (``relevo server``). No state keeps a server with a failed check in service."""

    READY = "ready"
    """No override: the configuration and health checks apply."""
    DRAIN = "drain"
    """The server receives no new connections (weight 0); established connections continue."""
    MAINT = "maint"
    """The server is out of service."""
    WEIGHT = "weight"
    """A fixed weight replaces the weight from the configuration and health checks."""


class Failure(enum.StrEnum):
    """Why a probe failed. The values appear in metrics and status, and must not change."""

    CONNECTION_REFUSED = "connection refused"
    TIMEOUT = "timeout"
    UNREACHABLE = "unreachable"
    CONNECTION_RESET = "connection reset"
    TLS = "tls"
    NOT_HTTP = "not http"
    STATUS = "status"
    DIGEST = "digest"
    REGEX = "regex"
    TOO_LARGE = "too large"
    WRONG_REPLY = "wrong reply"
    SCRIPT_FAILED = "script failed"
    NUMBER_IN_A_FILE = "number in a file"
    BFD_SESSION = "bfd session"
    AGENT_SAYS = "agent says"
    LOGIN_FAILED = "login failed"
    UNAVAILABLE = "unavailable"
    """The server responds, but is full, paused or offline. Its established sessions may still work."""
    WRONG_ROLE = "wrong role"
    RESTARTED = "restarted"
    """The server would pass, but has restarted since the previous probe, and may have lost its data."""
    QUERY_FAILED = "query failed"
    LOCAL_ERROR = "local error"
    RECOVERING = "recovering"
    """Not the result of a probe: it restores a check that has passed fewer than ``rise`` times."""
