"""The available memory is the least that the host and the cgroups of the process allow."""

from __future__ import annotations

import contextlib
import math
from pathlib import Path

import pytest

from relevo.host.available_memory import AvailableMemory

HOST = {"proc/meminfo": "MemTotal: 9 kB\nMemAvailable: 2 kB\nHugePages_Total: 0\n"}
UNIT = {**HOST, "proc/self/cgroup": "0::/slice/unit\n"}
CONTAINER_V1 = {
    "proc/self/cgroup": "5:cpu:/\n4:memory:/docker/1\n0::/\n",
    "sys/fs/cgroup/memory/memory.limit_in_bytes": "900\n",
    "sys/fs/cgroup/memory/memory.usage_in_bytes": "700\n",
    "sys/fs/cgroup/memory/memory.stat": "active_file 1\ntotal_active_file 4\ntotal_inactive_file 3\n",
}


def cgroup(name: str, limit: int | str, high: int | str = "max") -> dict[str, str]:
    files = {"max": limit, "high": high, "current": 500, "stat": "anon 7\nactive_file 20\ninactive_file 10"}
    return {f"sys/fs/cgroup/{name}/memory.{file}": f"{text}\n" for file, text in files.items()}


@pytest.mark.parametrize(
    ("files", "available"),
    [
        ({}, math.inf),
        (UNIT | cgroup("slice/unit", "max"), 2048),
        (UNIT | cgroup("slice/unit", 1000), 530),
        (UNIT | cgroup("slice/unit", 1000, high=400), 0),
        (UNIT | cgroup("slice/unit", 1000) | cgroup("slice", 600), 130),
        (HOST | CONTAINER_V1, 207),
    ],
)
def test_lowest_limit_applies_and_page_cache_counts_as_available(tmp_path: Path, files: dict[str, str], available: float) -> None:
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    with contextlib.closing(AvailableMemory(tmp_path)) as memory:
        assert memory.read() == available
