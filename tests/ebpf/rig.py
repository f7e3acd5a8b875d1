"""A client, a director and servers in separate namespaces, connected by veth pairs, with an eBPF data plane on the director."""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import shutil
import socket
import struct
import threading
from collections.abc import Iterator
from functools import partial
from ipaddress import ip_interface
from typing import Any

from pyroute2.netlink.exceptions import NetlinkError

from relevo.lab.namespaces import index_of, netlink
from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.service_table import AddServer, AddService, ServerEntry, ServiceEntry
from relevo.planes.ebpf import syscall
from relevo.planes.ebpf.loader.map_sizes import Sizes
from relevo.planes.ebpf.plane import EbpfPlane
from relevo.planes.registry import BPF_FILE_SYSTEM
from relevo.wire.netlink.rtnetlink import NODAD
from relevo.wire.netlink.traffic_control import INGRESS
from tests.blocking_plane import BlockingPlane
from tests.support.network import Host, Network
from tests.support.socket_thread import datagrams, socket_thread
from tests.support.waiting import wait_until

VIRTUAL = "10.1.0.240"
VIRTUAL_6 = "fd00:1::240"
PORT = 8080
NAMES = "ABCD"
SMALL = Sizes(connections=8192, services=256, servers=1024, server_lists=1 << 18)
RTN_LOCAL = 2
ADDRESS_FAMILY = {4: socket.AF_INET, 6: socket.AF_INET6}
PAYLOAD = bytes(range(251)) * 15
ACCEPT_ALL = struct.pack("<BxxxIB7x", 0xB4, 0, 0x95)
"""A program that returns TC_ACT_OK, which ends the chain."""
FORWARDING_ON = {"ipv4/ip_forward": 1, "ipv6/conf/all/forwarding": 1}
IP_MTU_DISCOVER, IP_PMTUDISC_DONT, IP_PMTUDISC_DO = 10, 0, 2


def add_addresses(host: Host, interface: str, *addresses: str) -> None:
    """Add addresses with their prefix lengths, and wait until they receive packets.

    Even without DAD, the kernel activates an IPv6 address from a work queue. In User-Mode Linux, that can take several seconds.
    """
    with host.inside(), netlink() as ip:
        for address in map(ip_interface, addresses):
            text, flags = str(address.ip), NODAD if address.version == 6 else 0
            ip.addr("add", index=index_of(ip, interface), address=text, prefixlen=address.network.prefixlen, flags=flags)
            if address.version == 6:
                local_routes = partial(ip.route, "dump", family=socket.AF_INET6, type=RTN_LOCAL, dst=text)
                wait_until(lambda routes=local_routes: list(routes()), 60, f"{text} is local")


@contextlib.contextmanager
def temporary(host: Host, kind: str, arguments: str) -> Iterator[None]:
    """Add an address or a route to a host of a network that several tests share, and delete it afterwards."""
    host.ip(f"{kind} add {arguments}")
    try:
        yield
    finally:
        host.ip(f"{kind} delete {arguments}")


class DirectorNetwork(Network):
    """Namespaces ``client``, ``director``, ``servers``, and ``neighbour`` on the servers' LAN; addresses of both families."""

    def __init__(self) -> None:
        super().__init__()
        self.client, self.director, self.servers, neighbour = map(self.add_host, ("client", "director", "servers", "neighbour"))
        self.client.add_veth("eth0", self.director, "outside")
        for host, interface in ((self.servers, "eth0"), (self.director, "inside"), (neighbour, "eth0")):
            self.connect(host, "lan", interface=interface)
        self.servers.add_veth("side", self.client, "flank")
        add_addresses(self.servers, "side", "10.3.0.2/24")
        add_addresses(self.client, "flank", "10.3.0.1/24")
        add_addresses(neighbour, "eth0", "10.2.0.99/24")
        add_addresses(self.director, "outside", "10.1.0.1/24", VIRTUAL, "fd00:1::1/64", VIRTUAL_6)
        add_addresses(self.director, "inside", "10.2.0.1/24", "fd00:2::1/64")
        add_addresses(self.client, "eth0", "10.1.0.2/24", "fd00:1::2/64")
        for number in range(11, 11 + len(NAMES)):
            add_addresses(self.servers, "eth0", f"10.2.0.{number}/24", f"fd00:2::{number}/64")
        self.director.ip("route add 10.7.0.0/16 via 10.1.0.2 proto static")
        self.director.set_sysctls(FORWARDING_ON)
        for host, number in ((self.client, 1), (self.servers, 2)):
            host.ip(f"route add default via 10.{number}.0.1 proto static", f"route add ::/0 via fd00:{number}::1 proto static")
        self.client.ip("route add local 10.7.0.0/16 dev lo proto static")

    def low_mtu(self, address: str, interface: str, mtu: int) -> contextlib.AbstractContextManager[None]:
        """Give the director a temporary host route with a locked MTU."""
        return temporary(self.director, "route", f"{address} dev {interface} mtu lock {mtu}")

    def socket(self, namespace: str, kind: int = socket.SOCK_STREAM, family: int = socket.AF_INET) -> socket.socket:
        """Create a socket in a namespace."""
        created = self.hosts[namespace].socket(family, kind)
        created.settimeout(5.0)
        if kind == socket.SOCK_STREAM:  # with this option, Linux may give two UDP clients the same port
            created.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        return created


