"""Announces a VIP on a link by gratuitous ARP or neighbour advertisement, and probes for address conflicts."""

from __future__ import annotations

import socket

from relevo.model.link import Link
from relevo.wire import arp, ndp


class GarpSender:
    """Announces addresses by gratuitous ARP and unsolicited neighbour advertisements; needs CAP_NET_RAW."""

    def __init__(self) -> None:
        self._socket: socket.socket | None = None

    def send(self, link: Link, address: str, *, router: bool = False) -> str:
        """Announce ``address`` on ``link``; return the error, if any. ``router`` is the flag of an IPv6 advertisement."""
        if ":" in address:
            return self._send(link, ndp.ETHERTYPE, ndp.neighbour_advertisement(link.hardware_address, address, router=router))
        return self._send(link, arp.ETHERTYPE, arp.gratuitous_arp(link.hardware_address, address))

    def probe(self, link: Link, address: str, source: str = "", destination: bytes = b"") -> None:
        """Probe for another owner of ``address``. Errors are ignored: the announcement would fail alike, and be reported."""
        if ":" in address:
            self._send(link, ndp.ETHERTYPE, ndp.probe(link.hardware_address, address))
        else:
            self._send(link, arp.ETHERTYPE, arp.probe(link.hardware_address, address, source, destination or arp.BROADCAST))

    def _send(self, link: Link, ethertype: int, frame: bytes) -> str:
        try:
            if self._socket is None:  # opened lazily: a node with UDP adverts can run without CAP_NET_RAW
                self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)  # protocol 0: it receives nothing (packet(7))
            self._socket.sendto(frame, (link.name, ethertype))
        except OSError as error:
            return error.strerror or str(error)
        return ""

    def close(self) -> None:
        if self._socket is not None:
            self._socket.close()
