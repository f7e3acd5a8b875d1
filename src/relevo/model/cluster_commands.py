"""The operations that a node can request from its peers (``--all-nodes``), and their results.

These values are sent between releases, and are encoded by position. A new field must go at the end, with a default. None of
them contains configuration text or a path to load: a configuration can run scripts, so a holder of ``directors_key`` must be
unable to supply one.
"""

import enum
from ipaddress import ip_network
from typing import ClassVar, Final, Literal

import msgspec

from relevo.model.server_activity import ServerActivity
from relevo.model.server_states import ServerMode
from relevo.model.services import ServerOverride


class Phase(enum.StrEnum):
    """The progress of a verified reload on one node (``reload.reload_phases``)."""

    PLANNING = "planning"
    PLANNED = "planned"
    APPLYING = "applying"
    VERIFYING = "verifying"
    VERIFIED = "verified"
    ROLLING_BACK = "rolling back"
    CONFIRMED = "confirmed"
    NOT_APPLIED = "not applied"
    ROLLED_BACK = "rolled back"
    ABANDONED = "abandoned"
    """Another reload has replaced the change, or its rollback is incomplete."""


class ReloadAction(enum.StrEnum):
    """Each action can be repeated without a further effect."""

    POLL = "poll"
    PLAN = "plan"
    APPLY = "apply"
    CONFIRM = "confirm"
    ABORT = "abort"


MAY_HAVE_ARRIVED: Final = "; it may have received the command"
"""Ends the error of a command that was sent, but not answered."""


class ReloadCommand(msgspec.Struct, frozen=True, array_like=True, tag="reload"):
    """Advance the reload of the receiver's own file. ``change`` is a random number; ``by`` names the user and the node."""

    TIMEOUT_S: ClassVar[float] = 4.0

    change: int
    action: ReloadAction
    by: str = ""
    stage: int = 0
    """Selects the files that ``--copy`` has staged on the receiver."""
    force: bool = False
    rollback: bool = False
    is_node_specific: bool = False
    """Whether the change affects only settings in which nodes may differ. It is known when the change is confirmed."""
    is_on_all_nodes: bool = False
    """Whether every node has been told to apply the change, so that their differences must end."""
    absent: tuple[str, ...] = ()
    """The addresses that take no part. Only they may enter or leave ``directors``."""


class NodeProgress(msgspec.Struct, frozen=True, array_like=True):
    """The response to a ``ReloadCommand``."""

    phase: Phase | None = None
    """``None`` if the node does not know the change, for example after a restart."""
    reason: str = ""
    """Why the change has failed on this node; once it has passed, why it cannot be called verified."""
    changes: int = 0
    is_active: bool = False
    """Whether clients are sent to the node."""
    sections_before: tuple[int, ...] = ()
    sections_after: tuple[int, ...] = ()
    """The keyed digests of the running and the planned configuration, as in ``Hello.sections``."""
    supports_options: bool = True
    """Without it, 0.4.0 refuses a rollback, and installs its copies before they are verified."""
    summary: str = ""
    """The names of the changed blocks."""
    busy_removals: str = ""
    """The services, servers and VIPs with clients that the change removes."""
    keys: tuple[int, ...] = ()
    """The keyed digests of the running and of the planned keys."""
    impact: str = ""
    """How the change affects the clients of an active node."""


class SetOverride(msgspec.Struct, frozen=True, array_like=True, tag="override"):
    """Override real servers. The peer resolves the names in its own configuration. ``by`` names the user and the node."""

    TIMEOUT_S: ClassVar[float] = 4.0
    """Seconds after the command was given until its sender reports a failure. From then on, no peer accepts this message."""

    service: str
    server: str
    mode: ServerMode
    weight: int = 0
    keep: bool = False
    reason: str = ""
    by: str = ""
    version: int = 0
    """0.4.0 sends none."""


class AccessCommand(msgspec.Struct, frozen=True):
    """The last ``relevo access`` command for a prefix. The other fields are those of ``ServerOverride``."""

    prefix: str
    action: Literal["deny", "allow", "forget"]
    keep: bool
    all_nodes: bool
    version: int

    def __post_init__(self) -> None:
        ip_network(self.prefix)  # called only for its ValueError


