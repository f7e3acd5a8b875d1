"""File system conditions for tests: a full disk, private mounts, and links that another user owns."""

from __future__ import annotations

import functools
import os
import resource
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.forked import in_child

NOBODY = 65_534


@contextmanager
def full_disk(room: int) -> Iterator[None]:
    """No file may grow beyond ``room`` bytes."""
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (room, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


def in_own_process(test: Callable[..., None]) -> Callable[..., None]:
    """Run a test in a child process, so that it can enter a mount namespace."""

    @functools.wraps(test)
    def run(**fixtures: object) -> None:
        in_child(lambda: test(**fixtures))

    return run


def link(path: Path, target: object, owner: int = 0) -> str:
    path.symlink_to(str(target))
    os.lchown(path, owner, owner)
    return str(path)
