"""The plan of a reload: its ordered operations and their client impact."""

from __future__ import annotations

import enum

import msgspec

from relevo.model.reason import Reason
from relevo.model.subject import Subject


class StepAction(enum.StrEnum):
    """Type of reload operation."""

    ADD_ADDRESS = "add address"
    REMOVE_ADDRESS = "remove address"
    ADD_ROUTE = "add route"
    REMOVE_ROUTE = "remove route"
    ADD_LINK = "make interface"
    REMOVE_LINK = "remove interface"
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

    impact: Impact = msgspec.field(name="certainty")
    """Whether the changes affect clients."""
    subjects: tuple[str, ...]
    """Settings, checks or files that this impact applies to."""
    reason: Reason = msgspec.field(name="why")
    """Description of the impact, or of what it depends on."""
