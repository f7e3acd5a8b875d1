"""The supervisor's side of the ``proxy`` plane. The balancer controls the process, by a socket that outlives both."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable
from ctypes import CDLL
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from relevo.daemon import sandbox
from relevo.daemon.balancer import ROLES
from relevo.daemon.channel import pack
from relevo.daemon.component import Daemon
from relevo.daemon.proxy import ENTRY, ROLE
from relevo.daemon.worker_component import WorkerPart
from relevo.fsm.reporting import Said, limited
from relevo.host.network.sysctl import KernelSetting
from relevo.host.sockets.send_port_unreachable import refuse_datagram
from relevo.host.sockets.unix_socket import private_listener
from relevo.model import Configuration
from relevo.planes import registry
from relevo.planes.proxy import native_relay, worker
from relevo.planes.proxy.messages import Unserved
from relevo.severity import Severity

PORT_REUSE: Final = Path("/proc/sys/net/ipv4/tcp_tw_reuse")
"""With 1 a port is free a second after its connection, not a minute. The default, 2, does so for loopback alone. For IPv6 too."""


class ProxyPart(WorkerPart[object]):
    """Listens for the balancer. The process hears nothing by its channel, and ends when the supervisor does."""

    entry = ENTRY
    says = Said | Unserved

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._path = registry.proxy_socket(daemon.options.runtime)
        self._listener: socket.socket | None = None
        self._library: CDLL | None = None
        self._port_reuse = KernelSetting(PORT_REUSE)

    def match(self, configuration: Configuration) -> None:
        """Open the socket, to which only the balancer can connect, and load the compiled relay, which the process inherits."""
        if self._listener is None:
            self._path.parent.mkdir(mode=0o700, exist_ok=True)  # the folder above is private
            self._listener = private_listener(self._path)
            sandbox.give(ROLES["proxy"], self._path, self._path.parent)  # that of a balancer with this plane
            try:
                self._library = native_relay.load()
            except OSError as error:
                text = f"data plane proxy: it relays in Python, at a lower rate, without its compiled relay: {error}"
                self.daemon.log(text, Severity.NOTICE)
        services = configuration.virtual_servers
        endpoints = [server.endpoint for service in services for server in service.real_servers]
        endpoints += [service.endpoint for service in services if service.discovery]  # its servers are not known yet
        if not all(ip_address(endpoint.address).is_loopback for endpoint in endpoints):
            self._reuse_ports()

    def _reuse_ports(self) -> None:
        """Without this a server gets 470 connections a second at most that their clients end. An administrator's 0 stays."""
        try:
            if self._port_reuse.read() != "2":
                return
            self._port_reuse.change("1")
            text = "was 2, and is 1 until the stop"
        except OSError as error:
            text = f"cannot be set to 1 ({error.strerror}): a closed connection may keep its port for a minute"
        self.daemon.log(f"data plane proxy: {PORT_REUSE} {text}", Severity.NOTICE)

    def take(self, message: Unserved) -> None:
        """Refuse a datagram. A daemon without the right to do so leaves the client to its time-out."""
        with contextlib.suppress(OSError):
            refuse_datagram(message.client, message.virtual)

    def inherits(self) -> list[int]:
        return [] if self._listener is None else [self._listener.fileno()]

    def body(self) -> Callable[[socket.socket], None]:
        assert self._listener is not None
        return partial(_serve, self._listener, self._library)

    async def end(self) -> None:
        """End the process, remove the socket, and put the kernel's setting back."""
        try:
            await super().end()
        finally:
            self._path.unlink(missing_ok=True)
            self._port_reuse.restore()


def _serve(listener: socket.socket, library: CDLL | None, alive: socket.socket) -> None:
    alive.sendall(pack(limited("proxy", sandbox.confine(ROLE))))
    worker.serve(listener, alive, library=library)
