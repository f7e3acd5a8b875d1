"""The ``track_…`` lists of instances and sync groups, with one tracker per line.

::

    track_interface {
        eth1 weight -20
        eth2                             # without a weight its failure causes FAULT
    }
    track_script {
        haproxy weight 20 reverse
    }
    track_virtual_server {
        192.0.2.80 80 weight -50
    }

A line without a weight uses the weight of the tracker's declaration.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import msgspec

from relevo.config.language.argument_cursor import Cursor, Rejected, canonical_address
from relevo.config.language.argument_types import Argument, Located, listing, valid_entries
from relevo.config.language.registry import RELEVO_ONLY, Keyword, Repeat, Role
from relevo.config.trackers.keywords import MAX_FILE_OR_PROCESS_WEIGHT, MAX_WEIGHT
from relevo.model import TrackerKind

_OPTIONS: Final = ("weight", "reverse", "noreverse")


class Reference(msgspec.Struct, frozen=True):
    """One line of a list; omitted options are ``None``. ``name`` identifies the tracker or virtual server."""

    name: str
    weight: int | None = None
    reverse: bool | None = None


def _service(line: Cursor, expected: str) -> str:
    """Read a virtual server's identifier: ``ADDRESS [PORT [PROTOCOL]]``, ``fwmark N`` or ``group NAME``."""
    words: list[str] = []
    while line.has_more() and line.peek() not in _OPTIONS:
        words.append(line.word())
    if not words:
        raise line.reject("the line does not specify a virtual server", "write ADDRESS PORT, fwmark N or group NAME", word=1)
    with suppress(ValueError):  # "fwmark" and "group" are not addresses
        words[0] = canonical_address(words[0])
    return " ".join((*words[:2], *(protocol.upper() for protocol in words[2:])))


def _reference(line: Cursor, expected: str, max_weight: int, read_name: Callable[[Cursor, str], str]) -> Reference:
    name, weight, reverse = read_name(line, expected), None, None
    while line.has_more():
        option = line.choice(_OPTIONS, "a tracking option (the line is ignored)")
        if option == "weight":
            weight = _weight(line, max_weight)
            continue
        reverse = option == "reverse"
        if "weight" not in line.statement.args[: line.position] and read_name is not _service:  # keepalived lacks that list
            message = f"'{option}' has no weight before it: the line is ignored, as in keepalived"
            with line.diagnostics.advisory():
                raise line.reject(message, f"write {name} weight N {option}")
    return Reference(name, weight, reverse)


def _weight(line: Cursor, max_weight: int) -> int | None:
    line.require_value("weight", "a number")
    try:
        weight = line.integer(-MAX_FILE_OR_PROCESS_WEIGHT, MAX_FILE_OR_PROCESS_WEIGHT, "a weight", non_numeric_as_zero=True)
    except Rejected:
        line.warn("the weight is ignored, as in keepalived", f"use a weight in -{max_weight}..{max_weight}")
        return None
    if abs(weight) > max_weight:
        weight = max(-max_weight, min(max_weight, weight))
        line.warn(f"the weight is outside -{max_weight}..{max_weight}: {weight} is used", f"write weight {weight}")
    return weight


def _references(
    expected: str, max_weight: int = MAX_WEIGHT, syntax: str = "", read_name: Callable[[Cursor, str], str] = Cursor.word
) -> Argument[tuple[Located[Reference], ...]]:
    def read(cursor: Cursor) -> tuple[Located[Reference], ...]:
        return valid_entries(cursor, lambda line: _reference(line, expected, max_weight, read_name))

    name = syntax or expected.removeprefix("an ").removeprefix("a ").upper()
    return listing(read, f"{{ {name} [weight N [reverse]] … }}")


TRACKS: Final[dict[TrackerKind, Keyword[Any]]] = {
    TrackerKind.INTERFACE: Keyword(
        "track_interface",
        _references("an interface"),
        "interfaces to track: a link that is down causes FAULT or, with a weight, changes the priority",
        repeat=Repeat.JOIN,
        role=Role.INTERFACE,
    ),
    TrackerKind.SCRIPT: Keyword(
        "track_script",
        _references("a vrrp_script"),
        "vrrp_script names to track: a failed script causes FAULT or, with a weight, changes the priority",
        repeat=Repeat.JOIN,
    ),
    TrackerKind.FILE: Keyword(
        "track_file",
        _references("a track_file", MAX_FILE_OR_PROCESS_WEIGHT),
        "track_file names to track: the number in the file times the weight is added to the priority; with weight 0, "
        "any non-zero number causes FAULT",
        repeat=Repeat.JOIN,
    ),
    TrackerKind.PROCESS: Keyword(
        "track_process",
        _references("a vrrp_track_process", MAX_FILE_OR_PROCESS_WEIGHT),
        "vrrp_track_process names to track: missing processes cause FAULT or, with a weight, change the priority",
        repeat=Repeat.JOIN,
    ),
    TrackerKind.BFD: Keyword(
        "track_bfd",
        _references("a bfd_instance"),
        "bfd_instance names to track: a session that is down causes FAULT or, with a weight, changes the priority",
        repeat=Repeat.JOIN,
    ),
    TrackerKind.SERVICE: Keyword(
        "track_virtual_server",
        _references("a virtual server", syntax="ADDRESS PORT|fwmark N|group NAME", read_name=_service),
        "virtual servers to track: loss of quorum causes FAULT or, with a weight, changes the priority",
        repeat=Repeat.JOIN,
        since=RELEVO_ONLY,
    ),
}
