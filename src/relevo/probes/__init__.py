"""Probes of real servers: one file for each kind of checker, and the engine that runs thousands of them.

A checker is an ``exchange`` without sockets. A ``conversation`` has it on a socket, and the ``engine`` has all conversations and
the time. Replies of servers are hostile input: every exchange is limited in bytes, and every probe in time.
"""

from __future__ import annotations

from relevo.probes import agent, dns, http, ping, smtp, tcp, udp  # noqa: F401 - they register their exchanges
from relevo.probes.engine import Engine, run_probe
from relevo.probes.probe_protocol import kinds

__all__ = ["Engine", "kinds", "run_probe"]
