"""Selects the interfaces on which handshakes are observed, and attaches the programs to them. This needs no CAP_BPF.

Invariants:

- Every attachment is a descriptor of this process, so it ends with the process. No qdisc or tc filter is used.
- No other tc program or filter can hide a packet. An interface has a packet socket whenever its tcx links are not first in both
  directions. The socket is the second choice, because the kernel clones every outgoing packet for it.
- The links of an interface are created once, so this process never competes with another one for the first position.
"""

from __future__ import annotations

import contextlib
import errno
import os
import socket
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from relevo.host.network.local_addresses import list_addresses, list_links
from relevo.planes.ebpf import syscall
from relevo.planes.ebpf.select_interfaces import ARPHRD_ETHER, L3_HARDWARE_TYPES
from relevo.planes.ebpf.syscall import BPF_F_BEFORE, TCX_EGRESS, TCX_INGRESS
from relevo.planes.ipvs.bpf_object import Program
from relevo.wire.netlink.rtnetlink import Link

# -- attachments -------------------------------------------------------------------------------------------------------

_TCX_PROGRAMS: Final = {TCX_INGRESS: "relevo_in", TCX_EGRESS: "relevo_out"}
SOCKET_PROGRAM: Final = "relevo_socket"
_SO_ATTACH_BPF: Final = 50
_ETH_P_ALL: Final = 3
_LOOPBACK_INDEX: Final = 1


class Attachments:
    """The attachments of this process on all interfaces. Not thread-safe."""

    def __init__(self, programs: Mapping[str, Program]) -> None:
        self._programs = programs
        self._interfaces: dict[int, _Interface] = {}  # by index

    def update(self, links: Collection[Link]) -> dict[str, str]:
        """Observe exactly these interfaces. Return the names of those on which that has failed, with the cause."""
        failures = {}
        for link in links:
            if link.index not in self._interfaces:
                self._interfaces[link.index] = _Interface(link, self._programs)
            try:
                self._interfaces[link.index].update(link.name)
            except OSError as error:
                if error.errno != errno.ENODEV:  # otherwise it was removed or renamed after the listing
                    failures[link.name] = socket_failure(error)
        for index in self._interfaces.keys() - {link.index for link in links}:
            self._interfaces.pop(index).close()
        return failures

    def close(self) -> None:
        self.update(())


class _Interface:
    """The tcx links and the packet socket of one interface."""

    def __init__(self, link: Link, programs: Mapping[str, Program]) -> None:
        suffix = "_l3" if link.hardware_type in L3_HARDWARE_TYPES else ""
        self._index = link.index
        self._tcx_programs = {hook: programs[name + suffix] for hook, name in _TCX_PROGRAMS.items()}
        self._socket_program = programs[SOCKET_PROGRAM]
        self._socket: socket.socket | None = None
        self._tcx_links: list[int] = []
        with contextlib.suppress(OSError):  # usually a kernel before 6.6; ``update`` then opens the socket
            for hook, program in self._tcx_programs.items():
                self._tcx_links.append(syscall.link_create(program.descriptor, link.index, hook, BPF_F_BEFORE))

    def update(self, name: str) -> None:
        """Open or close the packet socket. The links stay, because the program before them may be temporary."""
        if self._is_first():
            self._close_socket()
            return
        if self._socket is not None and self._socket.getsockname()[0] != name:  # its interface has left, and the index is reused
            self._close_socket()
        if self._socket is None:
            self._socket = open_socket(name, self._socket_program)

    def _is_first(self) -> bool:
        try:
            return all(syscall.attached_programs(self._index, hook)[:1] == [each.id] for hook, each in self._tcx_programs.items())
        except OSError:
            return False

    def _close_socket(self) -> None:
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def close(self) -> None:
        self._close_socket()
        while self._tcx_links:
            os.close(self._tcx_links.pop())


def open_socket(interface: str, program: Program) -> socket.socket:
    """Return a packet socket that runs ``program`` for the packets of an interface, or raise ``OSError``."""
    sock = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, 0)  # with protocol 0, it queues nothing before it has its filter
    try:
        sock.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_BPF, program.descriptor)
        sock.bind((interface, _ETH_P_ALL))
    except OSError:
        sock.close()
        raise
    return sock


def socket_failure(error: OSError) -> str:
    if error.errno == errno.EPERM:
        return "tcx is unavailable or another program is first, and a packet socket requires CAP_NET_RAW"
    return f"cannot open a packet socket: {error.strerror or error}"


def has_tcx() -> bool:
    try:
        syscall.attached_programs(_LOOPBACK_INDEX, TCX_INGRESS)
    except OSError:
        return False
    return True


# -- the selection of interfaces ---------------------------------------------------------------------------------------

MAX_INTERFACES: Final = 64
"""Closing a tcx link or a packet socket waits for an RCU grace period of about 15 ms, even in a process that was killed."""
_STACKED: Final = ("vlan", "macvlan", "ipvlan")
_PER_CONTAINER: Final = ("veth", "netkit")
_PER_GUEST: Final = (*_PER_CONTAINER, "tun")
_IFF_UP: Final = 1


class Selection(NamedTuple):
    links: list[Link]
    """A packet passes one of these interfaces in each direction, because each further one costs as much."""
    exceeds_limit: bool = False
    with_xdp: tuple[str, ...] = ()
    """The interfaces whose XDP program runs before the observation, and may take packets."""


def select_interfaces() -> Selection:
    """Raise ``OSError`` or ``HostError`` if the interfaces cannot be listed."""
    all_links = list_links()
    links = [link for link in all_links if _carries_packets(link)]
    if any(link.kind in _PER_CONTAINER for link in links):  # a host can have thousands without an address
        addressed = {address.index for address in list_addresses() if not address.address.startswith("fe80:")}
        links = [link for link in links if link.kind not in _PER_CONTAINER or link.index in addressed]
    indexes = {link.index for link in links}
    links = [link for link in links if link.kind not in _STACKED or link.peer_in_other_netns or link.base not in indexes]
    links.sort(key=lambda link: (link.kind in _PER_GUEST, link.index))
    with_xdp = tuple(link.name for link in all_links if link.xdp_program and indexes & {link.index, link.master})
    return Selection(links[:MAX_INTERFACES], len(links) > MAX_INTERFACES, with_xdp)


def _carries_packets(link: Link) -> bool:
    if not link.flags & _IFF_UP or link.kind in ("dummy", "ifb", "vrf"):
        return False
    if link.master_kind not in ("", "vrf"):  # the packets of a port also pass its bridge or bond
        return False
    return link.hardware_type == ARPHRD_ETHER or link.hardware_type in L3_HARDWARE_TYPES
