"""Network namespaces without names. They are descriptors of their process, so that a crash leaves none behind."""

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

CARRIER_S: Final = 10.0
"""How long a link may take to get its carrier: the kernel handles link events once a second, in one queue for all namespaces."""


class NetworkNamespaces:
    """Namespaces by name. Only this object knows the names; for the system, they are descriptors of this process."""

    def __init__(self) -> None:
        self._descriptors: dict[str, int] = {}
        self._home = _own_namespace()

    def make(self, name: str) -> None:
        """Make a network namespace."""
        try:
            libc.unshare(libc.CLONE_NEWNET)
        except OSError as error:
            raise LabError(f"cannot make a network namespace: {error}") from error
        self._descriptors[name] = _own_namespace()  # the only way to make one is to enter it
        libc.setns(self._home, libc.CLONE_NEWNET)

    def descriptor(self, name: str) -> int:
        """Return the descriptor of a namespace, for moving interfaces into it (``net_ns_fd``)."""
        return self._descriptors[name]

    @contextlib.contextmanager
    def inside(self, name: str) -> Iterator[None]:
        """Put this thread into a namespace while the context lasts. Sockets and processes that it makes there stay there.

        Contexts do not nest: each leads back to the namespace that this object was made in.
        """
        libc.setns(self._descriptors[name], libc.CLONE_NEWNET)
        try:
            yield
        finally:
            libc.setns(self._home, libc.CLONE_NEWNET)

    def close(self) -> None:
        """Give up the namespaces; each goes with the last process in it."""
        for descriptor in (*self._descriptors.values(), self._home):
            os.close(descriptor)
        self._descriptors.clear()


def _own_namespace() -> int:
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
    """Wait until an interface that is up has its carrier: until then the kernel silently drops what it should send."""
    index = index_of(ip, name)
    deadline = time.monotonic() + CARRIER_S
    while str(ip.get_links(index)[0].get_attr("IFLA_OPERSTATE")) != "UP":
        if time.monotonic() > deadline:
            raise LabError(f"{name} has no carrier after {CARRIER_S:.0f} s: is the other end of its cable up?")
        time.sleep(0.02)


def become_root_of_a_user_namespace() -> None:
    """Enter a user namespace as its root; ``OSError`` where that is not allowed. It cannot be undone.

    The process also enters a new network namespace: it may leave the machine's, but could not return to it.
    """
    uid, gid = os.geteuid(), os.getegid()  # before: in the new namespace they are those of nobody
    libc.unshare(libc.CLONE_NEWUSER | libc.CLONE_NEWNET)
    Path("/proc/self/setgroups").write_text("deny", encoding="ascii")  # else the kernel takes no gid_map (user_namespaces(7))
    Path("/proc/self/uid_map").write_text(f"0 {uid} 1", encoding="ascii")
    Path("/proc/self/gid_map").write_text(f"0 {gid} 1", encoding="ascii")


@cache
def own_bpf_file_system() -> None:
    """Give this process and its children a private BPF file system, which ends with them; a second call changes nothing.

    An eBPF data plane is pinned so that it outlives its daemon; those of the lab must not outlive the lab, however it ends.
    Where the mount is not allowed, the eBPF plane is not either.
    """
    with contextlib.suppress(OSError):
        libc.unshare(libc.CLONE_NEWNS)
        libc.make_mounts_private()
        libc.mount("bpf", "/sys/fs/bpf", "bpf")


def unavailable_reason() -> str:
    """Return why network namespaces cannot be made here; empty when they can. A child tries: a user namespace is for good."""
    reader, writer = os.pipe()
    pid = os.fork()
    if pid == 0:
        try:
            if os.geteuid() != 0:
                become_root_of_a_user_namespace()
            libc.unshare(libc.CLONE_NEWNET)
            with netlink() as ip:
                ip.link("add", ifname="t0", kind="veth", peer={"ifname": "t1"})
                ip.link("add", ifname="br0", kind="bridge")
        except BaseException as error:  # whatever it is, the child must not return into the parent's code
            os.write(writer, str(error).encode()[:200] or b"refused")
        os._exit(0)  # its namespace goes with it, and the links in there
    os.close(writer)  # else there would be no end to read to
    answer = b""
    while data := os.read(reader, 200):
        answer += data
    os.close(reader)
    os.waitpid(pid, 0)
    return answer.decode("utf-8", "replace")
