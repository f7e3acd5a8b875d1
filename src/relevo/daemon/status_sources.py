"""Limits an error in one source of the status to that source: it becomes one problem, and the rest is still collected."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from relevo.fsm.reporting import ClearProblem, RaiseProblem, Reporter
from relevo.model.problem_kinds import Kind


class StatusSources:
    def __init__(self, report: Reporter) -> None:
        self._report = report
        self._errors: dict[str, str] = {}  # only changes are reported, because each report causes another snapshot

    @contextlib.contextmanager
    def reading(self, source: str) -> Iterator[None]:
        """Turn an exception of the block into a problem, which lasts until the block succeeds."""
        try:
            yield
        except Exception as error:
            cause = f"{type(error).__name__}: {error}"
            if self._errors.get(source) != cause:
                self._errors[source] = cause
                self._report(RaiseProblem(Kind.STATUS_INCOMPLETE, source, cause))
        else:
            if self._errors.pop(source, None):
                self._report(ClearProblem(Kind.STATUS_INCOMPLETE, source))
