"""The data that the MIBs format: the configuration, and cached snapshots of the VRRP process and of the balancer.

A snapshot is requested only when a query or a trap needs it. The two are separate, so that a query about VRRP neither waits for
ten thousand real servers nor fails when the balancer hangs.
"""

from __future__ import annotations

import asyncio
import math
import socket
import time
from collections.abc import Awaitable, Callable
from typing import Final, Generic, NamedTuple, TypeVar

from relevo.errors import NoResponse
from relevo.model import Configuration
from relevo.model.link import Link
from relevo.model.snapshot import BalancerSnapshot, VrrpSnapshot
from relevo.model.snmp import Snmp

MIN_AGE_FACTOR: Final = 4
"""A snapshot is used for at least this multiple of the time that it took to obtain, so that a long walk makes progress."""
MIN_AGE_S: Final = 0.1
"""The same limit for snapshots that are obtained quickly."""
MAX_FORCED_AGE_S: Final = 2.0
"""The upper bound of that limit: a snapshot may be slow because its process was paused, and the state then changes."""

S = TypeVar("S")


class Sample(NamedTuple, Generic[S]):
    """A snapshot, and the monotonic time of its arrival."""

    snapshot: S
    at: float


class CachedSnapshot(Generic[S]):
    """The latest snapshot of one process. ``fetch`` raises ``NoResponse`` if the process does not respond."""

    def __init__(self, fetch: Callable[[], Awaitable[S]], empty: S) -> None:
        self.latest = Sample(empty, -math.inf)
        self._fetch = fetch
        self._fetching: asyncio.Task[str] | None = None
        self._min_age_s = 0.0
        self._changed = False

    def invalidate(self) -> None:
        """Record that the state has changed since the latest snapshot."""
        self._changed = True

    def is_usable(self, max_age_s: float) -> bool:
        age_s = time.monotonic() - self.latest.at
        return age_s < self._min_age_s or (age_s < max_age_s and not self._changed)

    async def refresh(self) -> str:
        """Obtain a new snapshot, and return the error or an empty string. Concurrent callers share one request."""
        if self._fetching is None or self._fetching.done():
            self._fetching = asyncio.create_task(self._update(), name="snapshot")
        return await asyncio.shield(self._fetching)

    async def refresh_after_event(self) -> str:
        """Like ``refresh``, but share no request that may have been answered before the event."""
        if self._fetching is not None:
            await asyncio.wait([self._fetching])
        return await self.refresh()

    async def _update(self) -> str:
        started, self._changed = time.monotonic(), False
        try:
            self.latest = Sample(await self._fetch(), time.monotonic())
        except NoResponse as error:
            self._changed = True  # a failure is not cached: the next query tries again
            return str(error)
        self._min_age_s = min(max(MIN_AGE_S, MIN_AGE_FACTOR * (self.latest.at - started)), MAX_FORCED_AGE_S)
        return ""


class NodeState:
    """``find_link`` looks up a network interface by name. ``started_at`` is the Unix time at which the subagent started."""

    def __init__(
        self,
        configuration: Configuration,
        vrrp: CachedSnapshot[VrrpSnapshot],
        balancer: CachedSnapshot[BalancerSnapshot],
        find_link: Callable[[str], Link | None],
    ) -> None:
        self.configuration = configuration
        self.vrrp = vrrp
        self.balancer = balancer
        self.find_link = find_link
        self.started_at = time.time()
        self.program_files: dict[str, str | None] = {}
        """The file that runs for the first word of each script."""
        self.default_sender = ""
        """``USER@HOST`` with the fully qualified host name; empty if the configuration needs neither it nor the host name."""

    @property
    def snmp(self) -> Snmp:
        assert self.configuration.snmp is not None
        return self.configuration.snmp

    @property
    def router_id(self) -> str:
        return self.configuration.global_defs.router_id or self.default_sender.rpartition("@")[2] or socket.gethostname()

    def interface_index(self, name: str) -> int | None:
        link = self.find_link(name) if name else None
        return None if link is None else link.index
