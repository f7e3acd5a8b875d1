"""Finds the sockets of this host, and the processes that listen on TCP ports, as ``ss`` does (proc_net(5), proc_pid_fd(5))."""

from __future__ import annotations

import os
import struct
from collections.abc import Collection, Iterator
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final, NamedTuple

from relevo.model import Endpoint, Protocol

_IPV4_MAPPED: Final = bytes(10) + b"\xff\xff"
_LISTEN: Final = "0A"
"""``TCP_LISTEN`` in the state column."""
_ESTABLISHED: Final = "01"
_UNCONNECTED: Final = "07"
"""The state of a UDP server's socket."""


class Listener(NamedTuple):
    endpoint: Endpoint
    pid: int
    name: str
    arguments: list[str]


def listeners(ports: Collection[int]) -> Iterator[Listener]:
    """Yield a process for each socket that listens on one of these ports. Only root can see those of other users."""
    sockets = {f"socket:[{inode}]": endpoint for endpoint, inode in _listening_sockets() if endpoint.port in ports}
    for process in Path("/proc").glob("[0-9]*") if sockets else ():
        with suppress(OSError):  # the process has exited, or belongs to another user
            for descriptor in (process / "fd").iterdir():
                with suppress(FileNotFoundError):  # it was closed meanwhile
                    if endpoint := sockets.pop(os.readlink(descriptor), None):
                        name, command_line = ((process / file).read_text(errors="replace") for file in ("comm", "cmdline"))
                        yield Listener(endpoint, int(process.name), name.strip(), command_line.split("\0"))


def listening_endpoints(protocol: Protocol) -> set[Endpoint]:
    return {endpoint for endpoint, _ in _listening_sockets(protocol)}


def has_listener(protocol: Protocol, endpoint: Endpoint) -> bool:
    """Whether a socket may accept the clients of a port, at an address or, without one, at any. This is assumed for SCTP."""
    if protocol is Protocol.SCTP:
        return True
    if not endpoint.address:
        return any(own.port == endpoint.port for own in listening_endpoints(protocol))
    addresses = (endpoint.address, "::", "::" if ":" in endpoint.address else "0.0.0.0")  # noqa: S104 - nothing is bound
    return any(own.port == endpoint.port and own.address in addresses for own, _ in _listening_sockets(protocol))


def open_tcp_connections(peers: Collection[Endpoint]) -> set[tuple[Endpoint, Endpoint]]:
    """Return the local and the remote end of each established connection to one of these peers."""
    connections = set()
    for table in ("tcp", "tcp6"):
        with suppress(FileNotFoundError), open(f"/proc/thread-self/net/{table}", encoding="ascii") as lines:  # without IPv6
            for line in lines:
                _, local, remote, state, *_ = line.split()
                if state == _ESTABLISHED and (peer := _endpoint(remote)) in peers:
                    connections.add((_endpoint(local), peer))
    return connections


def _endpoint(column: str) -> Endpoint:
    words, _, port = column.partition(":")  # the address consists of 32-bit words in host byte order
    packed = b"".join(struct.pack("=I", int(words[at : at + 8], 16)) for at in range(0, len(words), 8))
    return Endpoint(str(ip_address(packed.removeprefix(_IPV4_MAPPED))), int(port, 16))


def _listening_sockets(protocol: Protocol = Protocol.TCP) -> Iterator[tuple[Endpoint, str]]:
    """Yield the address and the inode of each listening socket in this thread's network namespace."""
    is_tcp = protocol is Protocol.TCP
    for table in ("tcp", "tcp6") if is_tcp else ("udp", "udp6"):
        with suppress(OSError), open(f"/proc/thread-self/net/{table}", encoding="ascii") as lines:  # IPv6 may be disabled
            for line in lines:
                _, local, _, state, *columns = line.split()
                if state == (_LISTEN if is_tcp else _UNCONNECTED):
                    yield _endpoint(local), columns[5]
                elif is_tcp and state != "st":  # listeners come first, and a busy proxy has a million other lines
                    break
