"""The supervisor's side of the ``proxy`` data plane. The balancer controls the proxy through a socket that survives both."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from relevo.daemon import sandbox
from relevo.daemon.balancer import ROLES
from relevo.daemon.component import Daemon
from relevo.daemon.ipc_channel import pack
from relevo.daemon.ipc_messages import Stop
from relevo.daemon.proxy import ENTRY, ROLE
from relevo.daemon.worker_component import WorkerComponent
from relevo.fsm.reporting import Reportable, process_limits_report
from relevo.host.network.sysctl import Sysctl
from relevo.host.sockets.send_port_unreachable import send_port_unreachable
from relevo.host.sockets.unix_socket import private_listener
from relevo.model import Configuration
from relevo.model.connection_log import LogBatch
from relevo.planes import registry
from relevo.planes.proxy import worker
from relevo.planes.proxy.ipc_messages import Unserved
from relevo.severity import Severity

PORT_REUSE: Final = Path("/proc/sys/net/ipv4/tcp_tw_reuse")
"""With 1, a closed connection's port is reusable after 1 s instead of 60 s, also for IPv6. The default, 2, is loopback only."""


class ProxyComponent(WorkerComponent[object]):
    """Owns the proxy's control socket. The proxy receives only probes and ``Stop``, and exits with the supervisor."""

    entry = ENTRY
    from_worker = Reportable | Unserved | LogBatch

    def __init__(self, daemon: Daemon) -> None:
        super().__init__(daemon)
        self._path = registry.proxy_socket(daemon.options.runtime)
        self._listener: socket.socket | None = None
        self._port_reuse = Sysctl(PORT_REUSE)

    def configure(self, configuration: Configuration) -> None:
        """Open the socket, to which only the balancer can connect."""
        if self._listener is None:
            self._path.parent.mkdir(mode=0o700, exist_ok=True)  # the parent directory is private
            self._listener = private_listener(self._path)
            sandbox.chown_to_role(ROLES["proxy"], self._path, self._path.parent)  # the balancer's role with this data plane
        services = configuration.virtual_servers
        endpoints = [server.endpoint for service in services for server in service.real_servers]
        endpoints += [service.endpoint for service in services if service.discovery]  # its servers are not known yet
        if not all(ip_address(endpoint.address).is_loopback for endpoint in endpoints):
            self._reuse_ports()

    def _reuse_ports(self) -> None:
        """Enable port reuse, or a server is limited to 470 client-closed connections per second. An explicit 0 is kept."""
        try:
            if self._port_reuse.read() != "2":
                return
            self._port_reuse.change("1")
            text = "changed from 2 to 1 until the daemon stops"
        except OSError as error:
            text = f"cannot be set to 1 ({error.strerror}): a closed connection may keep its port for a minute"
        self.daemon.log(f"data plane proxy: {PORT_REUSE} {text}", Severity.NOTICE)

    def handle_message(self, message: Unserved | LogBatch) -> None:
        if isinstance(message, LogBatch):
            self.daemon.broadcast(message)
            return
        with contextlib.suppress(OSError):  # if the daemon is not permitted to send ICMP, the client times out instead
            send_port_unreachable(message.client, message.virtual)

    def inherited_fds(self) -> list[int]:
        return [] if self._listener is None else [self._listener.fileno()]

    def entry_point(self) -> Callable[[socket.socket], None]:
        assert self._listener is not None
        return partial(_serve, self._listener, logs=self.daemon.configuration.global_defs.connection_log is not None)

    async def stop(self, message: Stop) -> None:
        """Close the socket if no process will serve it, or a request of the balancer would wait for its timeout."""
        await super().stop(message)
        if not self.needed and self._listener is not None:
            self._listener.close()
            self._listener = None

    async def shutdown(self) -> None:
        try:
            await super().shutdown()
        finally:
            self._path.unlink(missing_ok=True)
            self._port_reuse.restore()


def _serve(listener: socket.socket, channel: socket.socket, *, logs: bool) -> None:
    channel.sendall(pack(process_limits_report("proxy", sandbox.confine(ROLE))))
    worker.serve(listener, channel, logs=logs)
