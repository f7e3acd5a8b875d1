"""``bfd_instance``: a session of Bidirectional Forwarding Detection (RFC 5880) with a neighbour.

::

    bfd_instance uplink {
        neighbor_ip 192.0.2.1
        source_ip 192.0.2.7
        min_rx 50                        # ms
        min_tx 50
        multiplier 3
    }

``track_bfd`` and ``BFD_CHECK`` name it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from relevo.config.language.arguments import Argument, address, as_written, boolean, flag, integer
from relevo.config.language.cursor import Cursor
from relevo.config.language.evaluate import in_braces, read_name
from relevo.config.language.fields import Fields
from relevo.config.language.no_effect_keywords import unneeded
from relevo.config.language.registry import Again, Block, Keyword
from relevo.config.text.diagnostics import Severity
from relevo.config.trackers.keywords import MAX_WEIGHT, Weight, weight
from relevo.model.bfd import BfdSession

_BOTH: Final = "trackers and checks that name the session hear of it, and nobody else"


def _milliseconds(low: float, high: float) -> Argument[float]:
    """A time in decimal milliseconds."""

    def read(cursor: Cursor) -> float:
        return round(cursor.seconds(low, high, "milliseconds") / 1000, 6)

    return Argument(read, "N", "ms", f"{low:g}..{high:g}", written=lambda seconds: as_written(seconds * 1000))


NEIGHBOUR: Final = Keyword(
    "neighbor_ip", address("an address"), "the other end", target="neighbour", default_text="none: it is required"
)
SOURCE: Final = Keyword("source_ip", address("an address"), "this end", target="source", default_text="as the route has it")
BFD_INSTANCE: Final = Block(
    "bfd_instance",
    (
        NEIGHBOUR,
        Keyword("neighbour_ip", address("an address"), "the same as neighbor_ip", sets="neighbor_ip"),
        SOURCE,
        Keyword("min_rx", _milliseconds(1, 1000), "shortest interval in which packets are wanted", target="min_rx_s"),
        Keyword("min_tx", _milliseconds(1, 1000), "shortest interval in which packets are sent", target="min_tx_s"),
        Keyword("idle_tx", _milliseconds(1000, 10_000), "interval while the session is down", target="idle_tx_s"),
        Keyword("multiplier", integer(1, 255, "a factor"), "missing packets that end the session"),
        Keyword("passive", flag(), "wait for the other end"),
        Keyword("ttl", integer(1, 255, "a time to live"), "time to live of packets"),
        Keyword("hoplimit", integer(1, 255, "a hop limit"), "the same over IPv6", sets="ttl"),
        Keyword("max_hops", integer(-1, 255, "a count"), "hops that packets may have made; -1: any"),
        Keyword("multihop", boolean(), "use the port of RFC 5883"),
        Keyword("weight", weight(-MAX_WEIGHT, MAX_WEIGHT), "added to the priority; 0: its loss means FAULT", default=Weight(0)),
        unneeded("vrrp", flag(), "only VRRP hears of it", _BOTH),
        unneeded("checker", flag(), "only checks hear of it", _BOTH),
    ),
    (BfdSession,),
    header=read_name,
    syntax="NAME",
)
BFD_INSTANCES: Final[Keyword[Any]] = Keyword(
    "bfd_instance", in_braces(BFD_INSTANCE), "a BFD session with a neighbour", again=Again.EACH
)


def sessions(blocks: Mapping[str, Fields]) -> tuple[BfdSession, ...]:
    """Return the sessions of blocks by name. Of two between the same ends the first is used: a neighbour takes them for one."""
    by_ends: dict[tuple[str, str, bool], BfdSession] = {}
    for name, fields in blocks.items():
        session = _session(name, fields)
        first = by_ends.setdefault((session.neighbour, session.source, session.multihop), session)
        if first is not session:
            message = f"bfd_instance '{name}' has the addresses of '{first.name}': left out"
            fields.report(Severity.ERROR, "name", message, f"let all trackers and checks name '{first.name}'")
    return tuple(by_ends.values())


def _session(name: str, fields: Fields) -> BfdSession:
    bfd = fields.into(BfdSession, name=name)
    if bfd.source and (":" in bfd.source) is not (":" in bfd.neighbour):
        message = f"source_ip {bfd.source} is of another IP version than {bfd.neighbour}: ignored"
        fields.report(Severity.ERROR, SOURCE.key, message, "name this node's address of that version")
        return msgspec.structs.replace(bfd, source="")
    return bfd
