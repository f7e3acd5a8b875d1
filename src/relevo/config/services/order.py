"""The two places where the order of the lines in a ``virtual_server`` block matters.

Elsewhere a server inherits a setting wherever it stands in the service. But keepalived gives a server the ``lb_kind`` that it has
read so far, and so does Relevo:

::

    virtual_server 192.0.2.80 80 {
        protocol TCP
        lb_kind NAT
        real_server 10.0.0.1 80 { }      # NAT
        lb_kind DR
        real_server 10.0.0.2 80 { }      # DR
    }

keepalived's ``SMTP_CHECK`` also misses a ``connect_timeout`` that is written below it. Relevo's inherits it, and a note says so.
"""

from __future__ import annotations

import contextlib
from typing import Final

from relevo.config.language.cursor import Cursor, Rejected
from relevo.config.language.fields import Fields
from relevo.config.services.checkers.smtp import SMTP_CHECK
from relevo.config.services.checks import CHECKS
from relevo.config.services.forwarding import Method
from relevo.config.services.keywords import KIND, METHOD, REAL_SERVERS, SORRY_METHOD, SORRY_SERVER
from relevo.config.text.diagnostics import Findings, Severity
from relevo.config.text.tree import Statement

_TIMEOUT: Final = "connect_timeout"


def follow_the_order(service: Fields) -> None:
    """Set the method of the servers that stand between two ``lb_kind`` lines, and note late time limits of ``SMTP_CHECK``."""
    servers: list[Fields] = service.given(REAL_SERVERS, [])
    if KIND.key in service:
        _hand_down_methods(service, servers)
    for server in servers:
        if _TIMEOUT in server or _TIMEOUT in service:
            _note_late_timeouts(service, server)


def _hand_down_methods(service: Fields, servers: list[Fields]) -> None:
    """Handle the servers above the last ``lb_kind``. Those below it, or above the first, simply inherit the last."""
    method = None
    methods: dict[Statement, Method] = {}  # the method that is in force at each line
    for line in _lines_above(service, KIND.key):
        if line.keyword in (KIND.name, METHOD.name):
            with contextlib.suppress(Rejected):
                method = KIND.argument.read(Cursor(line, Findings()))  # its findings were made when it was first read
        elif method is not None and line is service.origin.get(SORRY_SERVER.key):
            service.setdefault(SORRY_METHOD.key, method)
        elif method is not None:
            methods[line] = method
    if not methods:  # as in most files, which may have ten thousand servers
        return
    for server in servers:
        if server.cursor.statement in methods:
            server.setdefault(METHOD.key, methods[server.cursor.statement])


def _note_late_timeouts(service: Fields, server: Fields) -> None:
    for check in server.get(CHECKS, ()):
        if check.block.name != SMTP_CHECK.name or _TIMEOUT in check:
            continue
        giver, heir = (server, check) if _TIMEOUT in server else (service, server)
        if heir.cursor.statement in _lines_above(giver, _TIMEOUT):
            message = "SMTP_CHECK has the connect_timeout that is written below it; keepalived's does not"
            check.report(Severity.NOTE, "", message, "write connect_timeout into the check")


def _lines_above(fields: Fields, key: str) -> list[Statement]:
    """Return the lines of a block above the one that has set ``key``."""
    lines = fields.cursor.statement.block or []
    return lines[: lines.index(fields.origin[key])]
