"""Counters of the last hour, from which pages draw rates: of the whole node, and of its first virtual servers."""

from __future__ import annotations

from collections import deque
from typing import Final

import msgspec

from relevo.observe.service_names import title
from relevo.observe.snapshot import ServiceSnapshot, Snapshot

EVERY_S: Final = 10.0
"""Seconds between two samples, unless they would cost too much."""
KEPT: Final = 361
"""Samples: an hour, and the one before."""
MAX_SERVICES: Final = 200
"""Virtual servers with counters of their own; the sum has all of them."""
ALL: Final = ""
"""The name of the sum."""


class Sample(msgspec.Struct, frozen=True, array_like=True):
    """Counters at a time."""

    at: float
    """When it was taken."""
    connections: int = 0
    """Connections since the data plane began."""
    bytes_in: int = 0
    """Bytes from clients since then."""
    bytes_out: int = 0
    """Bytes to clients since then."""
    active: int = 0
    """Connections that are open."""


def scaled(count: float) -> tuple[str, str]:
    """Return a count in about three digits, and its decimal prefix: ``("1.2", "k")``, ``("480", "M")``, ``("12", "")``."""
    for prefix in ("", "k", "M", "G"):
        if count < 1000:
            return (f"{count:.1f}" if prefix and count < 100 else f"{count:.0f}"), prefix
        count /= 1000
    return f"{count:.1f}", "T"


class Rates:
    """The samples by ``title`` of a virtual server, oldest first."""

    def __init__(self) -> None:
        self._samples: dict[str, deque[Sample]] = {}

    def add(self, snapshot: Snapshot) -> None:
        """Keep the counters of a snapshot; those of virtual servers that are gone are forgotten."""
        # A balancer that does not answer, or cannot read its plane, shows no services or zeros: an hour would be forgotten.
        silent = any(worker.role == "balancer" and not worker.answered for worker in snapshot.workers)
        if silent or snapshot.balancer.plane_error:
            return
        services = snapshot.balancer.services
        counted = [_counters(service) for service in services]
        counters = {ALL: tuple(map(sum, zip(*counted, strict=True))) if counted else (0, 0, 0, 0)}
        counters |= {title(service): counts for service, counts in zip(services[:MAX_SERVICES], counted, strict=False)}
        self._samples = {name: self._samples.get(name) or deque(maxlen=KEPT) for name in counters}
        for name, sums in counters.items():
            self._samples[name].append(Sample(snapshot.taken_at, *sums))

    def series(self) -> dict[str, list[Sample]]:
        """Return all samples by virtual server; ``ALL`` has the sums."""
        return {name: list(samples) for name, samples in self._samples.items()}


def _counters(service: ServiceSnapshot) -> tuple[int, int, int, int]:
    """Return the counters of a virtual server, in the order of ``Sample``."""
    return service.connections, service.bytes_in, service.bytes_out, sum(server.active for server in service.servers)
