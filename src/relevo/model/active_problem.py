"""Active problems, as shown in status, health, metrics, the dashboard, events and alerts, and as sent to peers.

    CRITICAL VI_1 may have two masters (split brain): 192.0.2.2 is also master, for 12 s
    level    subject and kind                         reason                    since_at
      relevo explain VI_1    # allow VRRP (IP protocol 112) between the nodes
      suggested_command        advice

Only problems that affect clients are critical: the level determines exit statuses, alerts and the status of ``/health``, and so
may page an operator.

A problem has one of two origins. ``observe.health`` derives some from the snapshot. All others are raised by the component that
detects them (``fsm.reporting.RaiseProblem``), and stored in the supervisor's ``node.problem_registry``.
"""

import msgspec
from msgspec import UNSET, UnsetType

from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import Reason, ReasonKind, text_reason
from relevo.model.subject import Owners


class Problem(msgspec.Struct, frozen=True, kw_only=True):
    """An active problem: something on the node is not working as configured."""

    level: Level
    """Severity of the problem; critical if it affects clients."""
    kind: Kind
    """Type of problem."""
    subject: str
    """Affected object, such as a VRRP instance, virtual server, file or keyword."""
    reason: str = ""
    """Human-readable cause of the problem."""
    why: Reason | UnsetType = UNSET
    """Machine-readable form of ``reason``."""
    since_at: float | None = None
    """When the problem started; ``None`` if unknown."""
    suggested_command: str = ""
    """Command that shows more detail."""
    advice: str = ""
    """Suggested remedy; may be empty."""
    others: tuple[str, ...] = ()
    """Other subjects that have the same problem with the same cause. Only the first problem of such a group lists them."""
    owners: Owners = ()
    """The objects that have the problem; empty for a problem of the whole node. The health of each owner includes the problem."""

    @classmethod
    def of(
        cls,
        level: Level,
        kind: Kind,
        subject: str,
        why: Reason | str | None = None,
        *,
        since_at: float | None = None,
        suggested_command: str = "",
        owners: Owners = (),
    ) -> "Problem":
        """Create a problem with both forms of its reason. A string is wrapped as free text."""
        value = text_reason(why) if isinstance(why, str) else why or UNSET
        reason = str(why or "")
        return cls(
            level=level,
            kind=kind,
            subject=subject,
            reason=reason,
            why=value,
            since_at=since_at,
            suggested_command=suggested_command,
            advice=kind.advice,
            owners=owners,
        )

    @property
    def subjects(self) -> tuple[str, ...]:
        return (self.subject, *self.others)

    @property
    def predicate(self) -> Reason:
        """The description that follows the subject: the kind, the number of subjects affected, and the reason."""
        description = Reason(self.kind.value)
        if self.others:
            description = Reason(ReasonKind.IN_ALL, (description, str(len(self.subjects))))
        return Reason(ReasonKind.OF, (description, self.why or self.reason)) if self.reason else description

    @property
    def sentence(self) -> Reason:
        """The full description, including the subject."""
        return Reason(ReasonKind.SUBJECT, (self.subject, self.predicate))

    def __str__(self) -> str:
        return str(self.sentence)


def process_label(name: str) -> str:
    """Return the name of a worker in messages."""
    return "VRRP process" if name == "vrrp" else f"{name} process"
