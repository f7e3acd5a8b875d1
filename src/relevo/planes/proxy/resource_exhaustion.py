"""What this node lacks for new connections: the reason that their refusal has, and what the administrator is told."""

from __future__ import annotations

import errno
from typing import Final

from relevo.model import Endpoint
from relevo.planes.interface import PickRefusal, PlaneEvent

_BY_ERROR: Final = {
    **dict.fromkeys((errno.EADDRNOTAVAIL, errno.EAGAIN), PickRefusal.NO_PORT),  # of a stream, of a datagram socket
    **dict.fromkeys((errno.EMFILE, errno.ENFILE), PickRefusal.TOO_MANY),
    **dict.fromkeys((errno.ENOMEM, errno.ENOBUFS, errno.ENOSPC), PickRefusal.NO_MEMORY),
    **dict.fromkeys((errno.ENETUNREACH, errno.ENETDOWN, errno.EAFNOSUPPORT), PickRefusal.NO_ROUTE),
}
_WORDS: Final = {
    PickRefusal.NO_PORT: ("no free port for", "widen net.ipv4.ip_local_port_range, with net.ipv4.tcp_tw_reuse 1"),
    PickRefusal.TOO_MANY: ("no free descriptor for", "raise the daemon's limit of open files"),
    PickRefusal.NO_MEMORY: ("no memory for", "see what uses it, and net.ipv4.tcp_mem"),
    PickRefusal.NO_ROUTE: ("no route to", "look at the links and routes of this node"),
    PickRefusal.TOO_BUSY: ("no processor time for", "the ebpf plane takes far more"),
}


def reason_of(error: int | None) -> PickRefusal:
    """Return why there is no connection to a server, if this was the error of opening its socket."""
    return _BY_ERROR.get(error or 0, PickRefusal.CONNECT_FAILED)


class Shortages:
    """What was lacking since the balancer last asked."""

    def __init__(self) -> None:
        self._lacking: dict[PickRefusal, tuple[Endpoint, bool]] = {}

    def note(self, reason: PickRefusal, endpoint: Endpoint, *, refused: bool) -> None:
        """Remember a shortage at a server or service; ``refused``: it has cost a connection. Other reasons are none."""
        if reason in _WORDS and (refused or reason not in self._lacking):
            self._lacking[reason] = endpoint, refused

    def take(self) -> list[PlaneEvent]:
        """Return an event for each kind of shortage, and forget them."""
        events = []
        for reason, (endpoint, refused) in self._lacking.items():
            lack, remedy = _WORDS[reason]
            fate = "are refused" if refused else "wait, or go to another server"
            harm = "datagrams are lost" if reason is PickRefusal.TOO_BUSY else f"new connections {fate}, open ones stay"
            events.append(PlaneEvent(f"{lack} {endpoint}: {harm}; {remedy}", about=reason.value, felt=refused))
        self._lacking.clear()
        return events
