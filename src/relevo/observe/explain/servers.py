"""Explains a real server: in sentences for ``relevo explain``, and in a word or a remark for the rows of tables.

Three things decide whether a server gets connections, and the sentences follow their order:

    an administrator's order    Drained by anna, 12 min 0 s ago: disk swap.
    the data plane              The data plane gives it weight 0; the file says 2. It has 14 connections.
    its checks                  TCP_CHECK 10.0.0.4:80 succeeded 1.2 s ago: ok.
"""

from __future__ import annotations

from collections.abc import Iterator

from relevo.model.reason import Reason, Why
from relevo.observe.certificates import date
from relevo.observe.explain.sentence import Sentence, span
from relevo.observe.snapshot import CheckSnapshot, ServerSnapshot


def server(real: ServerSnapshot, now: float) -> Iterator[Sentence]:
    """Explain the state of a real server."""
    yield Sentence("{state} for {time}.", state="UP" if real.up else "DOWN", time=span(now - real.since_at))
    if real.source:
        yield Sentence("It is not in the file, but comes from {source}.", source=real.source)
    if real.sorry:
        yield Sentence("It is the sorry server: it answers while the quorum is missing.")
    if real.order:
        yield _order(real, now)
    if real.ordered_at is not None:
        yield Sentence("It stays so, whatever its checks say; relevo server … ready ends that.")
    if real.kept:
        yield Sentence("Its checks fail, but it stays: too many others do (max_unavailable).")
    if real.grows:
        yield Sentence("It came back lately, and its weight grows (slow_start).")
    if real.unused and not is_ordered_out(real):
        yield Sentence("It gets no new connections: {reason}.", reason=real.unused)
    if real.in_plane:
        yield Sentence(
            "The data plane gives it weight {weight}; the file says {declared}. It has {active} connections.",
            weight=real.weight,
            declared=real.declared_weight,
            active=real.active,
        )
    elif not real.unused:
        yield Sentence("It is not in the data plane, and gets no connections.")
    yield from (_check(check, now) for check in real.checks)
    yield from _certificates(real)


def _certificates(real: ServerSnapshot) -> Iterator[Sentence]:
    """Name each certificate once, however many checks have met it."""
    for certificate in dict.fromkeys(check.certificate for check in real.checks if check.certificate is not None):
        begins, ends = date(certificate.begins_at), date(certificate.ends_at)
        yield Sentence(
            "Its certificate for {name} is valid from {begins} to {ends}.", name=certificate.name, begins=begins, ends=ends
        )


def _order(real: ServerSnapshot, now: float) -> Sentence:
    """Say who ordered what a server does, when, and why if a reason was given. Former releases kept only the order."""
    if real.ordered_at is None:
        return Sentence("An administrator said {order} (relevo server), whatever its checks say.", order=real.order)
    reason = f": {real.order_reason}" if real.order_reason else ""
    values = {"who": real.ordered_by, "time": span(now - real.ordered_at), "reason": reason}
    match real.order:
        case "drain":
            return Sentence("Drained by {who}, {time} ago{reason}.", **values)
        case "maint":
            return Sentence("Taken out of service by {who}, {time} ago{reason}.", **values)
    return Sentence("Given {order} by {who}, {time} ago{reason}.", order=real.order, **values)


def _check(check: CheckSnapshot, now: float) -> Sentence:
    if check.is_hindered:
        return Sentence(
            "{kind} {target} was {result}. Its verdict stays.", kind=check.kind, target=check.target, result=check.why
        )
    if check.last_at is None:
        return Sentence("{kind} has not run yet.", kind=check.kind)
    result = check.why or check.last_result
    values = {"kind": check.kind, "target": check.target, "result": result, "time": span(now - check.last_at)}
    if check.up and not check.failures:  # while it retries, a check is up though its last probe has failed
        return Sentence("{kind} {target} succeeded {time} ago: {result}.", **values)
    return Sentence(
        "{kind} {target} fails, {failures} times in a row, last {time} ago: {result}.", failures=check.failures, **values
    )


# -- for the rows of tables ----------------------------------------------------------------------------------------------


def state_of_server(real: ServerSnapshot) -> str:
    """Return the state of a real server in a word: what an administrator said comes before its checks."""
    if real.order in ("drain", "maint"):  # a weight is an order too, and no state
        return real.order.upper()
    if real.sorry or real.kept:
        return "SORRY" if real.sorry else "KEPT"
    return "UP" if real.up else "DOWN"


def worst_check(real: ServerSnapshot) -> Reason | None:
    """Return the last result of a failing check, else of the first check; ``None`` if no check has a result."""
    checks = (check for check in real.checks if check.last_result)
    worst = min(checks, key=lambda check: check.up, default=None)
    return None if worst is None else Reason(Why.OF, (worst.kind, worst.why or worst.last_result))


def remarks(real: ServerSnapshot, now: float) -> list[Reason | str]:
    """Return what a table says of a server besides its checks: who gave an order, and why it is not used."""
    candidates = (ordered(real, now), "" if is_ordered_out(real) else real.unused)
    return [remark for remark in candidates if remark]


def why_idle(real: ServerSnapshot, now: float) -> Reason | str:
    """Say why a server gets no new connections, as a part of a line."""
    if is_ordered_out(real):
        return ordered(real, now)
    if real.unused:
        return real.unused
    failed = next((check for check in real.checks if not check.up), None)
    if failed is None:  # a daemon of a former release does not say why
        return ordered(real, now) or "weight 0"
    return Reason(Why.OF, (failed.kind, failed.why or failed.last_result or "-"))


def ordered(real: ServerSnapshot, now: float) -> str:
    """Say what an administrator ordered, as a part of a line: ``drained by anna, 12 min ago: disk swap``."""
    if real.ordered_at is None:
        return real.order
    text = str(_order(real, now)).removesuffix(".")
    return text[:1].lower() + text[1:]


def is_ordered_out(real: ServerSnapshot) -> bool:
    """Whether an administrator's order keeps new connections from a server."""
    return real.order in ("drain", "maint", "weight 0")
