"""A reload: the differences between two configurations, and the plan of its operations with their client impact.

Instances, services and trackers are identified by name. A server's checks are identified by their type and their index within
that type, so a check keeps its identity when its settings change.
"""

import enum
from collections.abc import Iterable
from functools import lru_cache
from typing import Generic, NamedTuple, Protocol, TypeVar

import msgspec

from relevo.model.checks import Check
from relevo.model.reason import Reason
from relevo.model.services import RealServer
from relevo.model.subject import Subject

# -- differences -------------------------------------------------------------------------------------------------------


class Named(Protocol):
    """A value that is identified by name across reloads."""

    @property
    def name(self) -> str: ...


T = TypeVar("T", bound=Named)


class Changes(msgspec.Struct, Generic[T], frozen=True):
    """Differences between two lists, in list order; ``changed`` contains (old, new) pairs."""

    added: tuple[T, ...]
    removed: tuple[T, ...]
    changed: tuple[tuple[T, T], ...]


def changes(before: Iterable[T], after: Iterable[T]) -> Changes[T]:
    """Compare two lists of values. If a name occurs twice in a list, the last value is used."""
    previous = {value.name: value for value in before}
    current = {value.name: value for value in after}
    return Changes(
        added=tuple(value for name, value in current.items() if name not in previous),
        removed=tuple(value for name, value in previous.items() if name not in current),
        changed=tuple((previous[name], value) for name, value in current.items() if name in previous and previous[name] != value),
    )


def changed_fields(before: msgspec.Struct, after: msgspec.Struct) -> frozenset[str]:
    """Return the names of the fields in which two values of one type differ."""
    return frozenset(name for name in after.__struct_fields__ if getattr(before, name) != getattr(after, name))


class CheckName(NamedTuple):
    """Identifies a server's check across reloads: its type keyword, and its index within that type.

    The checks of ``RealServer.backup_block`` are numbered from -1 downwards, so that an edit of one block renames no check of the
    other.
    """

    kind: str
    number: int

    @property
    def is_of_backup_block(self) -> bool:
        return self.number < 0


_name = lru_cache(CheckName)  # thousands of servers share a few check names


def check_names(server: RealServer) -> list[tuple[CheckName, Check]]:
    """Return the checks of a server with their names."""
    if server.backup_block is None:
        return _numbered(server.checks)
    of_backup_block = _numbered(server.checks_of_block(backup=True))
    renamed = [(_name(kind, -1 - number), check) for (kind, number), check in of_backup_block]
    return _numbered(server.checks_of_block(backup=False)) + renamed


def _numbered(checks: Iterable[Check]) -> list[tuple[CheckName, Check]]:
    seen: dict[str, int] = {}
    named: list[tuple[CheckName, Check]] = []
    for check in checks:
        number = seen.get(check.name, 0)
        seen[check.name] = number + 1
        named.append((_name(check.name, number), check))
    return named


# -- the plan ----------------------------------------------------------------------------------------------------------


class StepAction(enum.StrEnum):
    """Type of reload operation."""

    ADD_ADDRESS = "add address"
    REMOVE_ADDRESS = "remove address"
    ADD_ROUTE = "add route"
    REMOVE_ROUTE = "remove route"
    MAKE_INTERFACE = "make interface"
    REMOVE_INTERFACE = "remove interface"
    OPEN_SOCKET = "open socket"
    CLOSE_SOCKET = "close socket"
    CHANGE_STATE = "change state"
    CHANGE_GROUP = "change group"
    CHANGE_PRIORITY = "change priority"
    ADD_SERVICE = "add service"
    EDIT_SERVICE = "edit service"
    DELETE_SERVICE = "delete service"
    ADD_SERVER = "add server"
    EDIT_SERVER = "edit server"
    DELETE_SERVER = "delete server"
    ADD_CHECK = "add check"
    EDIT_CHECK = "edit check"
    DELETE_CHECK = "delete check"
    CHANGE_QUORUM = "change quorum"
    START_PROCESS = "start process"
    END_PROCESS = "end process"
    ADD_TRACKER = "add tracker"
    EDIT_TRACKER = "edit tracker"
    DELETE_TRACKER = "delete tracker"


class Step(msgspec.Struct, frozen=True):
    """One operation of a reload."""

    do: StepAction
    """Type of operation."""
    name: str
    """Object that the operation applies to."""
    detail: str = ""
    """Details of the change; may be empty."""
    breaks: str = ""
    """How the operation disrupts clients; empty if no disruption is known."""
    subject: Subject | None = None
    """The service or server of an operation on the data plane's table; otherwise ``None``."""
    label: str = ""
    """``name`` with the optional names of the service and server; empty if they have none."""


class Impact(enum.StrEnum):
    """Whether a change affects clients. The values are ordered from most to least severe."""

    HAPPENS = "happens"
    """The change affects clients."""
    NOT_KNOWN = "not known"
    """The impact depends on something that this node cannot observe."""
    HARMLESS = "harmless"
    """The change is known not to affect clients."""


class Consequence(msgspec.Struct, frozen=True):
    """The predicted client impact of one or more configuration changes."""

    certainty: Impact
    """Whether the changes affect clients."""
    subjects: tuple[str, ...]
    """Settings, checks or files that this impact applies to."""
    why: Reason
    """Description of the impact, or of what it depends on."""


def format_step(step: Step) -> str:
    """Format an operation as ``action name: detail (impact)``."""
    text = f"{step.do.value} {step.label or step.name}" + (f": {step.detail}" if step.detail else "")
    return f"{text} ({step.breaks})" if step.breaks else text
