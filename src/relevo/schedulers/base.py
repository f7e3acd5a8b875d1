"""The interface of a scheduler, and the server attributes that it reads.

A data plane notifies its scheduler of each change, and calls it for each new connection:

    scheduler.changed(servers)                    after a server was added or edited
    server = scheduler.pick(servers, client, port)
    scheduler.changed(servers, removed=server)    before it leaves the list
"""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import ClassVar, Protocol


class Candidate(Protocol):
    """The attributes of a server that a scheduler reads."""

    weight: int
    active: int
    inactive: int
    overloaded: bool

    @property
    def hash_key(self) -> tuple[int, int]:
        """The server's identity in consistent hashing: its address folded to 32 bits, and its port."""


def fold(address: int) -> int:
    """Fold an address to 32 bits as IPVS does before hashing: XOR of its words. An IPv4 address stays as it is."""
    return (address ^ address >> 32 ^ address >> 64 ^ address >> 96) & 0xFFFFFFFF if address >> 32 else address


def eligible(server: Candidate) -> bool:
    """Whether a server can take connections. As in IPVS, it cannot if it has weight 0 or is overloaded."""
    return server.weight > 0 and not server.overloaded


class Scheduler(ABC):
    """Picks among ``servers``, newest first. ``flags`` are those of ipvsadm's ``-b``."""

    batches_above: ClassVar[float] = math.inf
    """With more servers than this, ``changed`` is slow, and a data plane may call it once after a series of changes."""

    def __init__(self, flags: Sequence[str] = ()) -> None:
        self.flags = frozenset(flags)

    def changed(self, servers: Sequence[Candidate], removed: Candidate | None = None) -> None:
        """Update the state: a server was added or edited, or (``removed``) is about to be removed from ``servers``.

        A removed server is still in the list, so that a scan can continue from its position.
        """
        return

    @abstractmethod
    def pick(self, servers: Sequence[Candidate], client: int, port: int) -> Candidate | None:
        """Pick for a client (address folded to 32 bits, and port); ``None`` when no server can take it."""
