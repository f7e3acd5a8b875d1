"""The impact of added or changed health checks, for ``relevo plan``.

The configuration does not show whether a server will pass a new check, so the check is run once before the reload:

    changed_checks   finds the checks whose previous results no longer apply
    select_trials    selects those that may be run; the caller runs them, because this module does no I/O
    trial_impact     derives the impact on each server and its service from the results
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from relevo.fsm.check import Result
from relevo.model import Check, Configuration, Endpoint, RealServer, VirtualServer
from relevo.model.checks import AgentCheck, MiscCheck, ProbeCheck, TlsCheck
from relevo.model.reason import Reason, ReasonKind
from relevo.model.reload import CheckName, Consequence, Impact, check_names
from relevo.model.server_states import Failure
from relevo.reload.impact.change import Change, ReloadContext

MAX_TRIALS: Final = 64
"""Maximum number of concurrent trial checks. Editing a template can change 10,000 checks, and a plan must not cause a flood."""


class ChangedCheck(NamedTuple):
    service: VirtualServer
    server: RealServer
    check: Check


def uses_changed_file(check: Check, *, other_tls: bool, paths: Collection[str] = ()) -> bool:
    if other_tls and isinstance(check, TlsCheck) and check.tls:
        return True
    return any(secret.file in paths for secret in check.secrets)


def changed_checks(
    previous: Configuration, new: Configuration, *, other_tls_files: bool, changed_files: Collection[str] = ()
) -> list[ChangedCheck]:
    """Return the checks whose previous results will not apply after a reload.

    A server with two blocks has all its checks in the list, or none: only the results of both blocks show whether it would fail.
    """
    previous_checks = {
        (service.name, server.endpoint): server.checks for service in previous.virtual_servers for server in service.real_servers
    }
    other_tls = other_tls_files or previous.tls != new.tls
    changed = []
    for service in new.virtual_servers:
        for server in service.real_servers:
            checks = [
                check
                for check in server.checks
                if check not in previous_checks.get((service.name, server.endpoint), ())
                or uses_changed_file(check, other_tls=other_tls, paths=changed_files)
            ]
            if checks and server.backup_block is not None:
                checks = list(server.checks)
            changed += [ChangedCheck(service, server, check) for check in checks]
    return changed


def select_trials(checks: Iterable[Check]) -> tuple[ProbeCheck, ...]:
    probes = (check for check in checks if isinstance(check, ProbeCheck))
    return tuple(dict.fromkeys(probes))[:MAX_TRIALS]  # services that share a server may have the same check


def select_scripts(checks: Iterable[Check]) -> tuple[MiscCheck, ...]:
    return tuple(dict.fromkeys(check for check in checks if isinstance(check, MiscCheck)))[:MAX_TRIALS]


def trial_impact(
    changed: list[ChangedCheck], results: Mapping[Check, Result | None], down: Collection[tuple[str, Endpoint]] = ()
) -> Iterator[Consequence]:
    """Yield the impact of the trial results. A check missing from ``results`` was not run; ``None`` means that it timed out.

    ``down`` lists the servers that are currently down, each with its service name; a server without a port has port 0.
    """
    failing: defaultdict[str, set[Endpoint]] = defaultdict(set)  # by service; a server that fails two checks counts once
    passing: defaultdict[str, set[Endpoint]] = defaultdict(set)
    for service, server, check in changed:
        impact, reason = assess_in_pool(server, check, results)
        if reason.kind == ReasonKind.CHECK_PASSES and (service.name, server.endpoint) in down:
            impact, reason = Impact.HAPPENS, Reason(ReasonKind.CHECK_PASSES_AGAIN)
        if reason.kind in (ReasonKind.CHECK_PASSES, ReasonKind.CHECK_PASSES_AGAIN):
            passing[service.name].add(server.endpoint)
        elif reason.kind == ReasonKind.CHECK_FAILS:
            failing[service.name].add(server.endpoint)
            if service.single_writer and (service.name, server.endpoint) in down:
                impact, reason = Impact.HARMLESS, Reason(ReasonKind.NOT_A_WRITER, reason.values)
            elif is_other_role(results.get(check)) and (service.name, server.endpoint) in down:
                impact, reason = Impact.HARMLESS, Reason(ReasonKind.TRIAL_OTHER_ROLE, reason.values)
        yield Consequence(impact, (f"{service.name} {server.endpoint} {check.name}",), reason)
    services = {service.name: service for service, _, _ in changed}
    for name, service in services.items():
        if len(failing[name]) == len(service.real_servers):
            yield Consequence(Impact.HAPPENS, (name,), Reason(ReasonKind.ALL_FAIL))
        elif service.single_writer and len(passing[name] - failing[name]) > 1:
            yield Consequence(Impact.NOT_KNOWN, (name,), Reason(ReasonKind.SEVERAL_PASS))


def is_other_role(result: Result | None) -> bool:
    return result is not None and result.failure is Failure.WRONG_ROLE and not result.lacks_role


def assess_in_pool(server: RealServer, check: Check, results: Mapping[Check, Result | None]) -> tuple[Impact, Reason]:
    """Like ``assess``, but a failure is harmless if the pool would use the server nevertheless."""
    impact, reason = assess(check, results)
    if reason.kind != ReasonKind.CHECK_FAILS:
        return impact, reason
    result = results[check]
    if result is not None and result.is_desynced:  # it remains in service if no other server can serve
        return Impact.NOT_KNOWN, Reason(ReasonKind.TRIAL_DESYNCED, reason.values)
    if server.backup_block is not None:
        other_block = server.checks_of_block(backup=check not in server.checks_of_block(backup=True))
        if all(assess(other, results)[1].kind != ReasonKind.CHECK_FAILS for other in other_block):
            return Impact.HARMLESS, Reason(ReasonKind.TRIAL_OTHER_ROLE, reason.values)
    return impact, reason


def assess(check: Check, results: Mapping[Check, Result | None]) -> tuple[Impact, Reason]:
    """Return whether the reload takes a server out because of this check, and why."""
    if check not in results:
        return Impact.NOT_KNOWN, Reason(ReasonKind.SCRIPT_NOT_RUN if isinstance(check, MiscCheck) else ReasonKind.TRIAL_SKIPPED)
    result = results[check]
    if result is None:
        return Impact.NOT_KNOWN, Reason(ReasonKind.TRIAL_TIMED_OUT)
    if isinstance(check, AgentCheck) and result.failure is not Failure.AGENT_SAYS:  # may set the weight; no reply changes nothing
        return Impact.NOT_KNOWN, Reason(ReasonKind.AGENT_ANSWERED, (result.reason or result.detail,))
    if result.reason is None:
        return Impact.HARMLESS, Reason(ReasonKind.CHECK_PASSES)
    if result.local:  # the reload may provide the missing source address or ping privilege
        return Impact.NOT_KNOWN, Reason(ReasonKind.TRIAL_IMPOSSIBLE, (result.reason,))
    return Impact.HAPPENS, Reason(ReasonKind.CHECK_FAILS, (result.reason,))


def covered_by_trial(_change: Change, _context: ReloadContext) -> list[Consequence]:
    """Rule for a changed check setting. It yields nothing, because ``trial_impact`` assesses the check as a whole."""
    return []


def added_or_removed(change: Change, _: ReloadContext) -> list[Consequence]:
    """Rule for a removed check. An added check gets a trial run instead."""
    return change.impact(Impact.NOT_KNOWN, ReasonKind.UNCHECKED) if change.after is None else []


def by_name(server: RealServer) -> dict[str, Check]:
    """Return the checks of a server by the names under which a reload pairs them: ``HTTP_GET``, ``HTTP_GET 2``."""
    return {_label(name): check for name, check in check_names(server)}


def _label(name: CheckName) -> str:
    position = -name.number if name.is_of_backup_block else name.number + 1
    label = f"{name.kind} {position}" if position > 1 else name.kind
    return f"backup {label}" if name.is_of_backup_block else label
