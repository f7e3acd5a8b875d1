"""Determines how much memory this process can still allocate, on the host and within the limits of its cgroups."""

from __future__ import annotations

import contextlib
import math
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple


class _Hierarchy(NamedTuple):
    """The names in one version of cgroups. ``cache`` lists the rows of memory.stat that the kernel can reclaim."""

    mount: str
    limits: tuple[str, ...]
    usage: str
    cache: tuple[str, ...]


_V1: Final = _Hierarchy(
    "sys/fs/cgroup/memory", ("memory.limit_in_bytes",), "memory.usage_in_bytes", ("total_active_file", "total_inactive_file")
)
_V2: Final = _Hierarchy("sys/fs/cgroup", ("memory.max", "memory.high"), "memory.current", ("active_file", "inactive_file"))


class AvailableMemory:
    """Keeps the kernel's files open, so that a process can read them after it has entered its sandbox."""

    def __init__(self, root: Path = Path("/")) -> None:
        self._files = contextlib.ExitStack()
        self._meminfo: int | None = None
        self._cgroups: list[tuple[_Hierarchy, list[int]]] = []
        with contextlib.suppress(OSError):  # systemd's ProcSubset=pid hides it
            self._meminfo = self._open(root / "proc/meminfo")
        for hierarchy, directory in _cgroups(root):
            with contextlib.suppress(OSError):  # the cgroup has no memory controller, or is not visible in a container
                names = ("memory.stat", hierarchy.usage, *hierarchy.limits)
                self._cgroups.append((hierarchy, [self._open(directory / name) for name in names]))

    def _open(self, path: Path) -> int:
        return self._files.enter_context(path.open("rb", buffering=0)).fileno()

    def read(self) -> float:
        """Return the available bytes, or infinity if no limit is visible."""
        amounts = [math.inf if self._meminfo is None else 1024 * _rows(self._meminfo)["MemAvailable:"]]
        for hierarchy, (statistics, usage, *limits) in self._cgroups:
            rows = _rows(statistics)
            used = int(_text(usage)) - sum(rows[name] for name in hierarchy.cache)
            amounts += [int(limit) - used for limit in map(_text, limits) if limit != "max"]
        return max(0, min(amounts))

    def close(self) -> None:
        self._files.close()


def _cgroups(root: Path) -> Iterator[tuple[_Hierarchy, Path]]:
    """Yield the directories of this process's memory cgroup and of its ancestors."""
    with contextlib.suppress(OSError):  # the kernel may have no cgroups
        for line in os.fsdecode((root / "proc/self/cgroup").read_bytes()).splitlines():
            _, controllers, name = line.split(":", 2)
            if not controllers or "memory" in controllers.split(","):
                hierarchy, own = _V1 if controllers else _V2, Path(name.lstrip("/"))
                yield from ((hierarchy, root / hierarchy.mount / path) for path in (own, *own.parents))


def _text(descriptor: int) -> str:
    return os.pread(descriptor, 1 << 14, 0).decode().strip()


def _rows(descriptor: int) -> dict[str, int]:
    return {name: int(value) for name, value, *_ in map(str.split, _text(descriptor).splitlines())}
