"""Identifies the user who runs a command, for requests that are shown to other operators."""

from __future__ import annotations

import os
import pwd
from pathlib import Path
from typing import Final

LOGIN: Final = Path("/proc/self/loginuid")
NOBODY: Final = 0xFFFFFFFF
"""The login UID of a process that was not started from a login, such as a service or a container."""


def caller() -> str:
    """Return the name of the login user, regardless of ``sudo`` and ``su``; without one, the user of this process."""
    try:
        user = int(LOGIN.read_text())
    except (OSError, ValueError):  # a kernel without audit has no such file
        user = NOBODY
    # After a login as root, sudo may still provide the name of a real user.
    if user in (NOBODY, 0) and (name := os.environ.get("SUDO_USER") or os.environ.get("DOAS_USER")):
        return name
    if user == NOBODY:
        user = os.getuid()
    try:
        return pwd.getpwuid(user).pw_name
    except KeyError:
        return f"uid {user}"
