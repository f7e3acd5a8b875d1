"""Pinned maps of former releases, so that an upgrade keeps every connection.

The maps that hold services and connections have the same values in each layout of ``RENAMED``, some under other names. The rest
is made anew: it is of use for some minutes at most, or only counts.

Who changes the layout adds the version that it had to ``RENAMED``, as long as the maps in ``KEPT`` have the same values. A change
of one of these needs more: somebody has to convert what is in it, or every upgrade ends all connections.
"""

from __future__ import annotations

from collections.abc import Collection
from pathlib import Path
from typing import Final

from relevo.planes.ebpf.layout import LAYOUT_VERSION

KEPT: Final = frozenset(
    (
        "buckets",
        "exits",
        "guards",
        "listings",
        "server_lists",
        "servers",
        "service_index",
        "services",
        "settings",
        "snat_addresses",
        "traffic",
        "translations",
    )
)
"""Maps whose values are the same in every layout of ``RENAMED``."""
RENAMED: Final[dict[int, dict[str, str]]] = {
    4: {"rosters": "server_lists", "locals": "snat_addresses"},
    6: {},
    7: {},
    8: {},
    9: {},
    10: {},
    11: {},
}
"""Former names of kept maps, by the layout version that had them."""


def lacks_maps(pinned: Collection[str]) -> bool:
    """Whether a layout was converted just now: the maps that are not kept are made when the programs are loaded."""
    return KEPT.issuperset(pinned)


def convert(folder: Path, version: int) -> bool:
    """Keep what this layout can use of the pinned maps in ``folder``; return whether it can. A second run does no harm.

    There is one if the daemon is killed before it has loaded its programs: until then the maps have their former version.
    """
    if version not in RENAMED:
        return version == LAYOUT_VERSION
    for former, name in RENAMED[version].items():
        if (folder / former).exists():
            (folder / former).rename(folder / name)
    for file in folder.iterdir():
        if file.name not in KEPT:
            file.unlink()
    return True
