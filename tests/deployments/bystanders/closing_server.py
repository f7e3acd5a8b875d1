"""A DR server on a backup, which closes a connection whose client only writes, as a log sender does.

The server's kernel answers the next segment with a reset from the VIP. Without it, the client loses data without an error.
"""

from __future__ import annotations

import socket
from typing import Final

from tests.deployments.observer import NOTICE_LIMIT_S, POLL_S
from tests.deployments.protocols import Http
from tests.deployments.rules import Harm
from tests.deployments.servers import Server
from tests.deployments.site import DeploymentSite
from tests.support.waiting import wait_until

ATTEMPTS: Final = 30
"""The connections among which one must reach the server. Other clients advance the round robin too."""


def closing_server(site: DeploymentSite) -> None:
    site.bystanders += (ClosingServer(site, server) for server in site.servers)


class ClosingServer:
    """Each server is examined in every role of its node, because the roles change."""

    def __init__(self, site: DeploymentSite, server: Server) -> None:
        self.name = f"the server on {server.machine.name}"
        self._site = site
        self._server = server

    def begin(self) -> None:
        pass

    def examine(self) -> list[Harm]:
        if not self._receives_clients():
            return []
        for _ in range(ATTEMPTS):
            with self._site.clients[0].send_syn() as sock:
                connection = Http(sock)
                connection.quit()
                if connection.server == self._server.address:
                    return _write_until_reset(sock)
        return [Harm(f"none of {ATTEMPTS} connections has reached it")]

    def _receives_clients(self) -> bool:
        rules = self._site.master().machine.host.run("ipvsadm", "-Sn")
        return f"-r {self._server.address}:{self._server.port} -g -w 1" in rules


def _write_until_reset(sock: socket.socket) -> list[Harm]:
    def is_reset() -> bool:
        try:
            sock.sendall(b"line\n")
        except ConnectionError:
            return True
        return False

    try:
        wait_until(is_reset, NOTICE_LIMIT_S, interval_s=POLL_S)
    except AssertionError:
        return [Harm(f"its client writes to a closed connection for {NOTICE_LIMIT_S:g} s without an error")]
    return []