class Servers:
    """The TCP and UDP servers A, B, C and D. Each sends its name, echoes data, and stays open after a client's half-close."""

    def __init__(self, network: DirectorNetwork, namespace: str = "servers", addresses: dict[str, str] | None = None) -> None:
        self._network, self._namespace = network, namespace
        self._lock = threading.Lock()
        self._held: list[socket.socket] = []
        self._threads = contextlib.ExitStack()
        self.addresses = {name: f"10.2.0.{11 + i}" for i, name in enumerate(NAMES)} if addresses is None else addresses
        for name, address in self.addresses.items():
            self.serve(name, Endpoint(address, PORT))

    def serve(self, name: str, endpoint: Endpoint) -> None:
        family = socket.AF_INET6 if ":" in endpoint.address else socket.AF_INET
        stream = self._network.socket(self._namespace, socket.SOCK_STREAM, family)
        stream.bind((endpoint.address, endpoint.port))
        stream.listen(512)
        datagram = self._network.socket(self._namespace, socket.SOCK_DGRAM, family)
        datagram.bind((endpoint.address, endpoint.port))
        self._threads.enter_context(socket_thread(stream, self._accept, name))
        self._threads.enter_context(socket_thread(datagram, self._echo, name))

    def _accept(self, stream: socket.socket, name: str) -> None:
        with contextlib.suppress(OSError):
            while True:
                sock, peer = stream.accept()
                threading.Thread(target=self._handle, args=(sock, name, peer[0]), daemon=True).start()

    def _handle(self, sock: socket.socket, name: str, peer: str) -> None:
        with contextlib.suppress(OSError):
            sock.sendall(f"{name} {peer}\n".encode())
            while data := sock.recv(1 << 16):
                sock.sendall(data)
        with self._lock:
            self._held.append(sock)

    def _echo(self, datagram: socket.socket, name: str) -> None:
        with contextlib.suppress(OSError):
            for data, peer in datagrams(datagram):
                datagram.sendto(f"{name} {peer[0]}\n".encode() + data, peer)

    def release(self) -> None:
        """Close the connections that clients have closed."""
        with self._lock:
            held, self._held = self._held, []
        for sock in held:
            sock.close()

    def close(self) -> None:
        self.release()
        self._threads.close()


class Plane(BlockingPlane):
    """A synchronous wrapper for an eBPF data plane in the director's namespace."""

    def __init__(self, network: DirectorNetwork, name: str = "test", sizes: Sizes = SMALL, *, hooks: str = "auto") -> None:
        self.path = BPF_FILE_SYSTEM / "relevo" / f"{name}-{os.getpid()}"  # parallel test processes share the BPF file system
        super().__init__(EbpfPlane(self.path, sizes, hooks=hooks), network)

    def serve(self, key: ServiceKey, *servers: ServerEntry, **fields: Any) -> None:
        assert self.apply(AddService(ServiceEntry(key=key, **fields)), *(AddServer(key, server) for server in servers)) == []

    def reasons(self) -> dict[str, int]:
        return self.plane.drop_counters()

    def remove(self) -> None:
        self._run(self.plane.remove)
        shutil.rmtree(self.path, ignore_errors=True)


@contextlib.contextmanager
def running(network: DirectorNetwork, name: str = "test", sizes: Sizes = SMALL, *, hooks: str = "auto") -> Iterator[Plane]:
    """Yield an attached data plane, and remove it afterwards."""
    plane = Plane(network, name, sizes, hooks=hooks)
    shutil.rmtree(plane.path, ignore_errors=True)
    plane.observe()
    try:
        prime_allocator(plane.plane)
        yield plane
    finally:
        plane.remove()


def fill_map(hash_map: syscall.Map, count: int) -> bytes:
    """Add ``count`` entries whose values have all bits set, and return their keys."""
    keys = b"".join(number.to_bytes(hash_map.key_size, "little") for number in range(count))
    while hash_map.lookup(keys[-hash_map.key_size :]) is None:
        try:
            hash_map.update_many(keys, b"\xff" * hash_map.value_size * count, count)
        except OSError as error:  # User-Mode Linux refills the map's allocator only at a timer tick
            if error.errno != errno.ENOMEM:
                raise
    return keys


def prime_allocator(plane: EbpfPlane) -> None:
    """Let User-Mode Linux open a burst of FULLNAT connections. The allocator of a new map has only four free entries."""
    translations = plane.open()[0].maps["translations"]
    count = min(64, translations.max_entries)
    translations.delete_many(fill_map(translations, count), count)


def socket_type(protocol: Protocol) -> int:
    """Return the socket type for a protocol."""
    return socket.SOCK_STREAM if protocol is Protocol.TCP else socket.SOCK_DGRAM


def add_marking_filter(host: Host, interface: str, mark: int) -> None:
    """Add a first tc filter that sets a firewall mark on every incoming packet and continues with the next filter."""
    steps = ((0xB4, 0x02, 0, mark), (0x63, 0x21, 8, 0), (0xB4, 0x00, 0, -1), (0x95, 0x00, 0, 0))
    program = load_classifier(b"".join(struct.pack("<BBhi", *step) for step in steps))
    with host.inside(), netlink() as ip:
        index = index_of(ip, interface)
        with contextlib.suppress(NetlinkError):  # the data plane may have added it
            ip.tc("add", "clsact", index)
        ip.tc("add-filter", "bpf", index, parent=INGRESS, prio=1, fd=program, name="mark", classid=1, direct_action=True)
    os.close(program)


class ProgramLoadAttr(ctypes.Structure):
    _fields_ = [
        ("prog_type", ctypes.c_uint32),
        ("insn_cnt", ctypes.c_uint32),
        ("insns", ctypes.c_char_p),
        ("license", ctypes.c_char_p),
    ]


def load_classifier(code: bytes) -> int:
    """Load the instructions of a TC program."""
    prog_load, sched_cls = 5, 3
    return syscall.bpf(prog_load, ProgramLoadAttr(sched_cls, len(code) // 8, code, b"GPL"), "program")