class ObtainAccess(msgspec.Struct, frozen=True, array_like=True, tag="access"):
    """Read the sender's commands from ``version`` on, and apply them. The prefixes of one command may not fit in a datagram."""

    TIMEOUT_S: ClassVar[float] = 10.0

    version: int
    description: str
    by: str


class ReadEvents(msgspec.Struct, frozen=True, array_like=True, tag="events"):
    """Return the chunk at ``offset`` of a listing of events; none after the last. The times are on the sender's clock."""

    TIMEOUT_S: ClassVar[float] = 4.0

    listing: int
    now: float
    limit: int
    since_at: float | None
    until_at: float | None
    offset: int = 0


class ReadActivity(msgspec.Struct, frozen=True, array_like=True, tag="activity"):
    """Return the activity of real servers that were set to ``mode``."""

    TIMEOUT_S: ClassVar[float] = 25.0  # the peer may have to scan a large connection table

    service: str
    server: str
    mode: ServerMode


class ReadOverrides(msgspec.Struct, frozen=True, array_like=True, tag="overrides"):
    """Return the next commands for all nodes ``after`` this key, from the version ``since`` on; none after the last."""

    TIMEOUT_S: ClassVar[float] = 4.0

    after: tuple[str, str] = ("", "")
    since: int = 0


class ShareConnections(msgspec.Struct, frozen=True, array_like=True, tag="connections"):
    """Change the receiver's copy of the master's connections on a VIP (``wire.sync.shared_connections``).

    The ``number`` 0 replaces the copy. Any other number must follow the previous one.
    """

    TIMEOUT_S: ClassVar[float] = 2.0

    address: str
    number: int
    added: tuple[bytes, ...] = ()
    removed: tuple[bytes, ...] = ()


class SharingRefusal(enum.StrEnum):
    """The values of ``Outcome.error`` for ``ShareConnections``, apart from those of an unreachable peer."""

    NOT_CONFIGURED = "it does not have reset_connections for this VIP"
    OUT_OF_SEQUENCE = "it lacks earlier changes"
    INVALID = "it rejects the list as invalid or too long"


PeerOperation = SetOverride | ReloadCommand | ReadActivity | ReadOverrides | ShareConnections | ObtainAccess | ReadEvents


class AgedOverride(msgspec.Struct, frozen=True, array_like=True):
    """An override with the seconds since it was set, because the clocks of the nodes differ."""

    override: ServerOverride
    age_s: float


class Outcome(msgspec.Struct, frozen=True, array_like=True):
    """The result of an operation on one node: an ``error``, the number of overridden ``servers``, or their ``activity``."""

    error: str = ""
    servers: int = 0
    write_error: str = ""
    activity: ServerActivity | None = None
    overrides: tuple[AgedOverride, ...] = ()
    reload: NodeProgress | None = None
    access: tuple[AccessCommand, ...] = ()
    clock: int = 0
    """The version that the node would give to a new command."""
    chunk: bytes = b""
    is_away: bool = False
    """Whether the ``error`` is that the node is down, has restarted, or awaits an upgrade. Only the sender sets it."""


class PeerOutcome(msgspec.Struct, frozen=True):
    """``name`` is the peer's ``router_id``; empty if it is unknown."""

    address: str
    name: str
    outcome: Outcome


class NodeResult(msgspec.Struct, frozen=True):
    """The result of a command on one node of the cluster."""

    name: str
    """Name of the node (``router_id``); empty if it is unknown."""
    address: str = ""
    """Address of the node in ``directors``; empty for the local node, and if no peer could be contacted."""
    servers: int = 0
    """Number of real servers that the node has overridden, counted once for each virtual server."""
    error: str = ""
    """Why the node has not confirmed the command; empty if it has, or if the command is ``pending``."""
    write_error: str = ""
    """Why the node could not save the command, which applies nevertheless; empty if it could."""
    pending: str = ""
    """Why the node has yet to obtain the command, which it does by itself; empty otherwise."""

    @property
    def failed(self) -> bool:
        return bool(self.error or self.write_error)

    def describe_node(self) -> str:
        return f"{self.name} ({self.address})" if self.name and self.address else self.name or self.address or "peers"


class CommandStamp(msgspec.Struct, frozen=True):
    """Identifies a command that a node has received. ``given_at`` is on the node's own monotonic clock."""

    given_at: float
    session: int
    number: int
