"""Collects the facts of this machine that a configuration can refer to: host name, environment, names of routing tables."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Final

from relevo.config import Surroundings
from relevo.non_utf8 import text_of

_TABLE_NAMES: Final = ("/usr/share/iproute2/rt_tables", "/usr/lib/iproute2/rt_tables", "/etc/iproute2/rt_tables")
"""The files in which iproute2 names routing tables; a later one overrides an earlier one. Each may have a folder ``.d``."""
MAX_NAMES: Final = 1 << 16
"""Bytes that are read of each of these files."""


def surroundings(file: str, config_id: str | None = None) -> Surroundings:
    """Return the surroundings of the configuration in ``file``. ``config_id``, for ``@id``, defaults to the host's name."""

    def draw(seed: int | None) -> Callable[[int, int], int]:
        import random

        return random.Random(seed).randint  # noqa: S311 - for ${_RANDOM}, not for secrets

    return Surroundings(
        config_id=os.uname().nodename.partition(".")[0] if config_id is None else config_id,
        folder=os.path.dirname(os.path.abspath(file)),
        environment={os.fsdecode(name): text_of(value) for name, value in os.environb.items()},
        tables=routing_tables(),
        random=draw,
    )


def routing_tables() -> dict[str, int]:
    """Return the numbers of the routing tables that have names on this machine."""
    tables: dict[str, int] = {}
    for path in _TABLE_NAMES:
        try:
            drop_ins = sorted(f"{path}.d/{name}" for name in os.listdir(f"{path}.d") if name.endswith(".conf"))
        except OSError:
            drop_ins = []
        for file in (path, *drop_ins):
            tables |= _read_table_names(file)
    return tables


def _read_table_names(file: str) -> dict[str, int]:
    """Parse lines such as ``254 main``. Like a missing file, an invalid line is skipped."""
    try:
        with open(file, "rb") as opened:
            lines = opened.read(MAX_NAMES).decode("utf-8", "replace").splitlines()
    except OSError:
        return {}
    tables = {}
    for line in lines:
        words = line.partition("#")[0].split()
        if len(words) == 2 and (number := _table_number(words[0])) is not None:
            tables[words[1]] = number
    return tables


def _table_number(text: str) -> int | None:
    """Parse a decimal or hexadecimal table number; ``None`` if it is invalid."""
    try:
        number = int(text, 0) if text.isascii() and text.isalnum() else -1
    except ValueError:
        return None
    return number if 0 <= number < 2**32 else None
