"""Host name resolution with a timeout, and the fully qualified name of this host."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import threading
from ipaddress import ip_address
from typing import Final

from relevo.host.files.run_dir import user_name

RESOLVE_TIMEOUT_S: Final = 2.0
"""Timeout in seconds for resolving this host's fully qualified name."""


def resolution_error(name: str, timeout_s: float) -> str:
    """Return why a name cannot be resolved, including a timeout; empty if it resolves or is an IP address."""
    with contextlib.suppress(ValueError):
        ip_address(name)
        return ""
    _, error = _look_up(name, timeout_s)
    return error


def _look_up(name: str, timeout_s: float) -> tuple[str, str]:
    """Return the canonical name of a host, and the error. One of them is empty."""
    result = "", f"timed out after {timeout_s:g} s"

    def run() -> None:
        nonlocal result
        try:
            result = socket.getaddrinfo(name, None, flags=socket.AI_CANONNAME)[0][3], ""
        except (OSError, UnicodeError) as error:
            result = "", getattr(error, "strerror", None) or str(error)

    thread = threading.Thread(target=run, daemon=True)  # the resolver cannot be interrupted
    thread.start()
    thread.join(timeout_s)
    return result


class DefaultSender:
    """The default sender. As in keepalived, it is this process's user at the host's fully qualified name."""

    def __init__(self) -> None:
        self.user = user_name(os.getuid(), "relevo")  # a container may run with an arbitrary UID
        self._full_name = ""

    async def host(self) -> str:
        """Return the fully qualified host name, or the short name until the resolver has answered."""
        if not self._full_name:  # as ``hostname -f`` and keepalived determine it
            self._full_name, _ = await asyncio.to_thread(_look_up, socket.gethostname(), RESOLVE_TIMEOUT_S)
        return self._full_name or socket.gethostname() or "localhost"
