"""``FILE_CHECK``: the number in a file changes the weight of a server, or takes it out of service.

::

    FILE_CHECK {
        track_file load
        weight -1
    }
"""

from __future__ import annotations

from typing import Final

from relevo.config.language.argument_cursor import Cursor
from relevo.config.language.argument_types import Argument, text
from relevo.config.language.block_values import Fields
from relevo.config.language.registry import ASSEMBLED, Block, Keyword
from relevo.config.services.checks import CommonSettings, register
from relevo.config.text.diagnostics import Severity
from relevo.config.trackers.keywords import Weight
from relevo.model.checks import FileCheck

MAX_WEIGHT: Final = 2**31 - 1


def _weight(cursor: Cursor) -> tuple[int, bool]:
    value = cursor.integer(-MAX_WEIGHT, MAX_WEIGHT, "a weight")
    return value, cursor.choice(("reverse", "noreverse"), "an option") == "reverse" if cursor.has_more() else False


FILE_WEIGHTS: Final = "weights of files"
"""Key in ``global_defs`` for the weights of all tracked files by name. A file may be declared after the check."""
FILE: Final = Keyword(
    "track_file", text("a track_file"), "name of the track_file that the check reads", default_text="none (required)"
)
WEIGHT: Final = Keyword(
    "weight",
    Argument(_weight, "N [reverse|noreverse]", "", "-2³¹+1..2³¹-1"),
    "multiplier for the number in the file; the product is added to the real server's weight; `reverse` inverts the effect",
    target=ASSEMBLED,
    default_text="the weight of the track_file",
)
FILE_CHECK: Final = Block("FILE_CHECK", (FILE, WEIGHT), (FileCheck,))


def _build(fields: Fields, _common: CommonSettings) -> FileCheck | None:
    name = fields.given(FILE)
    if name is None:
        fields.report(Severity.ERROR, "", "FILE_CHECK has no track_file: the check is ignored", "write track_file NAME")
        return None
    weights: dict[str, Weight] = fields.enclosing.value((("global_defs", FILE_WEIGHTS),), {})
    own = weights.get(name)
    if own is None:
        message = f"track_file '{name}' does not exist: the check is ignored, as in keepalived"
        fields.report(Severity.ERROR, FILE.key, message, f"declare track_file {name} {{ file PATH }}")
        return None
    weight, reverse = fields.given(WEIGHT, (own.value, own.reverse))
    return FileCheck(track_file=name, weight=weight, reverse=reverse)


register(
    FILE_CHECK,
    "health check that adjusts the server's weight, or takes it out of service, according to a number in a file",
    _build,
)
