"""dh (destination hashing): connections to one destination address always reach the same server (transparent caches).

A service with one address would use only one server, so dh is for firewall-mark services. Only packet-level data planes support
those, and they read this table.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeVar

from relevo.schedulers.source_hash import BUCKETS

T = TypeVar("T")


def fill(servers: Sequence[T]) -> list[T]:
    """Return the kernel's table: the servers repeated in list order, regardless of weight; empty without servers."""
    return [servers[i % len(servers)] for i in range(BUCKETS)] if servers else []
