"""Unreliable links: each director is connected through a pair of TAP devices, and a process forwards frames between them.

This provides delay, jitter (which reorders frames), duplication and loss without netem, which many kernels do not have.
"""

from __future__ import annotations

import contextlib
import heapq
import json
import os
import random
import select
import socket
import time
from dataclasses import asdict, dataclass

from relevo.host import libc
from relevo.lab.backends import NamespaceBackend
from relevo.lab.namespaces import bring_up, index_of, netlink
from relevo.lab.topology import Host, Topology
from tests.interop.tap_site import open_tap, set_tap_carrier

READ_SIZE = 2048
MAX_FRAMES = 5_000
"""Maximum number of frames in flight. Further frames are dropped, as by a full queue."""
VRRP, SYNC_PORT = 112, 8848


@dataclass(frozen=True, slots=True)
class Quality:
    """The impairments of a link, in both directions. Probabilities are from 0 to 1, and times are in seconds."""

    loss: float = 0.0
    duplicate: float = 0.0
    delay_s: float = 0.0
    jitter_s: float = 0.0
    """Maximum random delay added to each frame. It reorders closely spaced frames."""
    silent: bool = False
    """Drop all frames but keep the carrier up, like a hung switch."""
    partitioned: bool = False
    """Drop only adverts and sync messages: the directors are partitioned, but clients reach both."""


GOOD = Quality()


def is_advert_or_sync(frame: bytes) -> bool:
    """Return whether a frame is an IPv4 advert or sync message."""
    if frame[12:14] != b"\x08\x00" or len(frame) < 38:
        return False
    return frame[23] == VRRP or (frame[23] == socket.IPPROTO_UDP and int.from_bytes(frame[36:38], "big") == SYNC_PORT)


class LossyNamespaces(NamespaceBackend):
    """The namespaces lab backend, with the directors on unreliable links."""

    def __init__(self, seed: int) -> None:
        super().__init__()
        self._seed = seed
        self._ends: dict[str, tuple[int, int]] = {}
        self._pid = 0
        self._control, self._child_control = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)

    def build(self, topology: Topology) -> Topology:
        """Create the hosts, and start the forwarding process."""
        built = super().build(topology)
        self._pid = os.fork()
        if self._pid == 0:
            try:
                libc.die_with_parent()
                libc.set_process_name("soak-wire")
                with contextlib.suppress(PermissionError):  # a delay of this process would be a fault that no round has injected
                    os.sched_setscheduler(0, os.SCHED_RR, os.sched_param(1))
                _forward_frames(list(self._ends.values()), self._child_control, random.Random(self._seed))
            finally:
                os._exit(1)
        return built

    def _connect(self, host: Host, number: int, topology: Topology) -> None:
        if host not in topology.directors:
            super()._connect(host, number, topology)
            return
        port = f"p{number}"
        with self._namespaces.inside("lan"), netlink() as ip:
            switch = open_tap(port)
            ip.link("set", index=index_of(ip, port), master=index_of(ip, "br0"))
            bring_up(ip, port)
        with self._namespaces.inside(host.name), netlink() as ip:
            machine = open_tap(host.interface)
            bring_up(ip, "lo")
            ip.addr("add", index=index_of(ip, host.interface), address=host.address, prefixlen=topology.lan.prefixlen)
            bring_up(ip, host.interface)
        self._ends[host.name] = (switch, machine)

    def set_quality(self, host: Host, quality: Quality) -> None:
        """Change the impairments of a director's link."""
        self._control.send(json.dumps([list(self._ends).index(host.name), asdict(quality)]).encode())

    def set_link(self, host: Host, connected: bool) -> None:
        """Disconnect or reconnect a director's link."""
        if host.name not in self._ends:
            super().set_link(host, connected)
            return
        for end in self._ends[host.name]:
            set_tap_carrier(end, connected)

    def _await_carrier(self, host: Host) -> None:
        if host.name not in self._ends:  # a TAP device has a carrier immediately
            super()._await_carrier(host)

    def close(self) -> None:
        """Stop the forwarding process, and remove the hosts."""
        if self._pid:
            os.kill(self._pid, 9)
            os.waitpid(self._pid, 0)
            self._pid = 0
        for ends in self._ends.values():
            for end in ends:
                os.close(end)
        self._ends.clear()
        self._control.close()
        self._child_control.close()
        super().close()


def _forward_frames(cables: list[tuple[int, int]], control: socket.socket, rng: random.Random) -> None:
    qualities = [GOOD] * len(cables)
    other = {end: (cable, ends[1 - side]) for cable, ends in enumerate(cables) for side, end in enumerate(ends)}
    in_flight: list[tuple[float, int, int, bytes]] = []  # due, number, descriptor, frame
    number = 0
    poll = select.epoll()
    for descriptor in (*other, control.fileno()):
        poll.register(descriptor, select.EPOLLIN)
    while True:
        wait = max(0.0, in_flight[0][0] - time.monotonic()) if in_flight else -1
        for descriptor, _ in poll.poll(wait):
            if descriptor == control.fileno():
                cable, quality = json.loads(control.recv(4096))
                qualities[cable] = Quality(**quality)
                continue
            cable, target = other[descriptor]
            quality = qualities[cable]
            while (frame := _read(descriptor)) is not None:
                if quality is GOOD:
                    _write(target, frame)
                    continue
                if quality.silent or rng.random() < quality.loss or (quality.partitioned and is_advert_or_sync(frame)):
                    continue
                for _ in range(1 + (rng.random() < quality.duplicate)):
                    number += 1
                    due = time.monotonic() + quality.delay_s + rng.random() * quality.jitter_s
                    if len(in_flight) < MAX_FRAMES:
                        heapq.heappush(in_flight, (due, number, target, frame))
        now = time.monotonic()
        while in_flight and in_flight[0][0] <= now:
            _, _, target, frame = heapq.heappop(in_flight)
            _write(target, frame)


def _read(descriptor: int) -> bytes | None:
    try:
        return os.read(descriptor, READ_SIZE)
    except OSError:  # no more frames, or the device is down
        return None


def _write(descriptor: int, frame: bytes) -> None:
    try:
        os.write(descriptor, frame)
    except OSError:  # the device is down or its queue is full: drop the frame
        pass
