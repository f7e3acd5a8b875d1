"""Two IPv4/IPv6 translators behind one interface: the eBPF programs, and Debian's ``tayga`` as the reference."""

from __future__ import annotations

import contextlib
import socket
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from scapy.layers.inet import IP, TCP, UDP
from scapy.packet import Packet

from relevo.model import Forwarding, Protocol
from tests.ebpf import packets as p
from tests.ebpf.packets import CLIENT, CLIENT_PORT, LOCAL, PORT, SERVER, SERVER_PORT, VIRTUAL, Director
from tests.support.network import Network

OTHER: Final = {4: 6, 6: 4}
ETHER_TYPE: Final = {4: 0x0800, 6: 0x86DD}


@dataclass(frozen=True)
class Endpoints:
    """The addresses and ports of a packet."""

    source: str
    destination: str
    source_port: int
    destination_port: int
    protocol: Protocol

    @property
    def reverse(self) -> Endpoints:
        return Endpoints(self.destination, self.source, self.destination_port, self.source_port, self.protocol)

    def ip(self, ttl: int = 64, **fields: Any) -> Packet:
        return p.ip(self.source, self.destination, ttl, **fields)

    def transport(self, **fields: Any) -> Packet:
        return (TCP if self.protocol is Protocol.TCP else UDP)(sport=self.source_port, dport=self.destination_port, **fields)


@dataclass(frozen=True)
class Direction:
    """One direction of a connection through a translator, with the endpoints before and after the translation."""

    before: Endpoints
    after: Endpoints
    exchange: Callable[[bytes], list[bytes]]
    """Passes an IP packet to the translator, and returns the IP packets that it sends."""

    def forwarded(self, *packets: Packet) -> list[bytes]:
        """Return the translated packets, and assert that nothing was returned to the sender."""
        sent = [output for packet in packets for output in self.exchange(bytes(packet))]
        assert all(output[0] >> 4 == OTHER[packets[0].version] for output in sent), sent
        return sent

    def returned(self, packet: Packet) -> bytes:
        """Return the ICMP error for the sender, and assert that nothing else was sent."""
        (error,) = self.exchange(bytes(packet))
        assert error[0] >> 4 == packet.version
        assert p.checksums_are_valid(error)
        return error


def through_relevo(director: Director, version: int, protocol: Protocol, *, reply: bool, narrow: bool) -> Direction:
    """Open a connection whose requests, or replies, have IP version ``version``. ``narrow`` lowers the MTU to the server."""
    front = OTHER[version] if reply else version
    back = OTHER[front]
    server = (p.LOW_MTU_SERVER if narrow else SERVER)[back]
    director.serve(front, protocol, p.server(server, forwarding=Forwarding.FULLNAT))
    outside = Endpoints(CLIENT[front], VIRTUAL[front], CLIENT_PORT, PORT, protocol)
    assert director.run(p.from_client(outside.ip() / outside.transport()))[0] == p.REDIRECT
    inside = Endpoints(LOCAL[back], server, p.local_port(director.connection()), SERVER_PORT, protocol)
    interface = director.inside if reply else director.outside
    ethernet = bytes((p.from_server if reply else p.from_client)(p.ip(CLIENT[version], VIRTUAL[version])))[: p.ETHERNET]

    def run(frame: bytes) -> list[bytes]:
        verdict, output = director.run(frame, interface)
        if verdict == p.REDIRECT:
            assert int.from_bytes(output[12:14]) == ETHER_TYPE[output[p.ETHERNET] >> 4]
            return [output[p.ETHERNET :]]
        return []

    def exchange(packet: bytes) -> list[bytes]:
        if len(packet) <= 1260 or version == 6:  # never fragmented by the programs, and opening a packet socket is slow
            return run(ethernet + packet)
        with director.capture_reinjected(interface) as reinjected:
            return run(ethernet + packet) + [output for frame in reinjected() for output in run(frame)]

    return Direction(inside.reverse, outside.reverse, exchange) if reply else Direction(outside, inside, exchange)


class Tayga:
    """A running ``tayga`` that maps the addresses of a client's packets as FULLNAT does. It does not translate ports."""

    def __init__(self, device: socket.socket) -> None:
        self._device = device

    def direction(self, version: int, protocol: Protocol) -> Direction:
        before = Endpoints(CLIENT[version], VIRTUAL[version], CLIENT_PORT, PORT, protocol)
        return Direction(
            before, Endpoints(LOCAL[OTHER[version]], SERVER[OTHER[version]], CLIENT_PORT, PORT, protocol), self._exchange
        )

    def _exchange(self, packet: bytes) -> list[bytes]:
        for each in (packet, _LAST):  # tayga handles packets in order
            self._device.sendto(each, ("nat64", ETHER_TYPE[each[0] >> 4]))
        sent = []
        while True:
            output, (_, _, kind, *_) = self._device.recvfrom(1 << 16)
            if kind != socket.PACKET_OUTGOING:
                if output.endswith(_LAST[-8:]):
                    return sent
                sent.append(output)


_LAST: Final = bytes(IP(src=CLIENT[4], dst=VIRTUAL[4], flags="DF") / UDP(sport=1, dport=1) / b"last one")


@contextlib.contextmanager
def running_tayga(program: str, directory: Path) -> Iterator[Tayga]:
    """Run ``tayga`` in a namespace without addresses, whose kernel ignores the translated packets."""
    pairs = [(CLIENT[4], LOCAL[6]), (VIRTUAL[4], SERVER[6]), (LOCAL[4], CLIENT[6]), (SERVER[4], VIRTUAL[6])]
    lines = ["tun-device nat64", "ipv4-addr 10.64.0.1", "ipv6-addr fd00:64::1", *(f"map {v4} {v6}" for v4, v6 in pairs)]
    (directory / "tayga.conf").write_text("\n".join(lines) + "\n")
    command = [program, "--config", str(directory / "tayga.conf")]
    with Network() as network:
        host = network.add_host("tayga")
        host.run(*command, "--mktun")
        host.set_sysctls({"ipv6/conf/nat64/disable_ipv6": 1})
        host.ip("link set nat64 up")
        host.start([*command, "--nodetach"], stdout=subprocess.DEVNULL)
        host.wait_for_carrier("nat64")
        with host.inside():
            device = network.enter_context(p.packet_socket("nat64", p.ETH_P_ALL))
        yield Tayga(device)
