"""Decides what happens to each file of one peer.

Invariants:

1. A text is replaced or deleted without the operator's consent only if it was distributed, or if this node has had it since the
   last distribution.
2. A file that is recorded as specific to a node is never changed.
"""

from __future__ import annotations

import enum
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from relevo.api.schema import SharedFile
from relevo.cli.reload.distribution.permissions import Permissions


class Record(msgspec.Struct, frozen=True):
    """What the last successful command left on a node."""

    shared: dict[str, str] = {}
    """The digest of each file that was distributed, by path."""
    specific: list[str] = []
    """The files in which the nodes were allowed to differ."""


class PeerFile(NamedTuple):
    sha256: str = ""
    """Empty if the file does not exist."""
    digest: str = ""
    """The digest of its text, as in ``SharedFile``."""
    permissions: Permissions | None = None


class Action(enum.Enum):
    IGNORE = "ignore"
    """The file is not part of this node's configuration."""
    EQUAL = "equal"
    SPECIFIC = "specific"
    UNKNOWN = "unknown"
    """The file is specific to the peer or was edited there, and the nodes differ. Only ``--force`` replaces it."""
    WRITE = "write"
    DELETE = "delete"


class Selection(NamedTuple):
    file: SharedFile
    theirs: PeerFile
    action: Action
    loses_edit: bool = False


def select_all(
    files: Sequence[SharedFile], theirs: Sequence[PeerFile], record: Record, *, runs_same_settings: bool
) -> list[Selection]:
    """``runs_same_settings`` shows that whatever differs between the loaded files is specific to a node.

    That does not hold if the peer owes its settings to a file that this node no longer loads, as after a rename.
    """
    pairs = list(zip(files, theirs, strict=True))
    selections = [_select(*pair, record, runs_same_settings=runs_same_settings) for pair in pairs]
    if any(each.action is Action.DELETE and not each.file.running for each in selections):
        return [_select(*pair, record, runs_same_settings=False) for pair in pairs]
    return selections


def _select(file: SharedFile, theirs: PeerFile, record: Record, *, runs_same_settings: bool) -> Selection:
    if file.new and theirs.digest == file.new:
        return Selection(file, theirs, Action.EQUAL)
    if file.path in record.specific:
        return Selection(file, theirs, Action.SPECIFIC if file.new else Action.IGNORE)
    if _was_reverted(file, theirs, record):
        return Selection(file, theirs, Action.WRITE if file.new else Action.DELETE, loses_edit=True)
    if not file.new:
        return _select_removed(file, theirs, record)
    if not theirs.sha256:
        return _select_missing(file, theirs, record, runs_same_settings=runs_same_settings)
    return _select_different(file, theirs, record, runs_same_settings=runs_same_settings)


def _select_removed(file: SharedFile, theirs: PeerFile, record: Record) -> Selection:
    if not theirs.sha256:
        return Selection(file, theirs, Action.IGNORE)
    if _is_recent(file, theirs, record) or theirs.digest in file.history:
        return Selection(file, theirs, Action.DELETE)
    if file.running or file.path in record.shared:
        return Selection(file, theirs, Action.DELETE, loses_edit=True)
    return Selection(file, theirs, Action.IGNORE)  # the peer has its own file with the name of one that is long gone


def _select_missing(file: SharedFile, theirs: PeerFile, record: Record, *, runs_same_settings: bool) -> Selection:
    if file.path in record.shared:  # it was deleted on the peer
        return Selection(file, theirs, Action.WRITE, loses_edit=True)
    if file.running and runs_same_settings:
        return Selection(file, theirs, Action.SPECIFIC)
    if file.running and file.is_original:
        return Selection(file, theirs, Action.UNKNOWN)
    return Selection(file, theirs, Action.WRITE)


def _select_different(file: SharedFile, theirs: PeerFile, record: Record, *, runs_same_settings: bool) -> Selection:
    if _is_recent(file, theirs, record):
        return Selection(file, theirs, Action.WRITE)
    may_be_specific = not file.is_main and file.new == file.running and file.path not in record.shared
    if may_be_specific and runs_same_settings:
        return Selection(file, theirs, Action.SPECIFIC)
    if theirs.digest in file.history:
        return Selection(file, theirs, Action.WRITE)
    if may_be_specific:
        return Selection(file, theirs, Action.UNKNOWN)
    return Selection(file, theirs, Action.WRITE, loses_edit=True)


def _was_reverted(file: SharedFile, theirs: PeerFile, record: Record) -> bool:
    """Whether the peer has replaced the distributed text with an older one. That is an edit, although this node knows it."""
    distributed = record.shared.get(file.path, "")
    if distributed not in file.history:
        return False
    return theirs.digest in file.history[: file.history.index(distributed)]


def _is_recent(file: SharedFile, theirs: PeerFile, record: Record) -> bool:
    """Whether the peer has the distributed text, or one of this node's last configurations."""
    known = {record.shared.get(file.path), file.running, *file.earlier} - {""}
    return theirs.digest in known


def record_after(selections: list[Selection], previous: Record) -> Record:
    """Return a node's record after these selections have been installed and verified."""
    shared, specific = dict(previous.shared), set(previous.specific)
    for file, _, action, _ in selections:
        if action in (Action.EQUAL, Action.WRITE):
            shared[file.path] = file.new
            specific.discard(file.path)
        elif action is Action.SPECIFIC:
            shared.pop(file.path, None)
            specific.add(file.path)
        elif not file.new:
            shared.pop(file.path, None)
    return Record(shared, sorted(specific))
