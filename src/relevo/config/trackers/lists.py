"""The ``track_…`` lists of instances and sync groups, one source a line.

::

    track_interface {
        eth1 weight -20
        eth2                             # without a weight its loss means FAULT
    }
    track_script {
        haproxy weight 20 reverse
    }
    track_virtual_server {
        192.0.2.80 80 weight -50
    }

A line without a weight has that of the source's declaration.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import msgspec

from relevo.config.language.arguments import Argument, Located, listing, usable_entries
from relevo.config.language.cursor import Cursor, Rejected, canonical_address
from relevo.config.language.registry import OURS, Again, Keyword
from relevo.config.trackers.keywords import MAX_NUMBER_WEIGHT, MAX_WEIGHT
from relevo.model import TrackerKind

_OPTIONS: Final = ("weight", "reverse", "noreverse")


class Reference(msgspec.Struct, frozen=True):
    """A line; what it does not say is ``None``. ``name`` is that of the source, or the words that mean a virtual server."""

    name: str
    weight: int | None = None
    reverse: bool | None = None


def _service(line: Cursor, expected: str) -> str:
    """Read the words that stand after ``virtual_server`` too: ``ADDRESS [PORT [PROTOCOL]]``, ``fwmark N`` or ``group NAME``."""
    words: list[str] = []
    while line.more() and line.peek() not in _OPTIONS:
        words.append(line.word())
    if not words:
        raise line.reject("a virtual server is missing", "write ADDRESS PORT, fwmark N or group NAME", word=1)
    with suppress(ValueError):  # "fwmark" and "group" are no addresses
        words[0] = canonical_address(words[0])
    return " ".join((*words[:2], *(protocol.upper() for protocol in words[2:])))


def _reference(line: Cursor, expected: str, largest: int, read_name: Callable[[Cursor, str], str]) -> Reference:
    name, weight, reverse = read_name(line, expected), None, None
    while line.more():
        option = line.choice(_OPTIONS, f"an option of {expected}: left out")
        if option == "weight":
            weight = _weight(line, largest)
            continue
        reverse = option == "reverse"
        if weight is None and reverse:
            message = "'reverse' without a weight before it: keepalived leaves the line out"
            line.warn(message, f"write {name} weight N reverse")
    return Reference(name, weight, reverse)


def _weight(line: Cursor, largest: int) -> int | None:
    line.need("weight", "a number")
    try:
        weight = line.integer(-MAX_NUMBER_WEIGHT, MAX_NUMBER_WEIGHT, "a weight", words=True)
    except Rejected:
        line.warn("the weight is left out, as in keepalived", f"write -{largest}..{largest}")
        return None
    if abs(weight) > largest:
        weight = max(-largest, min(largest, weight))
        line.warn(f"a weight is at most {largest} either way: {weight} is used", f"write weight {weight}")
    return weight


def _references(
    expected: str, largest: int = MAX_WEIGHT, syntax: str = "", read_name: Callable[[Cursor, str], str] = Cursor.word
) -> Argument[tuple[Located[Reference], ...]]:
    def read(cursor: Cursor) -> tuple[Located[Reference], ...]:
        return usable_entries(cursor, lambda line: _reference(line, expected, largest, read_name))

    name = syntax or expected.removeprefix("an ").removeprefix("a ").upper()
    return listing(read, f"{{ {name} [weight N [reverse]] … }}")


TRACKS: Final[dict[TrackerKind, Keyword[Any]]] = {
    TrackerKind.INTERFACE: Keyword(
        "track_interface", _references("an interface"), "interfaces whose loss means FAULT or a lower priority", again=Again.JOIN
    ),
    TrackerKind.SCRIPT: Keyword(
        "track_script", _references("a vrrp_script"), "scripts whose failure means FAULT or a lower priority", again=Again.JOIN
    ),
    TrackerKind.FILE: Keyword(
        "track_file", _references("a track_file", MAX_NUMBER_WEIGHT), "files whose number changes the priority", again=Again.JOIN
    ),
    TrackerKind.PROCESS: Keyword(
        "track_process",
        _references("a vrrp_track_process", MAX_NUMBER_WEIGHT),
        "processes whose end means FAULT or a lower priority",
        again=Again.JOIN,
    ),
    TrackerKind.BFD: Keyword(
        "track_bfd", _references("a bfd_instance"), "BFD sessions whose loss means FAULT or a lower priority", again=Again.JOIN
    ),
    TrackerKind.SERVICE: Keyword(
        "track_virtual_server",
        _references("a virtual server", syntax="ADDRESS PORT|fwmark N|group NAME", read_name=_service),
        "virtual servers whose loss of quorum means FAULT or a lower priority",
        again=Again.JOIN,
        since=OURS,
    ),
}
"""The list of each kind of source."""
