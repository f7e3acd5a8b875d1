"""Anonymous network namespaces. Only file descriptors of this process refer to them, so a crash leaves none behind."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any, Final

from relevo.errors import LabError
from relevo.host import libc
from relevo.host.network.netlink import route_socket
from relevo.wire.netlink import rtnetlink

CARRIER_TIMEOUT_S: Final = 10.0
"""Timeout for a link's carrier. The kernel processes link events once a second, in one queue for all namespaces."""


class NetworkNamespaces:
    def __init__(self) -> None:
        self._descriptors: dict[str, int] = {}
        self._original = _open_current_namespace()

    def create(self, name: str) -> None:
        with LabError.wrapping("cannot create a network namespace"):
            libc.unshare(libc.CLONE_NEWNET)
        self._descriptors[name] = _open_current_namespace()  # unshare(2) has moved this thread into the new namespace
        libc.setns(self._original, libc.CLONE_NEWNET)

    def descriptor(self, name: str) -> int:
        """Return the descriptor of a namespace, for moving interfaces into it (``net_ns_fd``)."""
        return self._descriptors[name]

    @contextlib.contextmanager
    def inside(self, name: str) -> Iterator[None]:
        """Move this thread into a namespace for the duration of the context. Sockets and processes created there stay there.

        Contexts do not nest: each returns to the namespace in which this object was created.
        """
        libc.setns(self._descriptors[name], libc.CLONE_NEWNET)
        try:
            yield
        finally:
            libc.setns(self._original, libc.CLONE_NEWNET)

    def close(self) -> None:
        """Release the namespaces. The kernel deletes each one when its last process exits."""
        for descriptor in (*self._descriptors.values(), self._original):
            os.close(descriptor)
        self._descriptors.clear()


def _open_current_namespace() -> int:
    """Return a descriptor of this thread's namespace. It keeps the namespace alive, as a process in it does."""
    return os.open("/proc/thread-self/ns/net", os.O_RDONLY | os.O_CLOEXEC)


@contextlib.contextmanager
def netlink() -> Iterator[Any]:
    """Open a netlink socket in the namespace of this thread."""
    import pyroute2

    with pyroute2.IPRoute() as ip:
        yield ip


def index_of(ip: Any, name: str) -> int:
    return int(ip.link_lookup(ifname=name)[0])


def bring_up(ip: Any, name: str) -> None:
    ip.link("set", index=index_of(ip, name), state="up")


def await_carrier(ip: Any, name: str) -> None:
    """Wait until an interface that is up has a carrier. Until then the kernel silently drops outgoing packets."""
    index = index_of(ip, name)
    deadline = time.monotonic() + CARRIER_TIMEOUT_S
    while str(ip.get_links(index)[0].get_attr("IFLA_OPERSTATE")) != "UP":
        if time.monotonic() > deadline:
            raise LabError(f"interface {name} has no carrier after {CARRIER_TIMEOUT_S:.0f} s: its veth peer may be down")
        time.sleep(0.02)


def enter_user_namespace() -> None:
    """Enter a new user namespace as its root; raise ``OSError`` if that is not allowed. This cannot be undone.

    The process also enters a new network namespace, because it would not be permitted to return to the host's after leaving it.
    """
    uid, gid = os.geteuid(), os.getegid()  # read first: in the new namespace they are unmapped
    libc.unshare(libc.CLONE_NEWUSER | libc.CLONE_NEWNET)
    Path("/proc/self/setgroups").write_text("deny", encoding="ascii")  # required before writing gid_map (user_namespaces(7))
    Path("/proc/self/uid_map").write_text(f"0 {uid} 1", encoding="ascii")
    Path("/proc/self/gid_map").write_text(f"0 {gid} 1", encoding="ascii")


@cache
def mount_private_bpffs() -> None:
    """Mount a private BPF file system for this process and its children. A second call has no effect.

    An eBPF data plane is pinned so that it stays loaded after its daemon exits. The lab's data planes must be removed with the
    lab, even after a crash. If the mount is not allowed, the eBPF data plane is not allowed either.
    """
    with contextlib.suppress(OSError):
        libc.unshare(libc.CLONE_NEWNS)
        libc.make_mounts_private()
        libc.mount("bpf", "/sys/fs/bpf", "bpf")


def unavailable_reason() -> str:
    """Return why network namespaces are unavailable, or an empty string. A child tests it: a user namespace cannot be left."""
    reader, writer = os.pipe()
    pid = os.fork()
    if pid == 0:
        try:
            if os.geteuid() != 0:
                enter_user_namespace()
            libc.unshare(libc.CLONE_NEWNET)
            for kind in ("veth", "bridge"):  # pyroute2 would take longer to import than all of ``relevo doctor``
                route_socket().request(rtnetlink.add_lone_link, kind)
        except BaseException as error:  # the child must never return into the parent's code
            os.write(writer, str(error).encode()[:200] or b"refused")
        os._exit(0)  # this also deletes the namespace and its links
    os.close(writer)  # otherwise the read would never reach EOF
    with open(reader, "rb") as pipe:
        answer = pipe.read()
    os.waitpid(pid, 0)
    return answer.decode("utf-8", "replace")
