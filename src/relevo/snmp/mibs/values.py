"""The conversions of model values to the textual conventions that the MIBs share."""

from __future__ import annotations

import socket
from collections.abc import Iterable, Mapping
from typing import Final, TypeVar

from relevo.model import Script
from relevo.wire.agentx import Oid, Syntax

KEEPALIVED: Final = (1, 3, 6, 1, 4, 1, 9586, 100, 5)
INTEGER: Final = Syntax.INTEGER
STRING: Final = Syntax.STRING
GAUGE: Final = Syntax.GAUGE32
"""Also ``Unsigned32``, which has the same encoding."""
COUNTER32: Final = Syntax.COUNTER32
COUNTER64: Final = Syntax.COUNTER64

_SCOPES: Final = {0: 14, 200: 5, 253: 2, 254: 1}
"""The ``InetScopeType`` (RFC 4001) of the kernel's scopes global, site, link and host."""
_SCOPE_NUMBERS: Final = {"": 0, "global": 0, "site": 200, "link": 253, "host": 254, "nowhere": 255}

R = TypeVar("R")


def numbered(rows: Iterable[R], parent: Oid = ()) -> dict[Oid, R]:
    """Index rows by their position from 1, after the index of their ``parent`` row."""
    return {(*parent, position): row for position, row in enumerate(rows, 1)}


def truth(value: object) -> int:
    """Return a ``TruthValue``. KEEPALIVED-MIB also uses 1 and 2 for enabled and disabled, alive and dead, and set and unset."""
    return 1 if value else 2


def address_type(address: str) -> int | None:
    """Return the ``InetAddressType`` of an address or a network; ``None`` for an empty string."""
    return None if not address else 2 if ":" in address else 1


def packed(address: str) -> bytes | None:
    """Return an address, or that of a network, as an ``InetAddress``; ``None`` for an empty string or a host name."""
    bare = address.partition("/")[0].partition("%")[0]
    try:
        return socket.inet_pton(socket.AF_INET6 if ":" in bare else socket.AF_INET, bare)
    except OSError:
        return None


def prefix_length(network: str) -> int | None:
    _, slash, length = network.partition("/")
    return int(length) if slash else None if not network else 128 if ":" in network else 32


def scope_type(scope: str | int) -> int:
    """Return the ``InetScopeType`` of a scope name or number; 0 if it has none."""
    number = scope if isinstance(scope, int) else _SCOPE_NUMBERS[scope] if scope in _SCOPE_NUMBERS else int(scope)
    return _SCOPES.get(number, 0)


def command(script: Script | None) -> str | None:
    """Return a command line as keepalived reports it, with each word in single quotes."""
    return None if script is None else " ".join(f"'{word}'" for word in script.argv)


def script_path(script: Script | None, program_files: Mapping[str, str | None]) -> str | None:
    return None if script is None else program_files.get(script.argv[0])


def microseconds(seconds: float) -> int:
    return round(seconds * 1_000_000)
