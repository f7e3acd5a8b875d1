"""The hello: a periodic UDP message in which a node reports its services, routes and problems to its peers.

A hello must fit in one Ethernet frame, so its texts and lists are limited. ``hello_datagram`` encodes it.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

import msgspec

from relevo.model.readiness import Readiness
from relevo.model.reason import Reason
from relevo.model.single_writer import WriterClaim
from relevo.model.vrrp_state import VRID_COUNT, router_number

PORT: Final = 8849
"""UDP port, next to the connection sync port."""
MAX_PREFIXES: Final = 16
"""Maximum number of prefixes in ``announced``. ``routes`` counts all of them."""
MAX_TEXT: Final = 160
"""Maximum size of ``Hello.worst`` in bytes."""
MAX_STEP_DOWNS: Final = 4
MAX_HELLO: Final = 1400
"""Maximum message size in bytes, which fits in an Ethernet frame."""


class StepDownReport(msgspec.Struct, frozen=True, array_like=True):
    """Why a node stepped down from some virtual routers. It has not been their master since."""

    routers: bytes
    """The result of ``pack_routers``."""
    reason: Reason
    ago_s: float
    """An age instead of a timestamp, because the clocks of the nodes differ."""


def pack_routers(numbers: Collection[int]) -> bytes:
    """Encode values of ``router_number``: one byte for each VRID, and a zero byte before those of the next ordinal."""
    return b"\0".join(
        bytes(sorted(number % VRID_COUNT for number in set(numbers) if number // VRID_COUNT == ordinal))
        for ordinal in range(max(numbers) // VRID_COUNT + 1)
    )


def unpack_routers(packed: bytes) -> set[int]:
    return {router_number(vrid, ordinal) for ordinal, vrids in enumerate(packed.split(b"\0")) for vrid in vrids}


class Hello(msgspec.Struct, frozen=True, array_like=True):
    """The state of one node.

    Fields are encoded by position, and two releases run side by side during an upgrade. A new field must therefore go at the end,
    with a default; older releases skip it.
    """

    name: str
    """The node's ``router_id``."""
    started_at: float
    """Unix time. The pair of this and ``number`` only increases, so that a receiver can ignore old messages."""
    number: int
    services: str = ""
    """A digest of the services that the configuration declares."""
    table: str = ""
    """A digest of the services in the data plane."""
    routes: int = 0
    announced: tuple[str, ...] = ()
    connections: int = 0
    """The number of connections that its services have received since they were created."""
    level: str = ""
    """The level of its worst problem, as in ``relevo status``; empty until it is known."""
    problems: int = 0
    worst: str = ""
    """The worst problem as text."""
    masters: tuple[str, ...] = ()
    """The names of up to ``MAX_MASTERS`` instances that are master on this node."""
    why: Reason | None = None
    """The worst problem as a structured value, if the message has room for it."""
    departures: tuple[StepDownReport, ...] = ()
    """The most recent first, as many as fit in the message."""
    ending: Reason | None = None
    """Why the daemon is stopping; set from the start of the shutdown."""
    heartbeats: bool = False
    """Whether the node sends heartbeats (``heartbeat``)."""
    session: int = 0
    """A random number that identifies the VRRP process (``cluster_command``)."""
    rate: float | None = None
    """New connections per second; ``None`` if unknown."""
    writers: tuple[WriterClaim, ...] = ()
    """The writers of its ``single_writer`` services."""
    sections: tuple[int, ...] = ()
    """A 32-bit digest of each section that the nodes compare."""
    readiness: Readiness | None = None
    """``None`` if it is not known yet."""
    decodes_connections: bool = True
    """Without it, 0.4.0 sends no ``ShareConnections``."""
    shares_access_and_events: bool = False
    """0.4.0 does not respond to ``ObtainAccess`` and ``ReadEvents``."""
    text: int = 0
    """A 32-bit digest of the configuration files, by which ``relevo join`` recognises an outdated token."""
