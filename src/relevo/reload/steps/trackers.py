"""Describes the effect of a reload on tracked scripts, files and processes, as steps."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeVar

from relevo.model import Trackers, TrackFile, TrackProcess, VrrpScript
from relevo.model.config_diff import changed_settings
from relevo.model.reload import Changes, Step, StepAction, changes

NamedTracker = TypeVar("NamedTracker", VrrpScript, TrackFile, TrackProcess)


def tracker_steps(previous: Trackers, new: Trackers) -> list[Step]:
    return [
        *_steps_of_keyword("vrrp_script", previous.scripts, new.scripts),
        *_steps_of_keyword("track_file", previous.files, new.files),
        *_steps_of_keyword("vrrp_track_process", previous.processes, new.processes),
    ]


def _steps_of_keyword(keyword: str, previous: Iterable[NamedTracker], new: Iterable[NamedTracker]) -> list[Step]:
    trackers: Changes[NamedTracker] = changes(previous, new)
    return [
        *(Step(StepAction.DELETE_TRACKER, f"{keyword} {tracker.name}") for tracker in trackers.removed),
        *(Step(StepAction.ADD_TRACKER, f"{keyword} {tracker.name}") for tracker in trackers.added),
        *(
            Step(StepAction.EDIT_TRACKER, f"{keyword} {after.name}", changed_settings(before, after))
            for before, after in trackers.changed
        ),
    ]
