"""Reports the roles of real servers, and waits until a node has applied them."""

from __future__ import annotations

import socket
from collections.abc import Callable

from relevo.model.problem_kinds import Kind
from relevo.model.snapshot import Snapshot
from relevo.observe.health import health_of
from tests.netns.maintenance_rig import VIP
from tests.support.site import Node, Site


def serve_role(site: Site, address: str, is_primary: Callable[[], bool]) -> None:
    """Report the role of a server on port 8008, as Patroni does."""

    def respond(sock: socket.socket) -> None:
        sock.recv(1000)
        sock.sendall(b"HTTP/1.0 %s\r\n\r\n" % (b"200 OK" if is_primary() else b"503 Service Unavailable"))

    site.serve(site.hosts[address], 8008, respond)


def await_state(node: Node, servers: list[str], *kinds: Kind) -> None:
    """Wait until exactly these servers receive connections, and the service has exactly these problems."""

    def matches(snapshot: Snapshot) -> bool:
        used = [real.address for real in snapshot.balancer.servers if real.gets_connections]
        problems = {problem.kind for problem in health_of(snapshot).problems if VIP in problem.subject}
        return used == servers and problems == set(kinds)

    node.wait_for(matches)
