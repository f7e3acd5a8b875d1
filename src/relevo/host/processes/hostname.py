"""Host name resolution with a timeout, and the fully qualified name of this host."""

from __future__ import annotations

import asyncio
import contextlib
import os
import pwd
import socket
import threading
from ipaddress import ip_address
from typing import Final

RESOLVE_TIMEOUT_S: Final = 2.0
"""Timeout in seconds for resolving this host's fully qualified name."""


def resolution_error(name: str, timeout_s: float) -> str:
    """Return why a name cannot be resolved, including a timeout; empty if it resolves or is an IP address."""
    try:
        ip_address(name)
    except ValueError:
        pass
    else:
        return ""
    problem = [f"timed out after {timeout_s:g} s"]  # the thread replaces it
    thread = threading.Thread(target=_look_up, args=(name, problem), daemon=True)  # the resolver cannot be interrupted
    thread.start()
    thread.join(timeout_s)
    return problem[0]


def _look_up(name: str, problem: list[str]) -> None:
    try:
        socket.getaddrinfo(name, None)
    except (OSError, UnicodeError) as error:
        problem[0] = getattr(error, "strerror", None) or str(error)
    else:
        problem[0] = ""


def canonical_name(timeout_s: float) -> str:
    """Return this host's FQDN, as ``hostname -f`` and keepalived determine it; empty on failure or timeout."""
    names: list[str] = []

    def look_up() -> None:
        with contextlib.suppress(OSError, UnicodeError):
            names.append(socket.getaddrinfo(socket.gethostname(), None, flags=socket.AI_CANONNAME)[0][3])

    thread = threading.Thread(target=look_up, daemon=True)
    thread.start()
    thread.join(timeout_s)
    return names[0] if names else ""


class DefaultSender:
    """The default sender. As in keepalived, it is this process's user at the host's fully qualified name."""

    def __init__(self) -> None:
        try:
            self.user = pwd.getpwuid(os.getuid()).pw_name
        except KeyError:  # a container may run with an arbitrary UID
            self.user = "relevo"
        self._full_name = ""

    async def host(self) -> str:
        """Return the fully qualified host name, or the short name until the resolver has answered."""
        self._full_name = self._full_name or await asyncio.to_thread(canonical_name, RESOLVE_TIMEOUT_S)
        return self._full_name or socket.gethostname() or "localhost"
