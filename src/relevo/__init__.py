"""Relevo: a high-availability load balancer that reads ``keepalived.conf`` as it stands."""

import sys

__version__ = "0.2.0.dev0"  # a build has its own: packaging/relevo_version.py


def import_msgspec() -> None:
    """Import msgspec without ``typing_extensions``, an option of it: a twentieth of the time and memory of a short command.

    The programs call this, after ``early_signals``: it takes longer than Python's own start.
    """
    modules: dict[str, object] = sys.modules  # type: ignore[assignment]
    if modules.setdefault("typing_extensions", None) is None:
        import msgspec  # noqa: F401

        del modules["typing_extensions"]
