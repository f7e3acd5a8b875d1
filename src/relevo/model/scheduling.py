"""The scheduling algorithms of IPVS and their properties. ``relevo.schedulers`` implements them for user space."""

from __future__ import annotations

import enum
from typing import Final, NamedTuple


class Trait(enum.Flag):
    """A property of a scheduler on which other code depends."""

    SOURCE_HASH = enum.auto()
    """It hashes the client's address, so every node chooses the same server. It has a fallback flag and a port flag."""
    DESTINATION_HASH = enum.auto()
    DESTINATION_CACHE = enum.auto()
    """It remembers the server that it chose for a destination address."""
    EQUAL_SHARES = enum.auto()
    """Equally fast servers get equal shares of many clients."""
    WEIGHTED_SHARES = enum.auto()
    """Equally fast servers get shares in proportion to their weights."""
    PREDICTABLE = enum.auto()
    """Its choice follows from the table that IPVS shows, and not from its last choice or an internal table."""
    NO_SLOW_START = enum.auto()
    """A growing weight does not increase a server's share gradually."""


class Algorithm(NamedTuple):
    description: str
    traits: Trait


ALGORITHMS: Final = {
    "rr": Algorithm("round robin", Trait.EQUAL_SHARES | Trait.NO_SLOW_START),
    "wrr": Algorithm("weighted round robin", Trait.WEIGHTED_SHARES),
    "lc": Algorithm("least connections", Trait.EQUAL_SHARES | Trait.PREDICTABLE | Trait.NO_SLOW_START),
    "wlc": Algorithm("weighted least connections", Trait.WEIGHTED_SHARES | Trait.PREDICTABLE),
    "lblc": Algorithm("locality-based least connections", Trait.DESTINATION_CACHE | Trait.NO_SLOW_START),
    "lblcr": Algorithm("locality-based least connections with replication", Trait.DESTINATION_CACHE | Trait.NO_SLOW_START),
    "sh": Algorithm("hash of the client address", Trait.SOURCE_HASH | Trait.WEIGHTED_SHARES | Trait.PREDICTABLE),
    "mh": Algorithm("Maglev hash of the client address", Trait.SOURCE_HASH | Trait.WEIGHTED_SHARES),
    "dh": Algorithm("hash of the destination address", Trait.DESTINATION_HASH | Trait.NO_SLOW_START),
    "fo": Algorithm("weighted failover: highest weight", Trait.PREDICTABLE | Trait.NO_SLOW_START),
    "ovf": Algorithm("weighted overflow: highest weight with spare capacity", Trait.PREDICTABLE | Trait.NO_SLOW_START),
    "sed": Algorithm("shortest expected delay: fewest active connections per weight", Trait.PREDICTABLE),
    "nq": Algorithm("never queue: an idle server, else shortest expected delay", Trait.PREDICTABLE | Trait.NO_SLOW_START),
    "twos": Algorithm("the less loaded of two random servers", Trait(0)),
}
"""The schedulers by the names of their kernel modules, which are the values of ``lb_algo``."""
ANY_HASH: Final = Trait.SOURCE_HASH | Trait.DESTINATION_HASH
DH_FALLBACK: Final = "dh-fallback"
"""The flag of a ``dh`` service during a drain. It is no keyword, and IPVS does not have it."""


def has_trait(scheduler: str, traits: Trait) -> bool:
    """Whether a scheduler has any of the ``traits``. An unknown scheduler has none."""
    return scheduler in ALGORITHMS and bool(ALGORITHMS[scheduler].traits & traits)
