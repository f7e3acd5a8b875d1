"""The sockets on which the VRRP process sends and receives adverts.

Virtual routers with the same ``SocketSpec`` share a socket, so that a thousand routers on an interface read each advert once.
The first router opens the socket, and the last one closes it.

A router with a macvlan also has a ``MacvlanReceiver``. That stays open as long as the macvlan exists, because closing a packet
socket waits for the kernel, and each change of an interface replaces the sockets of all its routers.
"""

from __future__ import annotations

import select
from collections.abc import Collection, Iterator
from typing import Final

import msgspec
from msgspec.structs import replace

from relevo.errors import HostError
from relevo.fsm.reporting import ProblemLog, Reporter
from relevo.host.sockets.vrrp_socket import MacvlanReceiver, RawVrrpSocket, ReceivedPacket, Receiver, UdpVrrpSocket, open_socket
from relevo.model.problem_kinds import Kind
from relevo.node.vrrp.effects import CloseSocket, LimitSenders, OpenSocket, SendPacket, SocketSpec
from relevo.node.vrrp.inputs import Input, PacketReceived, SendFailed, SocketFailed, SocketOpened

MAX_PACKETS: Final = 64
"""Maximum number of packets that are read from one socket before the loop checks its timers again."""


class SharedSocket(msgspec.Struct):
    spec: SocketSpec
    socket: RawVrrpSocket | UdpVrrpSocket
    routers: set[str] = set()
    frozen_routers: frozenset[str] = frozenset()
    """A cached copy of ``routers``, which each received packet carries. Empty from a change until the next packet."""


def _pending(receiver: Receiver) -> list[ReceivedPacket]:
    packets: list[ReceivedPacket] = []
    while len(packets) < MAX_PACKETS and (arrived := receiver.receive()) is not None:
        packets.append(arrived)
    return packets


class AdvertSockets:
    """Executes the engine's effects on advert sockets. Each open socket is registered in ``epoll``."""

    def __init__(self, epoll: select.epoll, report: Reporter) -> None:
        self._epoll = epoll
        self._report = report
        self._by_router: dict[str, SharedSocket] = {}
        self._by_descriptor: dict[int, SharedSocket] = {}
        self._macvlan_receivers: dict[str, MacvlanReceiver] = {}  # by router
        self._macvlan_routers: dict[int, str] = {}  # by the descriptor of their receiver

    def open(self, effect: OpenSocket) -> SocketOpened | SocketFailed:
        try:
            self._open_macvlan_receiver(effect.router, effect.spec)  # without it, the router would miss the master's adverts
            shared = self.find(effect.spec) or self._open_shared(effect.spec)
        except HostError as error:
            return SocketFailed(effect.router, str(error), error.hint)
        shared.routers.add(effect.router)
        shared.frozen_routers = frozenset()
        self._by_router[effect.router] = shared
        return SocketOpened(effect.router)

    def _open_shared(self, spec: SocketSpec) -> SharedSocket:
        shared = SharedSocket(replace(spec, macvlan=None), open_socket(spec))
        self._epoll.register(shared.socket.fileno(), select.EPOLLIN)
        self._by_descriptor[shared.socket.fileno()] = shared
        return shared

    def _open_macvlan_receiver(self, router: str, spec: SocketSpec) -> None:
        receiver = self._macvlan_receivers.get(router)
        if receiver is not None and receiver.serves(spec):
            self._limit(router, receiver, None)  # as on a new socket
            return
        if receiver is not None:
            self._close_macvlan_receiver(router)
        if spec.macvlan is None:
            return
        receiver = self._macvlan_receivers[router] = MacvlanReceiver(spec, spec.macvlan)
        receiver.bind()
        self._epoll.register(receiver.fileno(), select.EPOLLIN)
        self._macvlan_routers[receiver.fileno()] = router

    def _close_macvlan_receiver(self, router: str) -> None:
        receiver = self._macvlan_receivers.pop(router)
        del self._macvlan_routers[receiver.fileno()]
        self._epoll.unregister(receiver.fileno())
        receiver.close()

    def follow_macvlans(self, links: Collection[str]) -> None:
        """Receive on each macvlan among these existing links, which may be new, and close the receivers that are obsolete."""
        for router, receiver in list(self._macvlan_receivers.items()):
            if receiver.macvlan.name in links:
                receiver.bind()
            elif router not in self._by_router:
                self._close_macvlan_receiver(router)

    def find(self, spec: SocketSpec) -> SharedSocket | None:
        spec = replace(spec, macvlan=None)
        return next((shared for shared in self._by_descriptor.values() if shared.spec == spec), None)

    def close(self, effect: CloseSocket) -> None:
        """Release a router's socket, and close it if no other router uses it."""
        shared = self._by_router.pop(effect.router, None)
        if shared is None:
            return
        shared.routers.remove(effect.router)
        shared.frozen_routers = frozenset()
        if not shared.routers:
            del self._by_descriptor[shared.socket.fileno()]
            self._epoll.unregister(shared.socket.fileno())
            shared.socket.close()

    def _macvlan_receivers_of(self, shared: SharedSocket) -> list[MacvlanReceiver]:
        return [receiver for router, receiver in self._macvlan_receivers.items() if router in shared.routers]

    def limit(self, effect: LimitSenders) -> None:
        """Install a kernel filter that limits a router's socket to the given senders."""
        shared = self._by_router.get(effect.router)
        if shared is None:
            return
        self._limit(effect.router, shared.socket, effect.senders)
        for receiver in self._macvlan_receivers_of(shared):
            self._limit(effect.router, receiver, effect.senders)

    def _limit(self, router: str, receiver: Receiver, senders: tuple[str, ...] | None) -> None:
        if reason := receiver.limit(senders):
            text = f"({router}) cannot install the filter that limits a flood of VRRP adverts: {reason}"
            self._report(ProblemLog(text, kind=Kind.ADVERTS_FLOOD))

    def send(self, effect: SendPacket) -> SendFailed | None:
        """Send an advert, or drop it if the router has no socket."""
        shared = self._by_router.get(effect.router)
        reason = shared.socket.send(effect.payload, effect.destination) if shared is not None else ""
        return SendFailed(effect.router, effect.destination, reason) if reason else None

    def read(self, descriptor: int) -> list[Input]:
        """Return the packets queued at a descriptor, or none if it is not an open advert socket."""
        if (shared := self._by_descriptor.get(descriptor)) is not None:
            packets = _pending(shared.socket)
        elif (router := self._macvlan_routers.get(descriptor)) is not None:
            shared = self._by_router.get(router)
            packets = _pending(self._macvlan_receivers[router])
        if shared is None:
            return []
        if not shared.frozen_routers:
            shared.frozen_routers = frozenset(shared.routers)
        return [PacketReceived(shared.frozen_routers, packet.payload, packet.envelope) for packet in packets]

    def as_received(self, interface: str, advert: ReceivedPacket) -> Iterator[PacketReceived]:
        """Yield an advert that was captured on an interface, once for each socket that it was addressed to."""
        assert advert.envelope is not None
        for shared in list(self._by_descriptor.values()):  # a copy, because the caller may close a socket between two adverts
            spec = shared.spec
            if any(receiver.mac_address == advert.source_mac for receiver in self._macvlan_receivers_of(shared)):
                continue  # that receiver gets this advert
            is_addressed = advert.envelope.destination == (spec.group or spec.source)
            if is_addressed and spec.link and spec.link.name == interface and spec.ah is bool(advert.envelope.headers):
                yield PacketReceived(frozenset(shared.routers), advert.payload, advert.envelope)
