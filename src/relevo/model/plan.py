"""What a reload does: its operations in order, and what it means for clients."""

from __future__ import annotations

import enum

import msgspec

from relevo.model.reason import Reason


class Do(enum.StrEnum):
    """Kinds of operations."""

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

    do: Do
    """What is done."""
    name: str
    """To what."""
    detail: str = ""
    """What changes; may be empty."""
    breaks: str = ""
    """What clients lose by it; empty if nothing is known of that."""


class Certainty(enum.StrEnum):
    """What is known of a change, the gravest first."""

    HAPPENS = "happens"
    """Clients notice it."""
    NOT_KNOWN = "not known"
    """It depends on what this node cannot see."""
    HARMLESS = "harmless"
    """It is known that clients lose nothing by it."""


class Consequence(msgspec.Struct, frozen=True):
    """What changes of a file mean for clients."""

    certainty: Certainty
    """What is known of it."""
    subjects: tuple[str, ...]
    """The settings, checks or files that it is said of."""
    why: Reason
    """What follows from them, or what that depends on."""
