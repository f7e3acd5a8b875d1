"""Counter samples of the last hour for ``GET /api/v1/rates``: node totals, and the first virtual servers."""

from __future__ import annotations

from array import array
from operator import attrgetter
from typing import Final

import msgspec

from relevo.model.service_names import title
from relevo.model.snapshot import Snapshot

INTERVAL_S: Final = 10.0
"""Seconds between samples, unless sampling is too expensive."""
MAX_SAMPLES: Final = 361
"""Number of samples kept: one hour, plus one baseline sample."""
MAX_SERVICES: Final = 200
"""Maximum number of virtual servers with their own series; the total includes all of them."""
ALL: Final = ""
"""Name of the series of totals."""


class Sample(msgspec.Struct, frozen=True, array_like=True):
    """Traffic counters at one point in time."""

    at: float
    """Time of the sample."""
    connections: int = 0
    """Total connections since the data plane started."""
    bytes_in: int = 0
    """Total bytes from clients since the data plane started."""
    bytes_out: int = 0
    """Total bytes to clients since the data plane started."""
    active: int = 0
    """Number of open connections."""


_FIELDS: Final = len(Sample.__struct_fields__)
_counters: Final = attrgetter(*Sample.__struct_fields__[1:])


class Rates:
    """The samples by ``title`` of a virtual server, oldest first."""

    def __init__(self) -> None:
        self._samples: dict[str, array[float]] = {}  # the fields of successive samples, in a fifth of the memory of objects

    def add(self, snapshot: Snapshot) -> None:
        """Add a sample from a snapshot, and discard the series of removed virtual servers."""
        if snapshot.counters_error:  # an empty sample would erase the history
            return
        services = snapshot.balancer.services
        counted = list(map(_counters, services))
        counters = {ALL: tuple(map(sum, zip(*counted, strict=True))) if counted else (0, 0, 0, 0)}
        counters |= {title(service): counts for service, counts in zip(services[:MAX_SERVICES], counted, strict=False)}
        self._samples = {name: self._samples.get(name) or array("d") for name in counters}
        for name, sums in counters.items():
            self._samples[name].extend((snapshot.taken_at, *sums))
            del self._samples[name][: -MAX_SAMPLES * _FIELDS]

    def series(self) -> dict[str, list[Sample]]:
        return {
            name: [Sample(flat[at], *map(int, flat[at + 1 : at + _FIELDS])) for at in range(0, len(flat), _FIELDS)]
            for name, flat in self._samples.items()
        }
