"""Formats the operations and client impact of a reload."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from relevo.model.config_diff import Difference
from relevo.model.reload import Consequence, Impact
from relevo.non_utf8 import escape_line

HEADINGS: Final = {
    Impact.HAPPENS: "Client impact",
    Impact.NOT_KNOWN: "Impact unknown",
    Impact.HARMLESS: "No client impact",
}
MORE: Final = "and {} more"
MAX_LISTED: Final = 3
"""Maximum number of subjects listed in a line; JSON output contains all of them."""
MAX_CHANGES: Final = 10
MAX_CHANGE_LENGTH: Final = 200
"""These limit the size of a reload event, because the history is kept in memory."""


def summarise_changes(changes: Sequence[Difference]) -> str:
    """List the changes of a reload in one line, for its event."""
    listed = [escape_line(str(change))[:MAX_CHANGE_LENGTH] for change in changes[:MAX_CHANGES]]
    if len(changes) > MAX_CHANGES:
        listed.append(MORE.format(len(changes) - MAX_CHANGES))
    return "; ".join(listed)


def format_subjects(consequence: Consequence, translate: Callable[[str], str] = str) -> str:
    named, more = ", ".join(consequence.subjects[:MAX_LISTED]), len(consequence.subjects) - MAX_LISTED
    return f"{named} {translate(MORE).format(more)}" if more > 0 else named
