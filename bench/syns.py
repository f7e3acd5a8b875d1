"""SYN flood from spoofed addresses (syns.c)."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any

from bench.xdp_live_frames import compile_native
from relevo.lab.namespaces import index_of, netlink
from relevo.model import Endpoint

FLOOD_SOURCES = "11.0.0.0/8"
"""The flood's source prefix."""


class Flood:
    """A process on a dedicated CPU core that sends SYNs from the interface ``near`` to its veth peer ``far``."""

    def __init__(
        self, inside: Callable[[str], AbstractContextManager[Any]], near: tuple[str, str], far: tuple[str, str], to: Endpoint
    ) -> None:
        macs = []
        for namespace, name in (near, far):
            with inside(namespace), netlink() as ip:
                macs.append(ip.get_links(index_of(ip, name))[0].get_attr("IFLA_ADDRESS"))
        self._namespace, interface = near
        self._argv = ["taskset", "-c", "1", str(compile_native("syns")), interface, *macs, to.address, str(to.port)]
        self._inside = inside
        self.sent, self.seconds = 0, 0.0

    @contextmanager
    def running(self, rate: int = 0) -> Iterator[None]:
        """Send ``rate`` SYNs per second in the context, or by default as many as possible."""
        with self._inside(self._namespace):
            process = subprocess.Popen([*self._argv, str(rate)], stdout=subprocess.PIPE, text=True)
        time.sleep(0.2)
        try:
            yield
        finally:
            process.terminate()
            sent, seconds = process.communicate()[0].split()
        self.sent += int(sent)
        self.seconds += float(seconds)
