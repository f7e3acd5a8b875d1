"""The impact of added or changed health checks, for ``relevo plan``.

The configuration does not show whether a server will pass a new check, so the check is run once before the reload:

    changed_checks   finds the checks whose previous results no longer apply
    to_ask           selects those that may be run; the caller runs them, because this module does no I/O
    answered         derives the impact on each server and its service from the results
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from typing import Final, NamedTuple

from relevo.fsm.check import Failure, Result
from relevo.model import Check, Configuration, Endpoint, HttpCheck, RealServer, VirtualServer
from relevo.model.checks import AgentCheck, AskedCheck, MiscCheck
from relevo.model.diff import check_names
from relevo.model.plan import Certainty, Consequence
from relevo.model.reason import Reason, Why
from relevo.observe.reload_impact.change import Change, Situation

MAX_ASKED: Final = 64
"""Maximum number of concurrent trial checks. Editing a template can change 10,000 checks, and a plan must not cause a flood."""


class ChangedCheck(NamedTuple):
    """A check that was added or changed."""

    service: VirtualServer
    server: RealServer
    check: Check


def changed_checks(former: Configuration, new: Configuration, *, other_tls_files: bool) -> list[ChangedCheck]:
    """Return the checks whose previous results will not apply after a reload."""
    former_checks = {
        (service.name, server.endpoint): server.checks for service in former.virtual_servers for server in service.real_servers
    }
    other_tls = other_tls_files or former.tls != new.tls
    return [
        ChangedCheck(service, server, check)
        for service in new.virtual_servers
        for server in service.real_servers
        for check in server.checks
        if check not in former_checks.get((service.name, server.endpoint), ())
        or (other_tls and isinstance(check, HttpCheck) and check.tls)
    ]


def to_ask(changed: list[ChangedCheck]) -> tuple[AskedCheck, ...]:
    """Return the checks to run. Scripts are excluded, because a dry run must not execute anything on this node."""
    harmless = (check for _, _, check in changed if isinstance(check, AskedCheck))
    return tuple(dict.fromkeys(harmless))[:MAX_ASKED]  # services that share a server may have the same check


def answered(
    changed: list[ChangedCheck], answers: Mapping[Check, Result | None], down: Collection[tuple[str, Endpoint]] = ()
) -> Iterator[Consequence]:
    """Yield the impact of the trial results. A check missing from ``answers`` was not run; ``None`` means that it timed out.

    ``down`` lists the servers that are currently down, each with its service name; a server without a port has port 0.
    """
    failing: defaultdict[str, set[Endpoint]] = defaultdict(set)  # by service; a server that fails two checks counts once
    for service, server, check in changed:
        certainty, why = _meaning(check, answers)
        if why.kind == Why.CHECK_PASSES and (service.name, server.endpoint) in down:
            certainty, why = Certainty.HAPPENS, Reason(Why.CHECK_PASSES_AGAIN)
        yield Consequence(certainty, (f"{service.name} {server.endpoint} {check.name}",), why)
        if why.kind == Why.CHECK_FAILS:
            failing[service.name].add(server.endpoint)
    services = {service.name: service for service, _, _ in changed}
    for name, service in services.items():
        if len(failing[name]) == len(service.real_servers):
            yield Consequence(Certainty.HAPPENS, (name,), Reason(Why.ALL_FAIL))


def _meaning(check: Check, answers: Mapping[Check, Result | None]) -> tuple[Certainty, Reason]:
    """Return whether the reload takes a server out because of this check, and why."""
    if check not in answers:
        return Certainty.NOT_KNOWN, Reason(Why.SCRIPT_NOT_RUN if isinstance(check, MiscCheck) else Why.NOT_ASKED)
    result = answers[check]
    if result is None:
        return Certainty.NOT_KNOWN, Reason(Why.STILL_WAITS)
    if isinstance(check, AgentCheck) and result.failure is not Failure.AGENT:  # may set the weight; no reply changes nothing
        return Certainty.NOT_KNOWN, Reason(Why.AGENT_ANSWERED, (result.reason or result.detail,))
    if result.reason is None:
        return Certainty.HARMLESS, Reason(Why.CHECK_PASSES)
    if result.local:  # the reload may provide the missing source address or ping privilege
        return Certainty.NOT_KNOWN, Reason(Why.CANNOT_ASK, (result.reason,))
    return Certainty.HAPPENS, Reason(Why.CHECK_FAILS, (result.reason,))


def asked(_change: Change, _situation: Situation) -> list[Consequence]:
    """Rule for a changed check setting. It yields nothing, because ``answered`` assesses the check as a whole."""
    return []


def comes_or_goes(change: Change, _: Situation) -> list[Consequence]:
    """Rule for a removed check. An added check gets a trial run instead."""
    return change.means(Certainty.NOT_KNOWN, Why.UNCHECKED) if change.after is None else []


def by_name(server: RealServer) -> dict[str, Check]:
    """Return the checks of a server by the names under which a reload pairs them: ``HTTP_GET``, ``HTTP_GET 2``."""
    return {f"{kind} {number + 1}" if number else kind: check for (kind, number), check in check_names(server)}
