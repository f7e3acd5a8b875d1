"""Builds hosts and LANs from network namespaces. Nothing is connected to the network of the real host.

with Network() as network:
    node = network.add_host("node", FORWARDING)
    network.connect(node, "lan", "192.0.2.1/24")
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import signal
import socket
import struct
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from relevo.lab.namespaces import CARRIER_TIMEOUT_S, NetworkNamespaces, await_carrier, bring_up, index_of, netlink
from tests.support.waiting import wait_until

PATH: Final = os.environ.get("PATH", "") + ":/usr/sbin:/sbin"
COMMAND_LIMIT_S: Final = 120.0
FORWARDING: Final = {"ipv4/ip_forward": 1}
NO_ARP_FOR_LOOPBACK: Final = {"ipv4/conf/all/arp_ignore": 1, "ipv4/conf/all/arp_announce": 2}
"""The sysctls of a real server with direct routing."""
SIOCSIFFLAGS: Final = 0x8914
IFF_UP: Final = 1
END_WITH_PARENT: Final = ("setpriv", "--pdeathsig", "KILL")


class Host:
    """A network namespace, and the programs that were started in it."""

    def __init__(self, namespaces: NetworkNamespaces, name: str) -> None:
        namespaces.create(name)
        self.name = name
        self.path = f"/proc/{os.getpid()}/fd/{namespaces.descriptor(name)}"
        """The namespace as an argument for ``ip`` and ``nsenter``."""
        self._namespaces = namespaces
        self._processes: list[subprocess.Popen[Any]] = []

    def inside(self) -> contextlib.AbstractContextManager[None]:
        """Move this thread into the host. These contexts do not nest."""
        return self._namespaces.inside(self.name)

    def socket(self, family: int = socket.AF_INET, kind: int = socket.SOCK_STREAM) -> socket.socket:
        with self.inside():
            return socket.socket(family, kind)

    def set_sysctls(self, values: Mapping[str, object]) -> None:
        """Write files below /proc/sys/net."""
        with self.inside():
            for name, value in values.items():
                Path("/proc/sys/net", name).write_text(str(value))

    def run(self, *argv: str, stdin: str = "", limit_s: float = COMMAND_LIMIT_S) -> str:
        """Run a program that must succeed, and return its output."""
        environment = os.environ | {"PATH": PATH}
        with self.inside():
            done = subprocess.run(
                argv, input=stdin, env=environment, capture_output=True, text=True, timeout=limit_s, check=False
            )
        assert done.returncode == 0, f"{self.name}: {' '.join(argv)} {stdin}: {done.stderr}"
        return done.stdout

    def shell(self, script: str) -> str:
        return self.run("sh", "-ec", script)

    def ip(self, *commands: str) -> str:
        return self.run("ip", "-batch", "-", stdin="\n".join(commands))

    def add_veth(self, interface: str, peer: Host, peer_interface: str) -> None:
        """Connect this host directly to another one. This starts no program, which is slow in a user-mode kernel."""
        with self.inside(), netlink() as ip:
            # Both ends are created here, so that their indexes differ. With equal ones, Linux 6.1 delays the carrier by a second.
            ip.link("add", ifname=interface, kind="veth", peer={"ifname": "moving"})
            ip.link("set", index=index_of(ip, "moving"), ifname=peer_interface, net_ns_fd=self._namespaces.descriptor(peer.name))
            bring_up(ip, interface)
        with peer.inside(), netlink() as ip:
            bring_up(ip, peer_interface)
            await_carrier(ip, peer_interface)

    def wait_for_carrier(self, interface: str) -> None:
        """The kernel may take a second to process a new carrier, and drops outgoing packets until then."""
        wait_until(lambda: "state UP" in self.ip(f"link show dev {interface}"), CARRIER_TIMEOUT_S, f"{interface} has a carrier")

    def start(self, argv: Sequence[str | Path], **options: Any) -> subprocess.Popen[Any]:
        """Start a program in its own process group. It is killed when the network is closed or the calling thread ends."""
        options.setdefault("env", os.environ | {"PATH": PATH})
        with self.inside():
            process = subprocess.Popen([*END_WITH_PARENT, *argv], start_new_session=True, **options)
        self._processes.append(process)
        return process

    def kill_programs(self) -> None:
        while self._processes:
            kill_group(self._processes.pop())


class CurrentHost(Host):
    """The network namespace that the test is already in, such as that of ``lone_host``. This needs no privileges."""

    def __init__(self) -> None:
        self.name = "local"
        self._processes = []

    def inside(self) -> contextlib.AbstractContextManager[None]:
        return contextlib.nullcontext()


def kill_group(process: subprocess.Popen[Any]) -> None:
    """Kill a program of ``Host.start`` with its children."""
    if process.returncode is None:  # otherwise another process may have this ID by now
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


class Network(contextlib.ExitStack):
    """Hosts, and one bridge for each LAN. The bridges are in the host ``switch``. Callbacks run before the hosts are removed."""

    def __init__(self) -> None:
        super().__init__()
        self._namespaces = self.enter_context(contextlib.closing(NetworkNamespaces()))
        self._lans: set[str] = set()
        self._ports: dict[tuple[str, str], str] = {}
        self.hosts: dict[str, Host] = {}
        self.callback(self._kill_programs)
        self.switch = self.add_host("switch")

    def _kill_programs(self) -> None:
        for host in self.hosts.values():
            host.kill_programs()

    def inside(self, name: str) -> contextlib.AbstractContextManager[None]:
        return self.hosts[name].inside()

    def add_host(self, name: str, sysctls: Mapping[str, object] | None = None) -> Host:
        host = Host(self._namespaces, name)
        self.hosts[name] = host
        # A new namespace inherits the IPv4 settings of the real host.
        host.set_sysctls({"ipv4/conf/all/rp_filter": 0, "ipv4/conf/default/rp_filter": 0, "ipv4/ip_forward": 0})
        # A router sends no neighbour solicitation for a forwarded packet while its link-local address is tentative.
        with contextlib.suppress(FileNotFoundError):  # the kernel may have no IPv6
            host.set_sysctls({"ipv6/conf/default/accept_dad": 0})
        host.set_sysctls(sysctls or {})
        with host.socket() as sock:  # faster than ip(8) in a user-mode kernel
            fcntl.ioctl(sock, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))
        return host

    def add_lan(self, lan: str) -> None:
        """Create the bridge of a LAN, unless it exists."""
        if lan not in self._lans:
            self._lans.add(lan)
            self.switch.ip(f"link add name {lan} up type bridge forward_delay 0 mcast_snooping 0")

    def add_port(self, namespace: str, lan: str, interface: str = "eth0") -> None:
        """Give any network namespace, identified by a path or a process ID, an unconfigured interface in a LAN."""
        self.add_lan(lan)
        port = f"port{len(self._ports)}"
        self._ports[namespace, interface] = port
        self.switch.ip(f"link add {port} up master {lan} type veth peer name {interface} netns {namespace}")

    def connect(self, host: Host, lan: str, *addresses: str, interface: str = "eth0") -> None:
        """Give a host an interface in a LAN, which is created at its first use."""
        self.add_port(host.path, lan, interface)
        host.ip(*(f"address add {address} dev {interface}" for address in addresses), f"link set dev {interface} up")
        host.wait_for_carrier(interface)

    def port_of(self, host: Host, interface: str = "eth0") -> str:
        """Return the interface of the switch to which an interface of a host is connected."""
        return self._ports[host.path, interface]
