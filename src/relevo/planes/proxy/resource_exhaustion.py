"""Local resource exhaustion: maps socket errors to reject reasons, and builds the messages for the operator."""

from __future__ import annotations

import errno
from typing import Final

from relevo.model import Endpoint
from relevo.planes.interface import PlaneEvent, RejectReason

_BY_ERROR: Final = {
    **dict.fromkeys((errno.EADDRNOTAVAIL, errno.EAGAIN), RejectReason.NO_PORT),  # TCP and UDP respectively
    **dict.fromkeys((errno.EMFILE, errno.ENFILE), RejectReason.TOO_MANY_CONNECTIONS),
    **dict.fromkeys((errno.ENOMEM, errno.ENOBUFS, errno.ENOSPC), RejectReason.NO_MEMORY),
    **dict.fromkeys((errno.ENETUNREACH, errno.ENETDOWN, errno.EAFNOSUPPORT), RejectReason.NO_ROUTE),
}
_MESSAGES: Final = {
    RejectReason.NO_PORT: ("no free source port for", "widen net.ipv4.ip_local_port_range and set net.ipv4.tcp_tw_reuse to 1"),
    RejectReason.TOO_MANY_CONNECTIONS: ("no free file descriptor for", "raise the daemon's open file limit"),
    RejectReason.NO_MEMORY: ("out of memory for", "check memory usage and net.ipv4.tcp_mem"),
    RejectReason.NO_ROUTE: ("no route to", "check the interfaces and routes of this node"),
    RejectReason.TOO_BUSY: ("not enough CPU time for", "use the ebpf data plane, which handles much higher rates"),
}


def reason_for_errno(error: int | None) -> RejectReason:
    """Return the reject reason for an errno from opening a socket to a server."""
    return _BY_ERROR.get(error or 0, RejectReason.CONNECT_FAILED)


class ExhaustionLog:
    """The resources that were exhausted since the balancer's last request."""

    def __init__(self) -> None:
        self._exhausted: dict[RejectReason, tuple[Endpoint, bool]] = {}

    def record(self, reason: RejectReason, endpoint: Endpoint, *, refused: bool) -> None:
        """Record exhaustion at a server or service; ``refused`` means that a connection was lost. Other reasons are ignored."""
        if reason in _MESSAGES and (refused or reason not in self._exhausted):
            self._exhausted[reason] = endpoint, refused

    def take(self) -> list[PlaneEvent]:
        """Return an event for each exhausted resource, and clear the log."""
        events = []
        for reason, (endpoint, refused) in self._exhausted.items():
            cause, remedy = _MESSAGES[reason]
            outcome = "are rejected" if refused else "are queued or sent to another server"
            impact = f"new connections {outcome}, existing ones stay open"
            if reason is RejectReason.TOO_BUSY:
                impact = "datagrams are dropped"
            events.append(PlaneEvent(f"{cause} {endpoint}: {impact}; {remedy}", subject=reason.value, affects_traffic=refused))
        self._exhausted.clear()
        return events
