"""What ``relevo server --wait`` needs to know about some real servers on one node."""

import msgspec


class ServerActivity(msgspec.Struct, frozen=True):
    """The totals of some real servers on one node. If ``unknown`` is set, the other fields have no meaning."""

    unknown: str = ""
    """Why the state of the servers cannot be determined."""
    open: int = 0
    """Connections that the servers have not closed, as far as the node can tell."""
    unconfirmed: int = 0
    """Entries of the connection table that may have ended: only their traffic shows that they are in use."""
    traffic: int = 0
    """The sum of the packet and byte counters. Only a change of this value has a meaning."""
    accepting: str = ""
    """A server that still receives new connections; empty if there is none."""
    not_serving: str = ""
    """A server that is not in service, with the reason; empty if all are in service."""
    silence_s: float = 0.0
    """How long ``unconfirmed`` entries must have no traffic, if that is longer than usual."""
    counters_frozen: bool = False
    """Whether ``traffic`` never changes. Unconfirmed entries then end only when they expire."""
