"""Local resource exhaustion: maps socket errors to reject reasons, and builds the messages for the operator."""

from __future__ import annotations

import errno
from typing import Final

from relevo.model import Endpoint
from relevo.planes.interface import PickRefusal, PlaneEvent

_BY_ERROR: Final = {
    **dict.fromkeys((errno.EADDRNOTAVAIL, errno.EAGAIN), PickRefusal.NO_PORT),  # TCP and UDP respectively
    **dict.fromkeys((errno.EMFILE, errno.ENFILE), PickRefusal.TOO_MANY),
    **dict.fromkeys((errno.ENOMEM, errno.ENOBUFS, errno.ENOSPC), PickRefusal.NO_MEMORY),
    **dict.fromkeys((errno.ENETUNREACH, errno.ENETDOWN, errno.EAFNOSUPPORT), PickRefusal.NO_ROUTE),
}
_WORDS: Final = {
    PickRefusal.NO_PORT: ("no free source port for", "widen net.ipv4.ip_local_port_range and set net.ipv4.tcp_tw_reuse to 1"),
    PickRefusal.TOO_MANY: ("no free file descriptor for", "raise the daemon's open file limit"),
    PickRefusal.NO_MEMORY: ("out of memory for", "check memory usage and net.ipv4.tcp_mem"),
    PickRefusal.NO_ROUTE: ("no route to", "check the interfaces and routes of this node"),
    PickRefusal.TOO_BUSY: ("not enough CPU time for", "use the ebpf data plane, which handles much higher rates"),
}


def reason_of(error: int | None) -> PickRefusal:
    """Return the reject reason for an errno from opening a socket to a server."""
    return _BY_ERROR.get(error or 0, PickRefusal.CONNECT_FAILED)


class Shortages:
    """The resources that were exhausted since the balancer's last request."""

    def __init__(self) -> None:
        self._lacking: dict[PickRefusal, tuple[Endpoint, bool]] = {}

    def note(self, reason: PickRefusal, endpoint: Endpoint, *, refused: bool) -> None:
        """Record exhaustion at a server or service; ``refused`` means that a connection was lost. Other reasons are ignored."""
        if reason in _WORDS and (refused or reason not in self._lacking):
            self._lacking[reason] = endpoint, refused

    def take(self) -> list[PlaneEvent]:
        """Return an event for each exhausted resource, and clear the log."""
        events = []
        for reason, (endpoint, refused) in self._lacking.items():
            lack, remedy = _WORDS[reason]
            fate = "are rejected" if refused else "are queued or sent to another server"
            harm = (
                "datagrams are dropped" if reason is PickRefusal.TOO_BUSY else f"new connections {fate}, existing ones stay open"
            )
            events.append(PlaneEvent(f"{lack} {endpoint}: {harm}; {remedy}", about=reason.value, felt=refused))
        self._lacking.clear()
        return events
