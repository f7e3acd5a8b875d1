"""Captures the packets that a node originates, at its ports of the switch, and counts them by class.

The clients and servers send with ``FOREIGN_TTL``, which distinguishes the packets that a node only forwards. The nodes have
permanent neighbour entries, so every ARP request comes from a daemon.
"""

from __future__ import annotations

import bisect
import socket
import struct
from collections import Counter
from collections.abc import Iterable
from typing import Final

from relevo.wire.sync import sync_notice
from tests.interop.host_effects.sites import CLIENT, CLIENT_SIDE, SERVER_SIDE, SERVERS
from tests.support.network import Host

FOREIGN_TTL: Final = 128
"""This must be a common initial value, because the reset filter recognises forwarded segments by their TTL."""
ETH_P_ALL, ETH_P_IP, ETH_P_ARP, ETH_P_IPV6 = 0x0003, 0x0800, 0x0806, 0x86DD
SO_RCVBUFFORCE, SO_TIMESTAMP = 33, 29
SOL_PACKET, PACKET_STATISTICS, PACKET_IGNORE_OUTGOING = 263, 6, 23
VRRP, SYNC_PORT, ICMP_UNREACHABLE = 112, 8848, 3
SYN, RST, ACK = 0x02, 0x04, 0x10
FIRST_NON_EPHEMERAL_PORT: Final = 61000
VIRTUAL_MAC_PREFIX: Final = bytes.fromhex("00005e0001")
VIPS_AND_ADJACENT: Final = range(96, 120)
"""A reply to a probe causes probes for adjacent addresses, which identify proxy ARP."""
OWN_ADDRESSES: Final = frozenset((*CLIENT_SIDE.values(), *SERVER_SIDE.values()))

VIP_PROBE: Final = "ARP request for a VIP or an adjacent address"
PEER_PROBE: Final = "ARP request for the peer"
SYNC_MESSAGE: Final = "sync message"
SYNC_NOTICE: Final = "sync notice"
CONNECTION: Final = "connection to a server's port"
RAW_SYN: Final = "SYN without a socket"
RAW_RESET: Final = "reset for a SYN without a socket"
RAW_UNREACHABLE: Final = "ICMP error for the reply to a SYN without a socket"


class Capture:
    def __init__(self, switch: Host, ports: Iterable[str]) -> None:
        self._sockets = []
        for port in ports:
            sock = switch.socket(socket.AF_PACKET, socket.SOCK_RAW)
            sock.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 1 << 23)
            sock.setsockopt(socket.SOL_SOCKET, SO_TIMESTAMP, 1)
            sock.setsockopt(SOL_PACKET, PACKET_IGNORE_OUTGOING, 1)
            sock.bind((port, ETH_P_ALL))
            sock.setblocking(False)
            self._sockets.append(sock)

    def take(self) -> tuple[dict[str, int], int]:
        """Return the counts by class since the previous call, and the most ARP broadcasts that a port had in one second."""
        counts: Counter[str] = Counter()
        peak = 0
        for sock in self._sockets:
            broadcast_times = []
            for frame, received_at in _drain(sock):
                if _is_kernel_arp(frame):
                    continue
                if name := classify(frame):
                    counts[name] += 1
                if frame[:6] == b"\xff" * 6 and int.from_bytes(frame[12:14]) == ETH_P_ARP:
                    broadcast_times.append(received_at)
            peak = max(peak, _peak_per_second(broadcast_times))
        return dict(counts), peak


def _drain(sock: socket.socket) -> list[tuple[bytes, float]]:
    frames = []
    while True:
        try:
            frame, ((_, _, timestamp),), _, _ = sock.recvmsg(2048, 64)
        except BlockingIOError:
            break
        seconds, microseconds = struct.unpack("qq", timestamp)
        frames.append((frame, seconds + microseconds / 1e6))
    _, dropped = struct.unpack("II", sock.getsockopt(SOL_PACKET, PACKET_STATISTICS, 8))
    assert not dropped, f"the capture has lost {dropped} packets"
    return frames


