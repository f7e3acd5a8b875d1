"""A learning switch between TAP devices that injects the faults of ``relevo.sim.events``, as not every kernel has netem."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import struct
from collections.abc import Callable
from dataclasses import dataclass, field

from relevo.sim.events import Trouble

TUN = "/dev/net/tun"
TUNSETIFF, TUNSETCARRIER, IFF_TAP, IFF_NO_PI = 0x400454CA, 0x400454E2, 0x0002, 0x1000
"""From linux/if_tun.h."""
PROTOCOL_AT = {b"\x08\x00": 23, b"\x86\xdd": 20}
"""Offset of the IP protocol number in a frame, by EtherType."""
VRRP = 112
MUTE = {Trouble.CRASH, Trouble.PAUSE, Trouble.LINK_DOWN, Trouble.CUT, Trouble.CUT_OUT}
DEAF = {Trouble.CRASH, Trouble.PAUSE, Trouble.LINK_DOWN, Trouble.CUT, Trouble.CUT_IN}


@dataclass(eq=False)
class Port:
    """A switch port, with its active faults and their parameters."""

    descriptor: int
    troubles: dict[Trouble, float] = field(default_factory=dict)
    before_advert: Callable[[], None] = lambda: None

    def set_carrier(self, present: bool) -> None:
        fcntl.ioctl(self.descriptor, TUNSETCARRIER, struct.pack("i", present))


class Switch:
    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._ports: list[Port] = []
        self._learnt: dict[bytes, Port] = {}

    def plug(self, link: str) -> Port:
        """Create a TAP interface in the current thread's namespace and attach it to the switch."""
        port = Port(os.open(TUN, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC))
        self._ports.append(port)
        fcntl.ioctl(port.descriptor, TUNSETIFF, struct.pack("16sH22x", link.encode(), IFF_TAP | IFF_NO_PI))
        self._loop.add_reader(port.descriptor, self._receive, port)
        return port

    def forward(self, frame: bytes, sender: Port | None = None) -> None:
        if sender is not None:
            self._learnt[frame[6:12]] = sender
        known = self._learnt.get(frame[:6])
        for port in self._ports if known is None or Trouble.LINK_DOWN in known.troubles else (known,):
            if port is not sender and not _drops(port, frame, DEAF):
                with contextlib.suppress(OSError):  # the interface is not up yet
                    os.write(port.descriptor, frame)

    def close(self) -> None:
        while self._ports:
            descriptor = self._ports.pop().descriptor
            self._loop.remove_reader(descriptor)
            os.close(descriptor)
        self._learnt.clear()

    def _receive(self, port: Port) -> None:
        frame = os.read(port.descriptor, 2048)
        if _is_advert(frame):
            port.before_advert()
        if _drops(port, frame, MUTE):
            return
        for _ in range(1 + (Trouble.DUPLICATES in port.troubles)):
            if Trouble.DELAY in port.troubles:
                self._loop.call_later(port.troubles[Trouble.DELAY], self.forward, frame, port)
            else:
                self.forward(frame, port)


def _drops(port: Port, frame: bytes, troubles: set[Trouble]) -> bool:
    return not troubles.isdisjoint(port.troubles) or (Trouble.FILTER in port.troubles and _is_advert(frame))


def _is_advert(frame: bytes) -> bool:
    return frame[12:14] in PROTOCOL_AT and frame[PROTOCOL_AT[frame[12:14]]] == VRRP
