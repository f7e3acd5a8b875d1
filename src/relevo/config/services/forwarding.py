"""The forwarding method: ``lb_kind`` of a service, ``lvs_method`` of a server.

::

    lb_kind DR
    lb_kind TUN type gue port 6080 csum

As in keepalived, invalid options after ``TUN`` still select a tunnel: the servers expect one, and NAT would not reach them.
"""

from __future__ import annotations

from typing import Final

import msgspec

from relevo.config.language.argument_cursor import Cursor, Rejected
from relevo.config.language.argument_types import Argument
from relevo.config.text.diagnostics import Severity
from relevo.model import Forwarding, Tunnel, TunnelChecksum, TunnelKind
from relevo.model.services import DEFAULT_FORWARDING


class Method(msgspec.Struct, frozen=True):
    forwarding: Forwarding = DEFAULT_FORWARDING
    tunnel: Tunnel = Tunnel()


def _method(cursor: Cursor) -> Method:
    if cursor.accept("FNAT"):
        cursor.report(Severity.NOTE, "'FNAT' (DPVS syntax) is treated as FULLNAT; keepalived ignores the line", "write FULLNAT")
        return Method(Forwarding.FULLNAT)
    forwarding = Forwarding(cursor.choice(tuple(Forwarding), "a forwarding method"))
    if forwarding is not Forwarding.TUN:
        return Method(forwarding)
    cursor.fallback = "a tunnel of type ipip"
    try:
        return Method(forwarding, _tunnel(cursor))
    except Rejected:
        cursor.rest()
        return Method(forwarding)


def _tunnel(cursor: Cursor) -> Tunnel:
    """Read ``[type ipip|gre|gue port N] [nocsum|csum|remcsum]``."""
    kind, port, checksum = TunnelKind.IPIP, 0, TunnelChecksum.NONE
    while cursor.has_more():
        word = cursor.choice(("type", "port", *TunnelChecksum), "a tunnel option")
        if word == "type":
            cursor.require_value(word, "a tunnel type")
            kind = TunnelKind(cursor.choice(tuple(TunnelKind), "a tunnel type"))
        elif word == "port":
            cursor.require_value(word, "a port number")
            port = cursor.integer(1, 65535, "a port number", lenient=False)
        else:
            checksum = TunnelChecksum(word)
    if kind is TunnelKind.GUE and not port:
        raise cursor.reject("a GUE tunnel needs a port", "write: TUN type gue port 6080", word=0)
    if kind is not TunnelKind.GUE and port:
        cursor.warn(f"a tunnel of type {kind} has no port: the port is ignored", "remove the port option")
        port = 0
    if kind is TunnelKind.IPIP and checksum is not TunnelChecksum.NONE:
        cursor.warn("a tunnel of type ipip has no checksum: the checksum option is ignored", "remove the option")
        checksum = TunnelChecksum.NONE
    return Tunnel(kind, port, checksum)


METHOD_ARGUMENT: Final = Argument(
    _method,
    "METHOD [type ipip|gre|gue port N] [csum|remcsum]",
    "",
    " ".join(forwarding.value for forwarding in Forwarding),
    format=lambda method: str(method.forwarding.value),
)
