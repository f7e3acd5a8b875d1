"""The causes for which a VRRP instance enters FAULT. They are values, so equal causes compare equal wherever they were found."""

from __future__ import annotations

import enum

import msgspec

from relevo.model.reason import Reason


class FaultKind(enum.StrEnum):
    """The kind of cause. The values appear in status and metrics, and must not change."""

    INTERFACE_DOWN = "interface_down"
    INTERFACE_UP = "interface_up"
    """An interface that is tracked in reverse is up."""
    INTERFACE_MISSING = "interface_missing"
    SCRIPT_FAILED = "script_failed"
    SCRIPT_SUCCEEDED = "script_succeeded"
    """A script that is tracked in reverse succeeds. The other pairs work the same way."""
    ROLE_MISSING = "role_missing"
    """A script with ``passes_on one_node`` fails."""
    ROLE_UNKNOWN = "role_unknown"
    """Such a script cannot run or its service rejects it, and this node is not master."""
    OUTDATED_ROLE = "outdated_role"
    """Such a script passes, but its server is an outdated primary (``node.vrrp.outdated_primaries``)."""
    PROCESS_MISSING = "process_missing"
    PROCESS_RUNNING = "process_running"
    BFD_DOWN = "bfd_down"
    BFD_UP = "bfd_up"
    VIRTUAL_SERVER_DOWN = "virtual_server_down"
    VIRTUAL_SERVER_UP = "virtual_server_up"
    FILE = "file"
    """The number in a tracked file, times its weight, is -254 or less; without a weight it is not 0."""
    NO_SOURCE_ADDRESS = "no_source_address"
    """The interface has no address of its own, or the configured source address is not on this host."""
    NO_PEER = "no_peer"
    """There is no unicast peer, and the instance must not use multicast."""
    NO_KEY = "no_key"
    """The key file for signing adverts is unusable."""
    VIRTUAL_LINK = "virtual_link"
    """The instance's macvlan or ipvlan interface cannot be created."""
    VIRTUAL_ADDRESS = "virtual_address"
    """The kernel rejects a VIP."""
    SOCKET = "socket"
    """The sockets for adverts cannot be opened."""
    SENDING = "sending"
    """Adverts cannot be sent to any destination."""
    NO_QUORUM = "no_quorum"
    """With ``no_quorum_policy yield``: this node has no quorum, so it may be the isolated side of a network partition."""
    ISOLATED = "isolated"
    """The node reaches neither its peer nor its gateway on the instance's link, and heartbeats show that the peer does."""
    SYNC_GROUP = "sync_group"
    """Another member of the sync group has a fault."""


class Fault(msgspec.Struct, frozen=True, order=True):
    """One cause. ``subject`` is the name of the interface or tracker, or free text such as a system error."""

    kind: FaultKind
    subject: str = ""

    @property
    def reason(self) -> Reason:
        """The fault as the reason for a state."""
        return Reason(self.kind.value, (self.subject,) if self.subject else ())

    def __str__(self) -> str:
        return str(self.reason)


GROUP_FAULT = Fault(FaultKind.SYNC_GROUP)
TRACKER_FAULTS = frozenset(
    (
        FaultKind.SCRIPT_FAILED,
        FaultKind.SCRIPT_SUCCEEDED,
        FaultKind.ROLE_MISSING,
        FaultKind.ROLE_UNKNOWN,
        FaultKind.OUTDATED_ROLE,
        FaultKind.PROCESS_MISSING,
        FaultKind.PROCESS_RUNNING,
        FaultKind.FILE,
    )
)
"""The faults of local services, during which a router still receives adverts."""
