"""A command that runs on an event: an argument vector, never a shell line."""

from functools import cache
from typing import Final

import msgspec

DEFAULT_USER: Final = "keepalived_script"
"""Default user for scripts, if that user exists (keepalived.conf(5), "script_user")."""


class Script(msgspec.Struct, frozen=True):
    """``argv[0]`` is a path; ``user`` and ``group`` are names, empty for the default script user.

    As in keepalived.conf(5), a colon before ``group``, or in its place, selects the supplementary groups of the user.
    """

    argv: tuple[str, ...]
    user: str = ""
    group: str = ""


@cache
def script_fields(block: type[msgspec.Struct]) -> tuple[str, ...]:
    """Return the names of a block's optional scripts: its fields of the type ``Script | None``."""
    return tuple(field.name for field in msgspec.structs.fields(block) if field.type == Script | None)
