"""Paths of the native relay and its source."""

from __future__ import annotations

from pathlib import Path
from typing import Final

HERE: Final = Path(__file__).parent
SOURCE: Final = HERE / "relay.c"
OBJECTS: Final = HERE / "objects"
ARCHITECTURES: Final = ("x86_64", "aarch64")
"""The supported architectures, as uname(2) names them."""


def object_file(machine: str) -> Path:
    return OBJECTS / f"relay-{machine}.elf"
