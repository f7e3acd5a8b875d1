"""Causes for which a virtual router enters FAULT, as values: the same cause compares equal wherever it was found."""

from __future__ import annotations

import enum

import msgspec

from relevo.model.reason import Reason


class FaultKind(enum.StrEnum):
    """Kind of cause. The values are names in status and metrics; they do not change."""

    INTERFACE_DOWN = "interface_down"
    INTERFACE_UP = "interface_up"
    """An interface that is tracked in reverse is up."""
    INTERFACE_MISSING = "interface_missing"
    SCRIPT_FAILED = "script_failed"
    SCRIPT_SUCCEEDED = "script_succeeded"
    """A script that is tracked in reverse succeeds; the next ones alike."""
    PROCESS_MISSING = "process_missing"
    PROCESS_RUNNING = "process_running"
    SESSION_DOWN = "bfd_down"
    SESSION_UP = "bfd_up"
    SERVICE_DOWN = "virtual_server_down"
    SERVICE_UP = "virtual_server_up"
    FILE = "file"
    """The number in a tracked file, times its weight, is -254 or less; without a weight it is not 0."""
    NO_SOURCE_ADDRESS = "no_source_address"
    """The interface has no address of its own, or the configured source address is not on this machine."""
    NO_PEER = "no_peer"
    """There is no unicast peer, and the instance must not use multicast."""
    NO_KEY = "no_key"
    """The file with the key that adverts are signed with cannot be used."""
    LINK = "virtual_link"
    """The macvlan or ipvlan of the instance cannot be made."""
    ADDRESS = "virtual_address"
    """The kernel refuses a virtual address."""
    SOCKET = "socket"
    """The sockets for adverts cannot be opened."""
    SENDING = "sending"
    """Adverts cannot be sent to any destination."""
    NO_PROOF = "no_proof"
    """With ``without_proof yield``: it may be this node that is cut off."""
    SYNC_GROUP = "sync_group"
    """Another member of the sync group has a fault."""


class Fault(msgspec.Struct, frozen=True, order=True):
    """One cause. ``subject`` names the interface or tracker, or is a text: often the system's reason."""

    kind: FaultKind
    subject: str = ""

    @property
    def reason(self) -> Reason:
        """The fault as the reason of a state."""
        return Reason(self.kind.value, (self.subject,) if self.subject else ())

    def __str__(self) -> str:
        return str(self.reason)


GROUP_FAULT = Fault(FaultKind.SYNC_GROUP)
