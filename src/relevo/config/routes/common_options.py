"""What lines of routes and of rules have in common: numbers, interfaces, and words that have no effect or make a line unusable.

A reader gets the cursor and the word that it belongs to. Whatever it cannot read leaves the whole line out.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from relevo.config.language.arguments import MAX_INTERFACE_NAME, MAX_UINT
from relevo.config.language.cursor import Cursor, Rejected
from relevo.config.text.diagnostics import Severity

Options = dict[str, tuple[str, Callable[[Cursor, str], Any]]]
"""Words that take a value, each with the field of the model and how the value is read."""

NO_EFFECT: Final = {
    "no_track": "",  # it counts for what an instance tracks
    "track_group": "what another program removes is put back",
    "protocol": "it is marked as keepalived's, to be found again",
    "expires": "it goes when the node does",
    "ttl-propagate": "it is for MPLS",
    "add": "it comes before others",
    "append": "it comes before others",
    "prepend": "",  # as it is anyway
}
"""Words that change no route or rule, each with the reason that a note gives; one without a reason gets no note."""
_WITH_VALUE: Final = ("track_group", "protocol", "expires", "ttl-propagate")
_REFUSED: Final = {
    "encap": "encapsulation is not supported",
    "vrf": "name the table of the VRF instead",
    "nat": "Linux has no such routes since 2.6",
    "as": "addresses are not rewritten",
    "from": "routes by source are for rules",
}


def as_number(word: str, most: int = MAX_UINT) -> int | None:
    """Return the number from 0 to ``most`` that a word is, else ``None``. It may be hexadecimal, as for iproute2."""
    try:
        value = int(word, 0)
    except ValueError:
        return None
    return value if 0 <= value <= most and word.isascii() and "_" not in word else None  # 1_000 is a number in Python alone


def number(cursor: Cursor, option: str, most: int = MAX_UINT) -> int:
    """Return the number after an option."""
    word = cursor.value_of(option, "a number")
    value = as_number(word, most)
    if value is None:
        raise cursor.reject(f"'{word}' is not a number for {option}: the line is left out", f"it lies in 0..{most}")
    return value


def up_to(most: int) -> Callable[[Cursor, str], int]:
    """Return the reader of a number that has another limit than 32 bits."""
    return lambda cursor, option: number(cursor, option, most)


def device(cursor: Cursor, option: str) -> str:
    """Return the interface after an option."""
    name = cursor.as_interface(cursor.value_of(option, "an interface"))
    if len(name) > MAX_INTERFACE_NAME:
        hint = f"names have up to {MAX_INTERFACE_NAME} letters"
        raise cursor.reject(f"'{name}' is no interface's name: the line is left out", hint)
    return name


def table(cursor: Cursor, option: str) -> int | str:
    """Return the number of the table after an option, or its name: the compiler learns the names of the machine later."""
    word = cursor.value_of(option, "a table")
    value = as_number(word)
    return word if value is None else value


def skip(cursor: Cursor, word: str) -> None:
    """Pass over a word of ``NO_EFFECT`` and what belongs to it."""
    if word in _WITH_VALUE:
        cursor.value_of(word, "a value")
    if NO_EFFECT[word]:
        cursor.report(Severity.NOTE, f"'{word}' has no effect here: {NO_EFFECT[word]}")


def refuse(cursor: Cursor, word: str, what: str) -> Rejected:
    """Report a word that makes a route or a rule unusable; return what to raise."""
    if word in _REFUSED:
        return cursor.reject(f"'{word}': {_REFUSED[word]}: the {what} is left out", "remove the word, or set it by other means")
    return cursor.reject(f"'{word}' is no part of a {what}: it is left out", "the words are those of ip-route(8) and ip-rule(8)")
