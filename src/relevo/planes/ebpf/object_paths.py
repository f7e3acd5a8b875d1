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
IPVS_HANDSHAKES: Final = "ipvs_handshakes"
"""The object that observes handshakes for the ipvs data plane."""
ALL_OBJECTS: Final = (*PROGRAMS, IPVS_HANDSHAKES)
_SOURCE_NAMES: Final = {"bare": "l3_device", "filters": "netfilter"}
"""The source files that are not named after their program, whose name is also that of its pin."""


def source_file(program: str) -> Path:
    return SOURCES / f"{_SOURCE_NAMES.get(program, program)}.bpf.c"


def object_file(program: str) -> Path:
    return OBJECTS / f"{program}.bpf.o"
