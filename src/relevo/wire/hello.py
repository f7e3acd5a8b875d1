"""The hello, a periodic UDP message in which a director tells the others its services, its routes and its problems.

A hello must fit one Ethernet frame, so its texts and lists have limits. ``wire.signed_hello`` encodes and signs it.
"""

from __future__ import annotations

from typing import Final

import msgspec

from relevo.model.reason import Reason

PORT: Final = 8849
"""UDP port, next to that of connection synchronisation."""
MAX_NAMED: Final = 16
"""Prefixes that a message names; ``routes`` counts all."""
MAX_TEXT: Final = 160
"""Bytes of ``Hello.worst``."""
MAX_MASTERS: Final = 8
"""Instances that a message names as master, each with ``MAX_NAME`` bytes."""
MAX_NAME: Final = 24
MAX_DEPARTURES: Final = 4
"""Reasons that a message gives for virtual routers that were given up."""
MAX_HELLO: Final = 1400
"""Longest message: it fits an Ethernet frame."""


class Departure(msgspec.Struct, frozen=True, array_like=True):
    """Why a director gave up some virtual routers, of which it has not been master since."""

    routers: bytes
    """Their VRIDs, a byte each."""
    why: Reason
    ago_s: float
    """An age instead of a time, because the clocks of directors differ."""


class Hello(msgspec.Struct, frozen=True, array_like=True):
    """The state of one director.

    Fields are encoded by position, and two releases run side by side during an update. A new field therefore goes to the end,
    with a default; older releases skip it.
    """

    name: str
    """The director's ``router_id``."""
    started_at: float
    """Unix seconds. Together with ``number`` it only grows, so that a receiver can ignore old messages."""
    number: int
    services: str = ""
    """A digest of the services that the configuration declares."""
    table: str = ""
    """A digest of the services in the data plane."""
    routes: int = 0
    announced: tuple[str, ...] = ()
    connections: int = 0
    """Connections that its services have got since they were made."""
    level: str = ""
    """How bad its worst problem is, as ``relevo status`` says it; empty from a release that does not say."""
    problems: int = 0
    worst: str = ""
    """The worst problem in words."""
    masters: tuple[str, ...] = ()
    """The names of up to ``MAX_MASTERS`` instances that are master at this director."""
    why: Reason | None = None
    """The worst problem as a value, if a message has room for it."""
    departures: tuple[Departure, ...] = ()
    """The latest first, as far as a message has room for them."""
    ending: Reason | None = None
    """Why the daemon ends, from the beginning of a stop on."""
    beats: bool = False
    """Whether its director sends beats (``wire.heartbeat``)."""


def shortened(text: str, length: int) -> str:
    """Cut a text to ``length`` bytes of UTF-8, with an ellipsis where it is cut."""
    content = text.encode(errors="replace")
    if len(content) <= length:
        return text
    return f"{content[: length - 3].decode(errors='ignore')}…"  # the ellipsis takes three bytes
