"""A learning switch between TAP devices that injects the faults of ``relevo.sim.fault_events``, as not every kernel has netem."""

from __future__ import annotations

import asyncio
import contextlib
import os
import struct
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from relevo.sim.fault_events import Fault
from tests.interop.tap_site import open_tap

IPV4, IPV6, ARP = b"\x08\x00", b"\x86\xdd", b"\x08\x06"
PROTOCOL_OFFSET = {IPV4: 23, IPV6: 20}
"""Offset of the IP protocol number in a frame, by EtherType."""
VRRP_OFFSET = {IPV4: 34, IPV6: 54}
VRRP, ICMPV6 = 112, 58
NEIGHBOUR_SOLICITATION, NEIGHBOUR_ADVERTISEMENT = 135, 136
CUTS = {Fault.CUT, Fault.CUT_IN, Fault.CUT_OUT}
BLOCKS_SENDING = {Fault.CRASH, Fault.PAUSE, Fault.LINK_DOWN, Fault.CUT, Fault.CUT_OUT}
BLOCKS_RECEIVING = {Fault.CRASH, Fault.PAUSE, Fault.LINK_DOWN, Fault.CUT, Fault.CUT_IN}


@dataclass(eq=False)
class Port:
    """A switch port, with its active faults and their parameters."""

    descriptor: int
    faults: dict[Fault, float] = field(default_factory=dict)
    before_advert: Callable[[], None] = lambda: None
    priorities: dict[tuple[bytes, int], int] = field(default_factory=dict)
    """The priority of the last advert, by EtherType and VRID."""
    priority_changed_at: float = 0.0
    """The monotonic time of the last advert whose priority differed from the one before."""

    def record_advert(self, frame: bytes) -> None:
        ethertype = frame[12:14]
        _, vrid, priority = struct.unpack_from("BBB", frame, VRRP_OFFSET[ethertype])
        if self.priorities.get((ethertype, vrid), priority) != priority:
            self.priority_changed_at = time.monotonic()
        self.priorities[ethertype, vrid] = priority


class Switch:
    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._ports: list[Port] = []
        self._mac_table: dict[bytes, Port] = {}
        self.unicast_peers: set[bytes] = set()
        """Addresses that can resolve each other during ``CUTS``, because the simulator has no address resolution for adverts.

        Resolution needs both directions, so a one-way fault would otherwise stop the adverts of the other direction too.
        """

    def plug(self, link: str) -> Port:
        """Create a TAP interface in the current thread's namespace and attach it to the switch."""
        port = Port(open_tap(link))
        self._ports.append(port)
        self._loop.add_reader(port.descriptor, self._receive, port)
        return port

    def forward(self, frame: bytes, sender: Port | None = None) -> None:
        if sender is not None:
            self._mac_table[frame[6:12]] = sender
        known = self._mac_table.get(frame[:6])
        for port in self._ports if known is None or Fault.LINK_DOWN in known.faults else (known,):
            if port is not sender and not self._drops(port, frame, BLOCKS_RECEIVING):
                with contextlib.suppress(OSError):  # the interface is not up yet
                    os.write(port.descriptor, frame)

    def close(self) -> None:
        while self._ports:
            descriptor = self._ports.pop().descriptor
            self._loop.remove_reader(descriptor)
            os.close(descriptor)
        self._mac_table.clear()

    def _receive(self, port: Port) -> None:
        frame = os.read(port.descriptor, 2048)
        if _is_advert(frame):
            port.record_advert(frame)
            port.before_advert()
        if self._drops(port, frame, BLOCKS_SENDING):
            return
        for _ in range(1 + (Fault.DUPLICATES in port.faults)):
            if Fault.DELAY in port.faults:
                self._loop.call_later(port.faults[Fault.DELAY], self.forward, frame, port)
            else:
                self.forward(frame, port)

    def _drops(self, port: Port, frame: bytes, faults: set[Fault]) -> bool:
        if self._resolves_unicast_peer(frame):
            faults = faults - CUTS
        return not faults.isdisjoint(port.faults) or (Fault.FILTER in port.faults and _is_advert(frame))

    def _resolves_unicast_peer(self, frame: bytes) -> bool:
        if frame[12:14] == ARP:
            return {frame[28:32], frame[38:42]} <= self.unicast_peers  # the sender and the target
        is_icmpv6 = frame[12:14] == IPV6 and frame[PROTOCOL_OFFSET[IPV6]] == ICMPV6
        return is_icmpv6 and frame[54] in (NEIGHBOUR_SOLICITATION, NEIGHBOUR_ADVERTISEMENT) and frame[62:78] in self.unicast_peers


def _is_advert(frame: bytes) -> bool:
    return frame[12:14] in PROTOCOL_OFFSET and frame[PROTOCOL_OFFSET[frame[12:14]]] == VRRP
