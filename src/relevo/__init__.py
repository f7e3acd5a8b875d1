"""Relevo: a high-availability load balancer that reads ``keepalived.conf`` as it stands."""

import sys
from types import SimpleNamespace

__version__ = "0.2.0.dev0"  # a build has its own: packaging/relevo_version.py


def import_msgspec() -> None:
    """Import msgspec without two modules that it can do without: a tenth of the time and memory of a short command.

    The programs call this, after ``early_signals``: it takes longer than Python's own start.
    """
    modules: dict[str, object] = sys.modules  # type: ignore[assignment]
    stand_ins = {
        "typing_extensions": None,  # its import fails, and msgspec takes what ``typing`` has
        "platform": SimpleNamespace(system=lambda: "Linux"),  # msgspec imports ``uuid``, which asks this and nothing else
    }
    lent = {name: stand_in for name, stand_in in stand_ins.items() if name not in modules}
    modules.update(lent)
    import msgspec  # noqa: F401

    for name in lent:
        del modules[name]
