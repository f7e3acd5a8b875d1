"""Sends on what the host's filters have admitted too late for a copy (``bpf/admit.h``).

These are the only packets that pass through this process: those that a filter has held back, that the kernel has put together
from fragments, or that TC has not seen. A thread of its own reads them, so that no client waits for the event loop.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import select
import threading
from struct import Struct
from typing import Final

from relevo.planes.ebpf import syscall
from relevo.planes.ebpf.instance import Instance
from relevo.planes.ebpf.ring import Ring
from relevo.wire import fragments

HEADER: Final = Struct("<10xH2x")
"""``struct late_packet``, of which only ``largest`` is read here."""
LONGEST: Final = HEADER.size + 0xFFFF
ETHERNET_MTU: Final = 1500
"""Larger packets are cut: the kernel may have merged them from segments, and runs a program on less than a page."""
SMALLEST_FRAGMENT: Final = 256
"""Bytes: room for the longest headers of IP and TCP, which a first fragment must have."""
BATCH: Final = 64
"""Records between two looks at whether the thread shall end."""


class LatePackets:
    """Empties the ring of an instance, from now until ``close``, into the network namespace of the thread that makes this."""

    def __init__(self, instance: Instance) -> None:
        self._program = instance.programs["relevo_resume"]
        self._ring = Ring(instance.maps["late"], LONGEST)
        self._ending = os.eventfd(0)
        self._thread = threading.Thread(target=self._run, name="late packets", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        poll = select.poll()
        for descriptor in (self._ring.descriptor, self._ending):
            poll.register(descriptor, select.POLLIN)
        while self._ending not in dict(poll.poll()):
            for record in self._ring.read(BATCH):
                with contextlib.suppress(OSError):  # no memory, or shorter than its headers: lost as on a wire
                    self._send(record)

    def _send(self, record: bytes) -> None:
        header, packet = record[: HEADER.size], fragments.with_whole_checksum(record[HEADER.size :])
        (largest,) = HEADER.unpack(header)
        size = max(SMALLEST_FRAGMENT, min(largest or ETHERNET_MTU, ETHERNET_MTU))
        for fragment in fragments.cut(packet, size, secrets.randbits(32)):
            syscall.test_run(self._program, header + fragment)

    def close(self) -> None:
        """End the thread. What is in the ring stays there for the next daemon."""
        os.eventfd_write(self._ending, 1)
        self._thread.join()
        os.close(self._ending)
        self._ring.close()
