"""The base of the sites whose test process forwards all frames between TAP devices, and times them in its event loop."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import socket
import struct
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path

from relevo.host.network.addresses import AddressTable
from relevo.lab.namespaces import mount_private_bpffs
from tests.conftest import program
from tests.support.site import Node, Site
from tests.support.waiting import async_wait_until

TUN = "/dev/net/tun"
TUNSETIFF, TUNSETCARRIER, IFF_TAP, IFF_NO_PI = 0x400454CA, 0x400454E2, 0x0002, 0x1000
"""From linux/if_tun.h."""
ADDRESS_GROUPS = 0x10 | 0x100
"""RTMGRP_IPV4_IFADDR and RTMGRP_IPV6_IFADDR."""
TIMEOUT_S = 60.0


def open_tap(name: str) -> int:
    """Create a TAP device in this thread's network namespace. It exists until the descriptor is closed."""
    descriptor = os.open(TUN, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
    fcntl.ioctl(descriptor, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP | IFF_NO_PI))
    return descriptor


def set_tap_carrier(descriptor: int, present: bool) -> None:
    fcntl.ioctl(descriptor, TUNSETCARRIER, struct.pack("i", present))


class TapSite(Site):
    """It is closed with ``stack``. No method blocks, because that would delay the frames."""

    poll_interval_s: float

    def __init__(self, stack: contextlib.ExitStack) -> None:
        mount_private_bpffs()
        super().__init__(Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="relevo-"))), nodes=0, has_client=False)
        stack.enter_context(self)
        self._loop = asyncio.get_running_loop()
        self._tables: dict[str, AddressTable] = {}

    def node(self, name: str) -> Node:
        return next(node for node in self.nodes if node.name == name)

    def _when_readable(self, descriptor: int, read: Callable[[], None]) -> None:
        self._loop.add_reader(descriptor, read)
        self.callback(self._loop.remove_reader, descriptor)

    def _watch_addresses(self, node: str, on_change: Callable[[set[str]], None]) -> None:
        def read_addresses() -> None:
            events.recv(4096)
            on_change({observed.set.address for observed in self._tables[node].addresses({})})

        with self.inside(node):
            self._tables[node] = self.enter_context(contextlib.closing(AddressTable()))
            events = self.enter_context(socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE))
        events.bind((0, ADDRESS_GROUPS))
        self._when_readable(events.fileno(), read_addresses)

    def _remove_addresses(self, node: str, *addresses: str) -> None:
        for observed in self._tables[node].addresses({}):
            if observed.set.address in addresses:
                self._tables[node].remove(observed.set)

    def _watch_fifo(self, path: Path, on_text: Callable[[str], object]) -> None:
        os.mkfifo(path)
        self.callback(os.close, descriptor := os.open(path, os.O_RDWR | os.O_CLOEXEC))
        self._when_readable(descriptor, lambda: on_text(os.read(descriptor, 4096).decode()))

    async def _ip(self, host: str, *lines: str) -> bool:
        """Run commands of ip(8) on a host; return whether all have succeeded."""
        with self.inside(host):
            ip = subprocess.Popen([program("ip"), "-force", "-batch", "-"], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
        with ip.stdin:
            ip.stdin.write("\n".join((*lines, "")).encode())
        await self._wait_until(lambda: ip.poll() is not None)
        return ip.returncode == 0

    async def _wait_until(self, is_done: Callable[[], bool]) -> None:
        await async_wait_until(is_done, TIMEOUT_S, self.logs, interval_s=self.poll_interval_s)
