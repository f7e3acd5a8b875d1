"""The writer of a ``single_writer`` service: this node's choice, and the claims in which nodes exchange their choices."""

import enum
from collections.abc import Iterable
from typing import Annotated, Final

import msgspec

from relevo.model.endpoint import Endpoint
from relevo.model.reason import Reason

MAX_CLAIMS: Final = 32
"""Maximum number of services whose writers fit in a hello."""
MAX_TERM: Final = 2**32 - 1
"""A term takes at most five bytes in a hello."""
MAX_CHANGES: Final = 127
"""The number of provisional changes takes one byte in a hello."""

Term = Annotated[int, msgspec.Meta(ge=0, le=MAX_TERM)]


class WriterState(enum.StrEnum):
    """The state of the server that was selected last."""

    SERVING = "serving"
    SUSPENDED = "suspended"
    """It keeps its sessions, but receives no new connections."""
    RELEASED = "released"
    """It has no entry in the table, which ends its sessions."""


class Eligibility(enum.StrEnum):
    """The history of a server, which decides whether it may replace the writer when it passes its checks."""

    UNKNOWN = "unknown"
    """It may replace a writer that fails."""
    REPLICA = "replica"
    """It has reported another role. It may also replace a writer that cannot be checked."""
    SECOND_PRIMARY = "second_primary"
    """A replica that was promoted while the writer still passed, as in some switchovers. It may replace a writer that fails."""
    OUTDATED = "outdated"
    """It has passed beside the writer without having been a replica, so it lacks the writer's data."""
    APPROVED = "approved"
    """An operator has accepted an outdated server. It is treated like a replica."""


class WriterVersion(msgspec.Struct, frozen=True):
    """Orders the selections of different nodes.

    A selection is provisional until a client has used it, and ranks below the one that it replaces. Only then is the term raised.
    After a partition, a new writer therefore prevails only if it may have received writes.
    """

    term: int = 0
    changes: int = 0
    """The number of selections since the last one that a client has used."""

    @property
    def is_provisional(self) -> bool:
        return self.changes > 0

    def precedence(self) -> tuple[int, int]:
        return self.term, -self.changes

    def changed(self) -> "WriterVersion":
        return WriterVersion(self.term, min(self.changes + 1, MAX_CHANGES))

    def committed(self, others: "Iterable[WriterVersion]") -> "WriterVersion":
        highest = max(version.term for version in (self, *others))
        return WriterVersion(min(highest + 1, MAX_TERM))

    def shared_with(self, other: "WriterVersion") -> "WriterVersion":
        """Return the version of a writer that a peer uses too. It exceeds that of a node that has just started alone."""
        best = max(self, other, key=WriterVersion.precedence)
        term_after_start = 0 if best.is_provisional else 1
        return WriterVersion(max(best.term, term_after_start + 1), best.changes)


class WriterMemory(msgspec.Struct, frozen=True):
    """The part of a selection that new check results cannot restore. The field names are part of the recording format."""

    selected: int = 0
    """The digest of the server that was selected last; 0 before the first selection."""
    state: WriterState = WriterState.RELEASED
    version: WriterVersion = WriterVersion()
    eligibility: tuple[tuple[Endpoint, Eligibility], ...] = ()


class WriterChoice(msgspec.Struct, frozen=True):
    """The result of the writer selection of one service."""

    writer: Endpoint | None = None
    """The server that receives new connections."""
    passing: tuple[Endpoint, ...] = ()
    """The servers that are known to pass their checks. More than one is a conflict."""
    suspended: tuple[Endpoint, ...] = ()
    """While there is no writer: the servers that keep their sessions."""
    outdated: tuple[Endpoint, ...] = ()
    """The passing servers that are not eligible."""
    is_starting: bool = False
    """Whether the first selection is waiting for check results."""
    overruled: bool = False
    """Whether there is no writer because that of a peer does not pass this node's checks."""
    check_error: Reason | None = None
    """Why the writer cannot be checked."""


class Rank(enum.IntEnum):
    """The role of a node for the clients of a service."""

    BACKUP = 0
    ACTIVE = 1
    """VRRP does not manage the address, so several nodes may receive clients, as with BGP."""
    MASTER = 2


class WriterClaim(msgspec.Struct, frozen=True, array_like=True):
    """A node's writer of one service, as two digests; ``server`` is 0 if it has none. This is part of the hello format."""

    service: int
    server: int
    rank: int
    unused_term: Term
    """It keeps the position of the following fields. No node reads it."""
    term: Term
    changes: Annotated[int, msgspec.Meta(ge=0, le=MAX_CHANGES)] = 0
    outdated: tuple[int, ...] = ()
    """The digests of the outdated servers, for a peer that has not seen them beside the writer."""

    @classmethod
    def of(cls, service: int, server: int, rank: Rank, version: WriterVersion, outdated: tuple[int, ...] = ()) -> "WriterClaim":
        return cls(service, server, rank.value, 0, version.term, version.changes, outdated)

    @property
    def version(self) -> WriterVersion:
        return WriterVersion(self.term, self.changes)

    def precedence(self) -> tuple[int, ...]:
        return *self.version.precedence(), self.rank, self.server
