"""``bfd_instance``: a session of Bidirectional Forwarding Detection (RFC 5880) with a neighbour.

::

    bfd_instance uplink {
        neighbor_ip 192.0.2.1
        source_ip 192.0.2.7
        min_rx 50                        # ms
        min_tx 50
        multiplier 3
    }

``track_bfd`` and ``BFD_CHECK`` refer to it by name.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import Argument, address, boolean, flag, format_value, integer
from relevo.config.language.block_values import Fields
from relevo.config.language.evaluate import read_name, repeated_block
from relevo.config.language.registry import Block, Keyword, Role
from relevo.config.text.diagnostics import Severity
from relevo.config.trackers.keywords import MAX_WEIGHT, Weight, weight, weight_help
from relevo.model.bfd import BfdSession


def _milliseconds(low: float, high: float) -> Argument[float]:
    """A time in decimal milliseconds."""

    def read(cursor: Cursor) -> float:
        return round(cursor.seconds(low, high, "milliseconds") / 1000, 6)

    return Argument(read, "N", "ms", f"{low:g}..{high:g}", format=lambda seconds: format_value(seconds * 1000))


NEIGHBOUR: Final = Keyword(
    "neighbor_ip",
    address("an address"),
    "IP address of the BFD neighbour",
    target="neighbour",
    default_text="none (required)",
    role=Role.PEER_ADDRESS,
)
SOURCE: Final = Keyword(
    "source_ip",
    address("an address"),
    "source address of the BFD packets",
    target="source",
    default_text="chosen by the routing table",
    role=Role.OWN_ADDRESS,
)
FOR_VRRP: Final = Keyword("vrrp", flag(), "allow only `track_bfd` to use the session, unless `checker` is also set")
FOR_CHECKS: Final = Keyword("checker", flag(), "allow only BFD_CHECK to use the session, unless `vrrp` is also set")
BFD_INSTANCE: Final = Block(
    "bfd_instance",
    (
        NEIGHBOUR,
        Keyword(
            "neighbour_ip",
            address("an address"),
            "synonym of `neighbor_ip`: the IP address of the BFD neighbour",
            sets="neighbor_ip",
        ),
        SOURCE,
        Keyword(
            "min_rx",
            _milliseconds(1, 1000),
            "minimum interval between received BFD packets that this node requests",
            target="min_rx_s",
        ),
        Keyword("min_tx", _milliseconds(1, 1000), "minimum interval between transmitted BFD packets", target="min_tx_s"),
        Keyword(
            "idle_tx",
            _milliseconds(1000, 10_000),
            "interval between transmitted BFD packets while the session is down",
            target="idle_tx_s",
        ),
        Keyword("multiplier", integer(1, 255, "a factor"), "number of missed BFD packets after which the session is down"),
        Keyword("passive", flag(), "send no BFD packets until the neighbour has sent one"),
        Keyword("ttl", integer(1, 255, "a TTL"), "TTL of transmitted BFD packets"),
        Keyword(
            "hoplimit",
            integer(1, 255, "a hop limit"),
            "synonym of `ttl`: the IPv6 hop limit of transmitted BFD packets",
            sets="ttl",
        ),
        Keyword(
            "max_hops",
            integer(-1, 255, "a count"),
            "maximum number of hops that a received BFD packet may have crossed; -1: no limit",
        ),
        Keyword("multihop", boolean(), "use multihop BFD and its UDP port (RFC 5883)"),
        Keyword(
            "weight",
            weight(-MAX_WEIGHT, MAX_WEIGHT),
            f"effect on a tracking instance; {weight_help('the session is up', 'it is down')}",
            default=Weight(0),
        ),
        FOR_VRRP,
        FOR_CHECKS,
    ),
    (BfdSession,),
    header=read_name,
    syntax="NAME",
)
BFD_INSTANCES: Final = repeated_block(
    BFD_INSTANCE, "BFD (Bidirectional Forwarding Detection) session with a neighbour, for `track_bfd` and BFD_CHECK"
)


def is_available(session: Fields, user: Keyword[bool]) -> bool:
    """Whether a session reports its state to ``user``, which is ``FOR_VRRP`` or ``FOR_CHECKS``. By default it reports to both."""
    return session.effective(user) or not (session.effective(FOR_VRRP) or session.effective(FOR_CHECKS))


def sessions(blocks: Mapping[str, Fields]) -> tuple[BfdSession, ...]:
    """Build the sessions. Of two with the same addresses only the first is used: the neighbour cannot distinguish them."""
    by_endpoints: dict[tuple[str, str, bool], BfdSession] = {}
    for name, fields in blocks.items():
        session = _session(name, fields)
        first = by_endpoints.setdefault((session.neighbour, session.source, session.multihop), session)
        if first is not session:
            message = f"bfd_instance '{name}' has the same addresses as '{first.name}': ignored"
            fields.report(Severity.ERROR, "name", message, f"use '{first.name}' in all trackers and checks")
    return tuple(by_endpoints.values())


def _session(name: str, fields: Fields) -> BfdSession:
    bfd = fields.into(BfdSession, name=name)
    if bfd.source and (":" in bfd.source) is not (":" in bfd.neighbour):
        message = f"source_ip {bfd.source} and the neighbour {bfd.neighbour} have different IP versions: ignored"
        fields.report(Severity.ERROR, SOURCE.key, message, "use a local address of the neighbour's IP version")
        return msgspec.structs.replace(bfd, source="")
    return bfd
