"""Connections to a server's own address, which a node only routes. keepalived loses none of their packets.

A busy host delays a request as much as a lost packet does, so the probes count retransmissions instead of measuring time.
"""

from __future__ import annotations

import contextlib
import select
import socket
import struct
import threading
from typing import Final

from tests.deployments.clients import REQUEST_INTERVAL_S, Client
from tests.deployments.machine import Machine
from tests.deployments.observer import RESUME_LIMIT_S
from tests.deployments.protocols import TIMEOUT_S, Connection, Http
from tests.deployments.rules import Disturbance, Harm
from tests.deployments.servers import LISTEN, Nginx, Server
from tests.deployments.site import DeploymentSite

OTHER_PORT: Final = 22
SPURIOUS_RETRANSMISSIONS: Final = 1
"""A tail loss probe can overtake a delayed ACK. A handshake has no delayed ACK, so this does not apply to it."""
TCP_INFO: Final = struct.Struct("100xI")
"""The beginning of ``struct tcp_info``, up to ``tcpi_total_retrans``."""


def direct_connections(site: DeploymentSite) -> None:
    """Route a host to two ports of a server through each node's own address and, if it is the servers' gateway, the VIP."""
    served = site.servers[-1]
    other = Nginx(served.machine, OTHER_PORT)
    gateways: dict[str, Machine | None] = {node.address: node.machine for node in site.nodes}
    if f"default via {site.vip} " in served.machine.shell("ip route"):
        gateways[site.vip] = None
    for number, (gateway, node) in enumerate(gateways.items(), 60):
        host = site.add_machine(f"admin{number}", front=site.address(number))
        host.configure(f"ip route add {served.address} via {gateway}")
        served.machine.configure(f"ip route add {host.address} via {gateway}")
        for server in (served, other):
            explained_by = set()
            if node is None:
                explained_by.add(Disturbance.GATEWAY_OUTAGE)
            if server is served:
                explained_by.add(Disturbance.WIDE_RESET_FILTER)
            name = f"direct connections to port {server.port} through {node.name if node else 'the VIP'}"
            client = Client(name, host, Http, (server.address, server.port))
            site.bystanders.append(DirectConnections(client, server, node, explained_by))


class DirectConnections:
    """The connections of one client. ``node`` is its gateway, or ``None`` if that is the VIP."""

    def __init__(self, client: Client, server: Server, node: Machine | None, explained_by: set[Disturbance]) -> None:
        self.name = client.name
        self._client = client
        self._server = server
        self._node = node
        self._explained_by = explained_by
        self._probe: Probe | None = None

    def begin(self) -> None:
        self._probe = Probe(self._client, self._explained_by)

    def examine(self) -> list[Harm]:
        """A step in which the gateway or the server stops or starts is not judged, except that the connections must return."""
        if not self._is_reachable():
            if self._probe:
                self._probe.stop()
            self._probe = None
            return []
        has_returned = self._probe is None
        if has_returned:
            self.begin()
        works = self._probe.wait_for_success()
        harms = self._probe.take_harms()
        if not works:
            return [*harms, Harm(f"they do not work after {RESUME_LIMIT_S:g} s")]
        return [] if has_returned else harms

    def _is_reachable(self) -> bool:
        if self._node and not self._node.is_on:
            return False
        return bool(self._server.peer_ports(LISTEN))


class Probe:
    """Alternates between a request on a long-lived connection and a new connection."""

    def __init__(self, client: Client, explained_by: set[Disturbance]) -> None:
        self._client = client
        self._explained_by = explained_by
        self._session: Connection | None = None
        self._harms: list[Harm] = []
        self._succeeded = threading.Event()
        self._stopped = threading.Event()
        threading.Thread(target=self._run, daemon=True).start()

    def stop(self) -> None:
        self._stopped.set()

    def wait_for_success(self) -> bool:
        """Wait for a round without harm, so that an interruption is attributed to the step in which it began."""
        self._succeeded.clear()
        return self._succeeded.wait(RESUME_LIMIT_S)

    def take_harms(self) -> list[Harm]:
        harms, self._harms = self._harms, []
        return harms

    def _run(self) -> None:
        while not self._stopped.wait(REQUEST_INTERVAL_S):
            harms = [harm for harm in (self._use_session(), self._connect()) if harm]
            self._harms += harms
            if not harms:
                self._succeeded.set()

    def _use_session(self) -> Harm | None:
        if self._session is None:
            return None
        sock = self._session.sock
        earlier = _retransmissions(sock)
        try:
            self._session.request()
        except Exception as error:
            sock.close()
            self._session = None
            return Harm(f"a long-lived connection ended: {error!r}")
        count = _retransmissions(sock) - earlier
        if count > SPURIOUS_RETRANSMISSIONS:
            return Harm(f"a long-lived connection needed {count} retransmissions", self._explained_by)
        return None

    def _connect(self) -> Harm | None:
        """The first connection that succeeds becomes the long-lived one."""
        with contextlib.ExitStack() as stack:
            try:
                sock = stack.enter_context(self._client.send_syn())
                _wait_for_handshake(sock)
                count = _retransmissions(sock)
                connection = self._client.protocol(sock)
                if self._session is None:
                    sock.settimeout(RESUME_LIMIT_S)
                    self._session = connection
                    stack.pop_all()
                else:
                    connection.quit()
            except Exception as error:
                return Harm(f"a new connection failed: {error!r}", self._explained_by)
        if count:
            return Harm(f"a new connection needed {count + 1} SYNs", self._explained_by)
        return None


def _wait_for_handshake(sock: socket.socket) -> None:
    poller = select.poll()
    poller.register(sock, select.POLLOUT)
    if not poller.poll(1000 * TIMEOUT_S):
        raise TimeoutError("the SYN was not answered")


def _retransmissions(sock: socket.socket) -> int:
    (count,) = TCP_INFO.unpack(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TCP_INFO.size))
    return count
