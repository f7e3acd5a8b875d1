"""Identifies the user who runs a command, for requests that are shown to other operators."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from relevo.host.files.run_dir import user_name

LOGIN_UID_FILE: Final = Path("/proc/self/loginuid")
UNSET_LOGIN_UID: Final = 0xFFFFFFFF
"""The login UID of a process that was not started from a login, such as a service or a container."""


def calling_user() -> str:
    """Return the name of the login user, regardless of ``sudo`` and ``su``; without one, the user of this process."""
    try:
        user = int(LOGIN_UID_FILE.read_text())
    except (OSError, ValueError):  # a kernel without audit has no such file
        user = UNSET_LOGIN_UID
    # After a login as root, sudo may still provide the name of a real user.
    if user in (UNSET_LOGIN_UID, 0) and (name := os.environ.get("SUDO_USER") or os.environ.get("DOAS_USER")):
        return name
    if user == UNSET_LOGIN_UID:
        user = os.getuid()
    return user_name(user, f"uid {user}")
