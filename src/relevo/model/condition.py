"""What is wrong, as long as it lasts. Status, health, metrics, dashboard, events, alerts and other directors all show these.

    CRITICAL VI_1 may have two masters: 192.0.2.2 is master too, for 12 s
    level    subject, and kind          why                      since_at
      relevo explain VI_1    # let VRRP pass every firewall and switch between them
      ask                      advice

Critical is what clients feel, and nothing else: exit statuses, alerts and the status of ``/health`` follow from the level, and
wake somebody at night.

A condition has one of two origins. What the state of the node shows, ``observe.health`` reads from the snapshot. All the rest is
held by whoever finds it out (``fsm.reporting.Hold``), and kept in the supervisor's ``node.problem_registry``.
"""

from __future__ import annotations

import msgspec
from msgspec import UNSET, UnsetType

from relevo.model.problems import Kind, Level
from relevo.model.reason import Reason, Why, in_words


class Condition(msgspec.Struct, frozen=True, kw_only=True):
    """Something that is not as configured."""

    level: Level
    """Critical if clients feel it."""
    kind: Kind
    """What is wrong."""
    subject: str
    """With what: an instance, a virtual server, a file, a keyword."""
    reason: str = ""
    """Why, in words for people."""
    why: Reason | UnsetType = UNSET
    """The reason as a value."""
    since_at: float | None = None
    """Since when; ``None`` if nobody knows."""
    ask: str = ""
    """The command that says more."""
    advice: str = ""
    """What to do about it, in words for people."""
    others: tuple[str, ...] = ()
    """Further subjects that have the same condition by the same cause."""

    @classmethod
    def of(
        cls,
        level: Level,
        kind: Kind,
        subject: str,
        why: Reason | str | None = None,
        *,
        since_at: float | None = None,
        ask: str = "",
    ) -> Condition:
        """Return a condition with its reason both as a value and in words. A text is somebody else's words."""
        value = in_words(why) if isinstance(why, str) else why or UNSET
        reason = str(why or "")
        return cls(
            level=level, kind=kind, subject=subject, reason=reason, why=value, since_at=since_at, ask=ask, advice=kind.advice
        )

    @property
    def subjects(self) -> tuple[str, ...]:
        """Everything that has it."""
        return (self.subject, *self.others)

    @property
    def predicate(self) -> Reason:
        """What follows the subject in a sentence: what is the matter, with how many, and why."""
        matter = Reason(self.kind.value)
        if self.others:
            matter = Reason(Why.IN_ALL, (matter, str(len(self.subjects))))
        return Reason(Why.OF, (matter, self.why or self.reason)) if self.reason else matter

    @property
    def sentence(self) -> Reason:
        """The whole of it."""
        return Reason(Why.WHO, (self.subject, self.predicate))

    def __str__(self) -> str:
        return str(self.sentence)
