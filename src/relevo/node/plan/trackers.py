"""Describes the effect of a reload on tracked scripts, files and processes, as steps."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeVar

from relevo.model import Trackers, TrackFile, TrackProcess, VrrpScript
from relevo.model.diff import Changes, changes
from relevo.model.plan import Do, Step
from relevo.node.plan.settings import changed_settings

NamedTracker = TypeVar("NamedTracker", VrrpScript, TrackFile, TrackProcess)


def tracker_steps(former: Trackers, new: Trackers) -> list[Step]:
    """Return the trackers that a reload removes, adds and changes."""
    return [
        *_steps_of_keyword("vrrp_script", former.scripts, new.scripts),
        *_steps_of_keyword("track_file", former.files, new.files),
        *_steps_of_keyword("vrrp_track_process", former.processes, new.processes),
    ]


def _steps_of_keyword(keyword: str, former: Iterable[NamedTracker], new: Iterable[NamedTracker]) -> list[Step]:
    trackers: Changes[NamedTracker] = changes(former, new)
    return [
        *(Step(Do.DELETE_TRACKER, f"{keyword} {tracker.name}") for tracker in trackers.removed),
        *(Step(Do.ADD_TRACKER, f"{keyword} {tracker.name}") for tracker in trackers.added),
        *(
            Step(Do.EDIT_TRACKER, f"{keyword} {after.name}", changed_settings(before, after))
            for before, after in trackers.changed
        ),
    ]
