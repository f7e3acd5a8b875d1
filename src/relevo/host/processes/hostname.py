"""Host name resolution with a timeout, and the fully qualified name of this host."""

from __future__ import annotations

import contextlib
import socket
import threading
from ipaddress import ip_address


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
