"""Who calls a command: the person, where that is known, for requests that others will see."""

from __future__ import annotations

import os
import pwd
from pathlib import Path
from typing import Final

LOGIN: Final = Path("/proc/self/loginuid")
NOBODY: Final = 0xFFFFFFFF
"""What ``LOGIN`` has for a process that nobody's login has started: that of a service, or one in a container."""


def caller() -> str:
    """Return the name of the user who logged in, whoever ``sudo`` and ``su`` made of him since; else that of the process."""
    try:
        user = int(LOGIN.read_text())
    except (OSError, ValueError):  # a kernel without audit has no such file
        user = NOBODY
    # Where root itself has logged in, sudo may still know a person.
    if user in (NOBODY, 0) and (name := os.environ.get("SUDO_USER") or os.environ.get("DOAS_USER")):
        return name
    if user == NOBODY:
        user = os.getuid()
    try:
        return pwd.getpwuid(user).pw_name
    except KeyError:
        return f"uid {user}"
