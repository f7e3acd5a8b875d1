"""The user-space end of ``-j NFQUEUE``, like an intrusion prevention system (linux/netfilter/nfnetlink_queue.h)."""

from __future__ import annotations

import select
import socket
import struct
import threading
from collections.abc import Callable
from typing import Final

from relevo.host.network.netlink import NETFILTER
from relevo.wire.netlink import attribute, attributes, message, messages

_PACKET, _VERDICT, _CONFIGURE = (3 << 8 | kind for kind in range(3))
_HEADER, _PAYLOAD = 1, 10
_REQUEST: Final = 1


class Queue:
    """Queue 0 of this network namespace. It accepts packets that ``allows`` approves, and holds all while ``flowing`` is
    clear.
    """

    def __init__(self, allows: Callable[[bytes], bool] = lambda _: True) -> None:
        self._allows, self._stop = allows, threading.Event()
        self.flowing = threading.Event()
        self.flowing.set()
        self._socket = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETFILTER)
        self._send(_CONFIGURE, attribute(1, struct.pack("!BBH", 1, 0, socket.AF_INET)))  # bind
        self._send(_CONFIGURE, attribute(2, struct.pack("!IB", 0xFFFF, 2)))  # whole packets
        self._thread = threading.Thread(target=self._issue_verdicts, daemon=True)
        self._thread.start()

    def _send(self, kind: int, body: bytes) -> None:
        self._socket.send(message(kind, _REQUEST, 0, bytes(4) + body))

    def _issue_verdicts(self) -> None:
        while not self._stop.is_set():
            if not select.select([self._socket], [], [], 0.05)[0] or not self.flowing.wait(0.05):
                continue
            for received in messages(self._socket.recv(1 << 17)):
                if received.type == _PACKET:
                    packet = attributes(received.payload[4:])
                    verdict = struct.pack("!I", self._allows(bytes(packet[_PAYLOAD])))
                    self._send(_VERDICT, attribute(2, verdict + bytes(packet[_HEADER][:4])))

    def close(self) -> None:
        self._stop.set()
        self._thread.join()
        self._socket.close()
