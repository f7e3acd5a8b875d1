"""Turns the blocks that declare trackers into the model: scripts, files, processes and BFD sessions.

``declared`` runs before the instances are assembled, so that their ``track_…`` lists may name a tracker that stands below them,
which keepalived does not allow. ``used`` runs afterwards, and drops the scripts that no instance tracks. A block with a mistake
is reported and left out; nothing here raises.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from relevo.config.language.defaults import default_of
from relevo.config.language.evaluate import name_of
from relevo.config.language.fields import Fields
from relevo.config.language.registry import Keyword
from relevo.config.text.diagnostics import Severity
from relevo.config.text.tree import Statement
from relevo.config.trackers.bfd import BFD_INSTANCES, NEIGHBOUR, sessions
from relevo.config.trackers.keywords import (
    COMMAND,
    DELAY,
    FILE,
    FORK_DELAY,
    FULL_COMMAND,
    INIT_FILE,
    MATCH,
    QUORUM,
    QUORUM_MAX,
    SCRIPT,
    SCRIPTS,
    TERMINATE_DELAY,
    TIMEOUT,
    TRACKED_FILES,
    TRACKED_PROCESSES,
    USER,
    InitFile,
    Weight,
)
from relevo.model import ParameterMatch, TrackerKind, Trackers, TrackFile, TrackProcess, VrrpInstance, VrrpScript
from relevo.model.bfd import BfdSession
from relevo.model.trackers import MAX_QUORUM


class Declared(msgspec.Struct, frozen=True):
    """The usable trackers of a file, each with its block and the weight of its own.

    ``order`` has the position in the file of each top-level statement, by identity.
    """

    trackers: Trackers
    sessions: tuple[BfdSession, ...]
    blocks: dict[TrackerKind, dict[str, Fields]]
    weights: dict[TrackerKind, dict[str, Weight]]
    order: dict[int, int]

    def follows(self, kind: TrackerKind, name: str, user: Statement) -> bool:
        """Whether a tracker is declared below the top-level statement ``user``."""
        return self.order[id(self.blocks[kind][name].cursor.statement)] > self.order[id(user)]


def declared(root: Fields) -> Declared:
    """Return the trackers of a file. Of two of one kind and name the first is used."""
    bfd_blocks = _usable(root, BFD_INSTANCES, NEIGHBOUR)
    bfd_sessions = sessions(bfd_blocks)
    blocks = {
        TrackerKind.SCRIPT: _usable(root, SCRIPTS, SCRIPT),
        TrackerKind.FILE: _usable(root, TRACKED_FILES, FILE),
        TrackerKind.PROCESS: _usable(root, TRACKED_PROCESSES, COMMAND),
        TrackerKind.BFD: {session.name: bfd_blocks[session.name] for session in bfd_sessions},
    }
    statements = root.cursor.statement.block or []
    return Declared(
        trackers=Trackers(
            scripts=tuple(_script(name, fields) for name, fields in blocks[TrackerKind.SCRIPT].items()),
            files=tuple(_file(name, fields) for name, fields in blocks[TrackerKind.FILE].items()),
            processes=tuple(_process(name, fields) for name, fields in blocks[TrackerKind.PROCESS].items()),
        ),
        sessions=bfd_sessions,
        blocks=blocks,
        weights={
            kind: {name: fields.effective(fields.block.table["weight"]) for name, fields in named.items()}
            for kind, named in blocks.items()
        },
        # A file without trackers never asks, and may have ten thousand statements.
        order={id(statement): index for index, statement in enumerate(statements)} if any(blocks.values()) else {},
    )


def _usable(root: Fields, row: Keyword[Any], needed: Keyword[Any]) -> dict[str, Fields]:
    """Return the blocks of one kind, by name, that have the keyword ``needed``; report the others."""
    usable: dict[str, Fields] = {}
    for fields in root.given(row, ()):
        name = name_of(fields)
        if name in usable:
            fields.report(Severity.ERROR, "name", f"{row.key} '{name}' is there already: left out", "rename one of the two")
        elif fields.given(needed) is None:
            message = f"{row.key} '{name}' has no {needed.name}: left out"
            fields.report(Severity.ERROR, "name", message, f"write {needed.name} …")
        else:
            usable[name] = fields
    return usable


def _script(name: str, fields: Fields) -> VrrpScript:
    script = fields.given(SCRIPT)
    assert script is not None  # ``_usable`` has seen to that
    user, group = fields.given(USER, ("", ""))
    tracker = fields.into(VrrpScript, name=name, script=msgspec.structs.replace(script, user=user, group=group))
    return msgspec.structs.replace(tracker, timeout_s=fields.given(TIMEOUT, tracker.interval_s))  # by default until the next run


def _file(name: str, fields: Fields) -> TrackFile:
    init: InitFile | None = fields.given(INIT_FILE)
    if init is None:
        return fields.into(TrackFile, name=name)
    return fields.into(TrackFile, name=name, init_value=init.value, init_overwrite=init.overwrite)


def _process(name: str, fields: Fields) -> TrackProcess:
    command = fields.given(COMMAND)
    assert command is not None
    match = fields.given(MATCH, ParameterMatch.EXACT if command.parameters else ParameterMatch.ANY)
    most = fields.effective(QUORUM_MAX)
    least = fields.given(QUORUM, min(default_of(fields.block, QUORUM), most))  # with "quorum_max 0" alone none may run
    if least > most:
        message = f"quorum {least} is above quorum_max {most}: quorum_max is left out"
        fields.report(Severity.ERROR, QUORUM_MAX.key, message, "write a range that can be met")
        most = MAX_QUORUM
    delays = {}
    if DELAY.key in fields:  # it stands for each of the two that has no line of its own
        delays = {row.target: fields[DELAY.key] for row in (FORK_DELAY, TERMINATE_DELAY) if row.key not in fields}
    return fields.into(
        TrackProcess,
        name=name,
        process=command.name,
        parameters=command.parameters,
        match=match,
        # The short name of a process has no parameters to compare.
        full_command=fields.effective(FULL_COMMAND) or match is not ParameterMatch.ANY,
        quorum=least,
        quorum_max=most,
        **delays,
    )


def used(declared: Declared, instances: Iterable[VrrpInstance]) -> Trackers:
    """Return the declared trackers without the scripts that nothing tracks: keepalived does not run them either."""
    tracked = {source.name for instance in instances for source in instance.tracked if source.kind is TrackerKind.SCRIPT}
    for name, fields in declared.blocks[TrackerKind.SCRIPT].items():
        if name not in tracked:
            message = f"vrrp_script '{name}' is not used: it does not run"
            fields.report(Severity.WARNING, "name", message, f"write track_script {{ {name} }}, or remove the block")
    scripts = tuple(script for script in declared.trackers.scripts if script.name in tracked)
    return msgspec.structs.replace(declared.trackers, scripts=scripts)
