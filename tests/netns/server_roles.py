"""Reports the roles of real servers, and waits until a node has applied them."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer

from relevo.errors import ControlError
from relevo.model.problem_kinds import Kind
from relevo.observe.health import health_of
from tests.netns.maintenance_rig import TIMEOUT_S, VIP, DirectRoutingPair
from tests.support.waiting import wait_until


@contextlib.contextmanager
def role_endpoint(rig: DirectRoutingPair, address: str, is_primary: Callable[[], bool]) -> Iterator[None]:
    """Report the role of a server on port 8008, as Patroni does."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response_only(200 if is_primary() else 503)
            self.end_headers()

    with rig.network.inside(address):
        endpoint = HTTPServer(("", 8008), Handler)
    with endpoint:
        threading.Thread(target=endpoint.serve_forever).start()
        try:
            yield
        finally:
            endpoint.shutdown()


def await_state(rig: DirectRoutingPair, node: str, servers: list[str], *kinds: Kind) -> None:
    """Wait until exactly these servers receive connections, and the service has exactly these problems."""

    def matches() -> bool:
        with contextlib.suppress(ControlError):
            snapshot = rig.snapshot(node)
            problems = {problem.kind for problem in health_of(snapshot).problems if VIP in problem.subject}
            return [real.address for real in snapshot.balancer.servers if real.gets_connections] == servers and problems == {
                *kinds
            }
        return False

    wait_until(matches, TIMEOUT_S, f"{node} uses {servers} with {kinds}")
