"""The part of a hello in which a node reports whether it could serve clients as master."""

from __future__ import annotations

from typing import Final

import msgspec

MAX_UNSERVED: Final = 16
"""The virtual servers that a report identifies. A hello must fit in one Ethernet frame."""


class Readiness(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Whether a node could serve clients as master."""

    unserved: int = 0
    """Number of virtual servers that the node is known to be unable to serve."""
    digests: tuple[int, ...] = ()
    """The CRC-32 of the names of up to 16 of them."""
    routed: tuple[int, ...] = ()
    """The IP versions for which the node has a default route."""
    maintenance: tuple[str, ...] = ()
    """Up to 8 of the instances that ``relevo failover --keep`` holds in maintenance on the node, and ``bgp`` for its routes."""
