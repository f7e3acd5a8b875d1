"""The writer of a ``single_writer`` service: this node's choice, and the claims in which nodes exchange their choices."""

from __future__ import annotations

import enum
from typing import Annotated, Final

import msgspec

from relevo.model.endpoint import Endpoint

MAX_CLAIMS: Final = 32
"""Maximum number of services whose writers fit in a hello."""
MAX_TERM: Final = 2**32 - 1
"""A term takes at most five bytes in a hello."""


class WriterChoice(msgspec.Struct, frozen=True):
    """The result of the writer selection of one service."""

    writer: Endpoint | None = None
    passing: tuple[Endpoint, ...] = ()
    """The servers that are known to pass their checks. More than one is a conflict."""
    undecided: tuple[Endpoint, ...] = ()
    """Until the first choice: the servers that may become the writer. They keep the connections of a previous daemon."""
    overruled: bool = False
    """Whether there is no writer because that of a peer does not pass this node's checks."""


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
    term: Annotated[int, msgspec.Meta(ge=0, le=MAX_TERM)]
    """Increases with each change of the writer in the cluster."""
