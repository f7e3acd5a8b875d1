"""Predicts the client impact of a configuration change: certain, none, or unknown from this node.

The operations of a reload (``reload.steps``) cover only local actions. They do not show how peers and real servers react, and
most settings cause no operation. Each changed setting is therefore assessed by a rule; without a rule, its impact is unknown:

    happens     [192.0.2.80]:tcp:80 10.0.0.1:80 HTTP_GET: trial check failed (status: 500): the server will be out of …
    harmless    global_defs mail recipients: clients are not affected
    not known   VI_1 advert_interval_s: advert_int must match on all nodes; a mismatch can cause split brain
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import msgspec

from relevo.model import RealServer
from relevo.model.reason import Reason, ReasonKind
from relevo.model.reload import Consequence, Impact, Step, StepAction, changed_fields
from relevo.reload.impact import checks
from relevo.reload.impact.change import Change, ReloadContext, Rule, unknown_impact
from relevo.reload.impact.routers import removed_vips
from relevo.reload.impact.rules import FILE_RULES, RULES, rule_for


def settings_impact(context: ReloadContext) -> Iterator[Consequence]:
    for rule, change in _changes(context.previous, context.new, "", ()):
        yield from rule(change, context)
    if vips := removed_vips(context.previous, context.new):  # also on a backup, where no operation shows it
        yield Consequence(Impact.HAPPENS, tuple(vips), Reason(ReasonKind.VIPS_REMOVED))


def file_impact(purpose: str, path: str, context: ReloadContext) -> Iterable[Consequence]:
    """Return the consequences of changed content in a file that the configuration refers to."""
    return FILE_RULES.get(purpose, unknown_impact)(Change(path, None, None, ()), context)


def merge_consequences(consequences: Iterable[Consequence], steps: Sequence[Step]) -> list[Consequence]:
    """Merge identical consequences and sort them, most severe first. ``steps`` are the operations of the same reload."""
    operations_break = any(step.breaks for step in steps)
    subjects: dict[tuple[Impact, Reason], dict[str, None]] = {}
    for consequence in consequences:
        # A disruptive operation cannot be attributed to one setting: a weight change may cause loss of quorum.
        if not (operations_break and consequence.why.kind == ReasonKind.CONNECTIONS_STAY):
            subjects.setdefault((consequence.certainty, consequence.why), {}).update(dict.fromkeys(consequence.subjects))
    # Individually harmless settings, such as a lower quorum, may end an outage. Loss of quorum has its own disruptive step.
    gaining = dict.fromkeys(step.name for step in steps if step.do is StepAction.CHANGE_QUORUM and not step.breaks)
    if gaining and all(impact is Impact.HARMLESS for impact, _ in subjects):
        subjects[Impact.HAPPENS, Reason(ReasonKind.QUORUM_RETURNS)] = gaining
    # Individually harmless settings, such as a new check with ``alpha``, may remove a server that has just got a connection.
    leaving = dict.fromkeys(step.name for step in steps if step.do is StepAction.DELETE_SERVER)
    if leaving and all(impact is Impact.HARMLESS for impact, _ in subjects):
        subjects[Impact.HAPPENS, Reason(ReasonKind.SERVER_LEAVES)] = leaving
    merged = (Consequence(impact, tuple(names), reason) for (impact, reason), names in subjects.items())
    return sorted(merged, key=lambda consequence: list(Impact).index(consequence.certainty))


def _changes(before: Any, after: Any, subject: str, within: tuple[msgspec.Struct, ...]) -> Iterator[tuple[Rule, Change]]:
    """Yield the settings in which two declarations differ, each with its rule."""
    within = (*within, after)
    changed = changed_fields(before, after)
    for field in filter(changed.__contains__, after.__struct_fields__):
        for name, previous, new in _pairs(before, after, field):
            full_name = f"{subject} {name}".lstrip()
            if type(previous) is type(new) and type(new) in RULES:
                yield from _changes(previous, new, full_name, within)
            else:
                yield rule_for(type(after), field), Change(full_name, previous, new, within)


def _pairs(before: Any, after: Any, field: str) -> Iterator[tuple[str, Any, Any]]:
    """Yield a field's old and new value; for a list of blocks, yield those that differ, matched as in a reload."""
    previous, new = _declarations(before, field), _declarations(after, field)
    if previous is None or new is None:
        key = after.__struct_encode_fields__[after.__struct_fields__.index(field)]
        yield key, getattr(before, field), getattr(after, field)
    else:
        yield from ((name, previous.get(name), new.get(name)) for name in previous | new if previous.get(name) != new.get(name))


def _declarations(owner: Any, field: str) -> dict[str, Any] | None:
    match field:
        case "vrrp_instances" | "sync_groups" | "virtual_servers":
            return {declaration.name: declaration for declaration in getattr(owner, field)}
        case "real_servers":
            return {str(server.endpoint): server for server in owner.real_servers}
        case "checks" if isinstance(owner, RealServer):
            return checks.by_name(owner)
    return None
