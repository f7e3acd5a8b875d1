"""Short phrases about a real server, for the rows of tables and the sentences of ``explain``."""

from __future__ import annotations

from relevo.model.reason import Reason, ReasonKind
from relevo.model.server_states import ServerMode, ServerRole
from relevo.model.snapshot import ServerSnapshot
from relevo.observe.wording import format_duration


def _role_remark(real: ServerSnapshot) -> Reason | None:
    if real.role is ServerRole.WRITER:
        return Reason(ReasonKind.IS_WRITER)
    if real.role is ServerRole.BACKUP and real.gets_connections:
        return Reason(ReasonKind.IS_BACKUP)
    return None


def remarks(real: ServerSnapshot, now: float) -> list[Reason | str]:
    """Return the remarks for a server's table row: its role, its override, and why it is unused."""
    candidates = (_role_remark(real), describe_override(real, now), "" if is_stopped(real) else real.unused)
    return [remark for remark in candidates if remark]


def idle_reason(real: ServerSnapshot, now: float) -> Reason | str:
    """Return a phrase that explains why a server receives no new connections."""
    if real.unused and not is_stopped(real):
        return real.unused
    failed = min((check for check in real.checks if not check.up), key=lambda check: check.other_role, default=None)
    if failed is None:
        return describe_override(real, now) or "weight 0"
    result = Reason(ReasonKind.OF, (failed.kind, failed.why or failed.last_result or "-"))
    return Reason(ReasonKind.AND, (describe_override(real, now), result)) if is_stopped(real) else result


def describe_override(real: ServerSnapshot, now: float) -> Reason | str:
    """Return a phrase such as ``drained by anna, 12 min ago: disk swap``. An old state file has only the mode."""
    if real.overridden_at is None:
        return real.override
    values = (real.overridden_by, format_duration(now - real.overridden_at))
    match real.override:
        case ServerMode.DRAIN:
            phrase = Reason(ReasonKind.DRAINED_BY, values)
        case ServerMode.MAINT:
            phrase = Reason(ReasonKind.DISABLED_BY, values)
        case _:
            phrase = Reason(ReasonKind.SET_BY, (real.override, *values))
    return Reason(ReasonKind.OF, (phrase, real.override_reason)) if real.override_reason else phrase


def is_stopped(real: ServerSnapshot) -> bool:
    """Whether an override stops new connections to a server."""
    return real.is_disabled or real.override == "weight 0"
