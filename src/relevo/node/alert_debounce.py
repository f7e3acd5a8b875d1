"""Which changes of conditions are worth an alert: a beginning at once, an end when the condition has stayed away.

     0 s   begins    alert: WARNING
     5 s   ends
    20 s   begins    nothing: the last alert is true again
    25 s   ends
    55 s             alert: OVER

So a condition that comes and goes makes one alert, and the last alert never says "over" of one that lasts.
"""

from __future__ import annotations

from typing import Final

from relevo.fsm.base import earliest
from relevo.model.condition import Condition
from relevo.node.problem_registry import Change, Key

ALL_CLEAR_S: Final = 30.0
"""Seconds that a condition must stay away before an alert says that it is over."""


class Alarms:
    """Holds back the ends of conditions for ``ALL_CLEAR_S``."""

    def __init__(self) -> None:
        self._ended: dict[Key, tuple[Condition, float]] = {}  # with the time at which that is told

    def follow(self, changes: list[Change], now: float) -> list[Change]:
        """Take the changes of a ledger; return those to alert now."""
        alerts = []
        for change in changes:
            condition = change.condition
            key = condition.kind, condition.subject
            if not change.begun:
                self._ended[key] = condition, now + ALL_CLEAR_S
                continue
            alerted, _ = self._ended.pop(key, (None, None))
            if alerted is None or alerted.level is not condition.level:
                alerts.append(change)
        for key, (condition, due) in list(self._ended.items()):
            if due <= now:
                del self._ended[key]
                alerts.append(Change(condition, begun=False))
        return alerts

    def deadline(self) -> float | None:
        """Return when ``follow`` must be called next."""
        return earliest(due for _, due in self._ended.values())
