"""Paths of the compiled programs and their sources."""

from __future__ import annotations

from pathlib import Path
from typing import Final

HERE: Final = Path(__file__).parent
SOURCES: Final = HERE / "bpf"
OBJECTS: Final = HERE / "objects"
REQUIRED: Final = ("control", "tc", "xdp", "bare")
PROGRAMS: Final = (*REQUIRED, "filters")
"""Kernels before Linux 6.4 reject ``filters``; the data plane then runs without it."""


def object_file(program: str) -> Path:
    return OBJECTS / f"{program}.bpf.o"