def _is_kernel_arp(frame: bytes) -> bool:
    """A daemon creates the macvlan, so that has no permanent neighbour entry for the client."""
    is_arp = int.from_bytes(frame[12:14]) == ETH_P_ARP
    return is_arp and frame[6:11] == VIRTUAL_MAC_PREFIX and frame[38:42] == socket.inet_aton(CLIENT)


def _peak_per_second(times: list[float]) -> int:
    return max((bisect.bisect_left(times, start + 1) - number for number, start in enumerate(times)), default=0)


def classify(frame: bytes) -> str:
    """Return the class of a frame, or an empty string if it is not compared by its class."""
    ethertype = int.from_bytes(frame[12:14])
    payload = frame[14:]
    if ethertype == ETH_P_ARP:
        return _classify_arp(payload)
    if ethertype == ETH_P_IP:
        return _classify_ipv4(payload)
    if ethertype == ETH_P_IPV6:
        return _classify_ipv6(payload)
    return f"EtherType {ethertype:04x}"


def _classify_arp(packet: bytes) -> str:
    is_reply = packet[7] == 2
    sender, target = socket.inet_ntoa(packet[14:18]), socket.inet_ntoa(packet[24:28])
    if is_reply or sender == target:  # the failover comparison covers gratuitous ARP
        return ""
    host_number = packet[27]
    if target in OWN_ADDRESSES:
        is_own = host_number == packet[13]  # the MAC address of a node ends with its host number
        return VIP_PROBE if is_own else PEER_PROBE
    if host_number in VIPS_AND_ADJACENT:
        return VIP_PROBE
    return f"ARP request for {target}"


def _classify_ipv4(packet: bytes) -> str:
    ttl, protocol = packet[8], packet[9]
    source, destination = socket.inet_ntoa(packet[12:16]), socket.inet_ntoa(packet[16:20])
    payload = packet[(packet[0] & 0x0F) * 4 :]
    if ttl in (FOREIGN_TTL, FOREIGN_TTL - 1):
        return ""
    if protocol in (VRRP, socket.IPPROTO_IGMP):  # the memberships are compared instead of their reports
        return ""
    if protocol == socket.IPPROTO_TCP:
        return _classify_tcp(source, destination, payload)
    if protocol == socket.IPPROTO_UDP and int.from_bytes(payload[2:4]) == SYNC_PORT:
        return SYNC_NOTICE if sync_notice.decode(payload[8:], 0) else SYNC_MESSAGE
    if protocol == socket.IPPROTO_UDP:
        return f"UDP to {destination}:{int.from_bytes(payload[2:4])}"
    if protocol == socket.IPPROTO_ICMP:
        return _classify_icmp(destination, payload)
    return f"IP protocol {protocol} to {destination}"


def _classify_icmp(destination: str, message: bytes) -> str:
    quoted = message[8:]
    is_tcp_error = message[0] == ICMP_UNREACHABLE and quoted[9] == socket.IPPROTO_TCP
    if is_tcp_error and int.from_bytes(quoted[22:24]) >= FIRST_NON_EPHEMERAL_PORT:
        return RAW_UNREACHABLE
    return f"ICMP type {message[0]} to {destination}"


def _classify_tcp(source: str, destination: str, segment: bytes) -> str:
    source_port, port = struct.unpack_from("!HH", segment)
    flags = segment[13]
    is_syn = flags & (SYN | ACK) == SYN
    if source_port >= FIRST_NON_EPHEMERAL_PORT and is_syn:
        return RAW_SYN
    if source_port >= FIRST_NON_EPHEMERAL_PORT and flags & RST:
        return RAW_RESET
    if source in OWN_ADDRESSES and destination in SERVERS:
        return f"{CONNECTION} {port}" if is_syn else ""
    return f"TCP {'reset' if flags & RST else 'segment'} from {source} to {destination}"


def _classify_ipv6(packet: bytes) -> str:
    protocol, destination = packet[6], socket.inet_ntop(socket.AF_INET6, packet[24:40])
    if destination == "ff02::16":  # the memberships are compared instead of their reports
        return ""
    if protocol == socket.IPPROTO_ICMPV6:
        return f"ICMPv6 type {packet[40]}"
    return f"IPv6 protocol {protocol} to {destination}"
