"""Programs that the kernel refuses."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from relevo.errors import PlaneError
from relevo.planes.ebpf import loading, syscall
from relevo.planes.ebpf.map_sizes import Sizes


class Refused:
    """An object whose maps are made before the kernel refuses the next object."""

    def __init__(self, file: Path) -> None:
        self._name = file.name.partition(".")[0]

    def size(self, sizes: object) -> None: ...

    def reuse(self, descriptors: object) -> None: ...

    def load(self) -> None:
        if self._name == "xdp":
            raise PlaneError("the kernel rejected it")

    def map_descriptors(self) -> dict[str, int]:
        return {f"{self._name}_map": os.open("/dev/null", os.O_RDONLY)}

    def program_descriptors(self) -> dict[str, int]:
        return {f"relevo_{self._name}": os.open("/dev/null", os.O_RDONLY)}

    def close(self) -> None: ...


def test_a_refused_program_leaves_no_descriptor_open(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The balancer tries again and again, and may open so many files only."""
    monkeypatch.setattr(loading, "Object", Refused)
    monkeypatch.setattr(syscall, "pin", lambda descriptor, path: None)
    before = os.listdir("/proc/self/fd")
    with pytest.raises(PlaneError):
        loading._load(tmp_path / "maps", tmp_path / "programs", Sizes(), {})
    assert os.listdir("/proc/self/fd") == before
