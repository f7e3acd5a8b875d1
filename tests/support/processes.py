"""Finds programs and processes."""

from __future__ import annotations

import shutil
from pathlib import Path

from tests.support.network import PATH
from tests.support.waiting import wait_for_value


def process_tree(parent: int) -> list[int]:
    """Return a process and all of its descendants."""
    children = map(int, Path(f"/proc/{parent}/task/{parent}/children").read_text().split())
    return [parent, *(pid for child in children for pid in process_tree(child))]


def find_program(name: str) -> str | None:
    """Return the path of a program, also searching the directories that only root has in PATH."""
    return shutil.which(name, path=PATH)


def wait_for_child(parent: int, name: str, limit_s: float) -> int:
    """Wait until a process has a child whose name contains ``name``; return its PID."""

    def find_child() -> int | None:
        children = Path(f"/proc/{parent}/task/{parent}/children").read_text().split()
        return next((int(child) for child in children if name in Path(f"/proc/{child}/comm").read_text()), None)

    return wait_for_value(find_child, limit_s, f"the process {name} has started", interval_s=0.2)
