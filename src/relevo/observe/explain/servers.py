"""Explains a real server.

Three things determine whether a server receives connections. The sentences follow this order:

    override      It was drained by anna, 12 min 0 s ago: disk swap.
    data plane    Its weight in the data plane is 0 (configured: 2). Active connections: 14.
    checks        TCP_CHECK 10.0.0.4:80 succeeded 1.2 s ago: ok.
"""

from __future__ import annotations

from collections.abc import Iterator

from relevo.model.reason import Reason, ReasonKind
from relevo.model.server_states import ServerRole, ServerStatus
from relevo.model.snapshot import CheckSnapshot, ServerSnapshot
from relevo.observe.certificates import format_date
from relevo.observe.explain.sentence import Sentence
from relevo.observe.server_remarks import describe_override, is_stopped
from relevo.observe.wording import format_duration, format_milliseconds


def server(real: ServerSnapshot, now: float) -> Iterator[Sentence]:
    yield _state(real, now)
    if real.source:
        yield Sentence("It was discovered through {source}.", source=real.source)
    yield from _role(real)
    if real.overridden_at is not None:
        yield Sentence("It was {override}.", override=describe_override(real, now))
        yield Sentence("To clear this override, run relevo server … ready.")
    elif real.override:
        yield Sentence("It is set to {order} by relevo server.", order=real.override)
    if real.last_node:
        yield Sentence("It is desynced, but stays in service because no other server can serve.")
    elif real.fail_open:
        yield Sentence("Its checks fail, but it stays in service because too many other servers are down (max_unavailable).")
    if real.grows:
        yield Sentence("It recovered recently, and its weight is ramping up (slow_start).")
    if real.unused and not is_stopped(real):
        yield Sentence("It receives no new connections: {reason}.", reason=real.unused)
    if real.in_plane:
        yield Sentence(
            "Its weight in the data plane is {weight} (configured: {declared}). Active connections: {active}.",
            weight=real.weight,
            declared=real.declared_weight,
            active=real.established,
        )
    elif not real.unused:
        yield Sentence("It is not in the data plane and receives no connections.")
    if real.half_open:
        yield Sentence("Half-open connections: {count}.", count=real.half_open)
    if real.handshakes is not None and (real.handshakes.failed or real.handshakes.refused):
        yield Sentence(
            "TCP handshakes: {succeeded} succeeded, {failed} failed, {refused} refused.",
            succeeded=real.handshakes.succeeded,
            failed=real.handshakes.failed,
            refused=real.handshakes.refused,
        )
    yield from _check_statistics(real)
    yield from (_check(check, now) for check in real.checks)
    yield from _certificates(real)


def _role(real: ServerSnapshot) -> Iterator[Sentence]:
    match real.role:
        case ServerRole.SORRY:
            yield Sentence("It is the sorry server, which receives traffic while the virtual server has no quorum.")
        case ServerRole.WRITER:
            yield Sentence("It is the writer, and keeps its sessions until it reports another role or is replaced.")
        case ServerRole.BACKUP:
            yield Sentence("It is a backup server, which receives traffic after the primary servers have failed.")
        case ServerRole.REPLICA:
            yield Sentence("It has another role than its checks require, so they are expected to fail.")


def _state(real: ServerSnapshot, now: float) -> Sentence:
    since_at = real.overridden_at if real.is_disabled else real.since_at
    if since_at is None or real.state in (ServerStatus.KEPT, ServerStatus.SORRY):  # the snapshot has no time for these
        return Sentence("{state}.", state=real.state)
    return Sentence("{state} for {time}.", state=real.display_state, time=format_duration(now - since_at))


def _check_statistics(real: ServerSnapshot) -> Iterator[Sentence]:
    if real.failed_checks or real.state_changes:
        yield Sentence(
            "Failed checks: {failed}. State changes: {changes}. Total downtime: {time}.",
            failed=real.failed_checks,
            changes=real.state_changes,
            time=format_duration(real.downtime_s),
        )
    if real.check_duration_s is not None:
        yield Sentence("Its last health check took {time}.", time=format_milliseconds(real.check_duration_s))


def _certificates(real: ServerSnapshot) -> Iterator[Sentence]:
    """Describe each certificate once, even if several checks received it."""
    for certificate in dict.fromkeys(check.certificate for check in real.checks if check.certificate is not None):
        begins, ends = format_date(certificate.begins_at), format_date(certificate.ends_at)
        yield Sentence(
            "Its certificate for {name} is valid from {begins} to {ends}.", name=certificate.name, begins=begins, ends=ends
        )


def _check(check: CheckSnapshot, now: float) -> Sentence:
    if check.cannot_run:
        return Sentence(
            "{kind} {target} was {result}. Its previous status still applies.",
            kind=check.kind,
            target=check.target,
            result=check.why,
        )
    if check.last_at is None:
        return Sentence("{kind} has not run yet.", kind=check.kind)
    result = check.why or check.last_result
    values = {"kind": check.kind, "target": check.target, "result": result, "time": format_duration(now - check.last_at)}
    is_rising = isinstance(result, Reason) and result.kind == ReasonKind.CHECK_RISING
    if is_rising or (check.up and not check.failures):  # ``up`` lags behind the last probe during ``rise`` and retries
        return Sentence("{kind} {target} succeeded {time} ago: {result}.", **values)
    return Sentence(
        "{kind} {target} failed {time} ago: {result}. Consecutive failures: {failures}.", failures=check.failures, **values
    )


# -- short forms for table rows ------------------------------------------------------------------------------------------
