"""The sockets on which the VRRP process sends and receives adverts.

Virtual routers with the same ``PortSpec`` share a socket, so that a thousand routers on an interface read each advert once.
The first router opens the socket, and the last one closes it.
"""

from __future__ import annotations

import select
from collections.abc import Iterator
from typing import Final

import msgspec

from relevo.errors import HostError
from relevo.fsm.reporting import Say, Symptom
from relevo.host.sockets.vrrp_socket import Arrived, RawPort, UdpPort, open_port
from relevo.model.problems import Kind
from relevo.node.vrrp.effects import ClosePort, LimitSenders, OpenPort, PortSpec, SendPacket
from relevo.node.vrrp.inputs import Input, PacketReceived, PortFailed, PortOpened, SendFailed

MAX_PACKETS: Final = 64
"""Maximum number of packets that are read from one socket before the loop checks its timers again."""


class Port(msgspec.Struct):
    """An open socket, and the routers that share it."""

    spec: PortSpec
    socket: RawPort | UdpPort
    routers: set[str] = set()
    frozen_routers: frozenset[str] = frozenset()
    """A cached copy of ``routers``, which each received packet carries. Empty from a change until the next packet."""


class Ports:
    """Executes the engine's effects on advert sockets. Each open socket is registered in ``epoll``."""

    def __init__(self, epoll: select.epoll, say: Say) -> None:
        self._epoll = epoll
        self._say = say
        self._by_router: dict[str, Port] = {}
        self._by_descriptor: dict[int, Port] = {}

    def open(self, effect: OpenPort) -> PortOpened | PortFailed:
        """Give a router the socket for its spec."""
        port = self.find(effect.spec)
        if port is None:
            try:
                port = Port(effect.spec, open_port(effect.spec))
            except HostError as error:
                return PortFailed(effect.router, str(error), error.hint)
            self._epoll.register(port.socket.fileno(), select.EPOLLIN)
            self._by_descriptor[port.socket.fileno()] = port
        port.routers.add(effect.router)
        port.frozen_routers = frozenset()
        self._by_router[effect.router] = port
        return PortOpened(effect.router)

    def find(self, spec: PortSpec) -> Port | None:
        """Return the open socket for a spec."""
        return next((port for port in self._by_descriptor.values() if port.spec == spec), None)

    def close(self, effect: ClosePort) -> None:
        """Release a router's socket, and close it if no other router uses it."""
        port = self._by_router.pop(effect.router, None)
        if port is None:
            return
        port.routers.remove(effect.router)
        port.frozen_routers = frozenset()
        if not port.routers:
            del self._by_descriptor[port.socket.fileno()]
            self._epoll.unregister(port.socket.fileno())
            port.socket.close()

    def limit(self, effect: LimitSenders) -> None:
        """Install a kernel filter that limits a router's socket to the given senders."""
        port = self._by_router.get(effect.router)
        if port is not None and (reason := port.socket.limit(effect.senders)):
            self._say(
                Symptom(
                    f"({effect.router}) cannot install the sender filter on the advert socket: {reason}", kind=Kind.ADVERTS_FLOOD
                )
            )

    def send(self, effect: SendPacket) -> SendFailed | None:
        """Send an advert, or drop it if the router has no socket."""
        port = self._by_router.get(effect.router)
        reason = port.socket.send(effect.payload, effect.destination) if port is not None else ""
        return SendFailed(effect.router, effect.destination, reason) if reason else None

    def read(self, descriptor: int) -> list[Input]:
        """Return the packets queued at a descriptor, or none if it is not an open advert socket."""
        port = self._by_descriptor.get(descriptor)
        if port is None:
            return []
        if not port.frozen_routers:
            port.frozen_routers = frozenset(port.routers)
        packets: list[Input] = []
        while len(packets) < MAX_PACKETS and (arrived := port.socket.receive()) is not None:
            packets.append(PacketReceived(port.frozen_routers, arrived.payload, arrived.envelope))
        return packets

    def as_received(self, interface: str, advert: Arrived) -> Iterator[PacketReceived]:
        """Yield an advert that was captured on an interface, once for each socket that it was addressed to."""
        assert advert.envelope is not None
        for port in list(self._by_descriptor.values()):  # a copy, because the caller may close a socket between two adverts
            spec = port.spec
            is_addressed = advert.envelope.destination == (spec.group or spec.source)
            if is_addressed and spec.link and spec.link.name == interface and not spec.ah:
                yield PacketReceived(frozenset(port.routers), advert.payload, advert.envelope)
