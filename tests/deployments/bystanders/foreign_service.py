"""Another program's persistent IPVS service on each node. With keepalived, the kernel's defaults apply to it.

By default, a client stays with its server at weight 0, and a connection to a removed server continues when that server returns.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from tests.deployments.clients import Client
from tests.deployments.machine import Machine
from tests.deployments.protocols import Http
from tests.deployments.rules import Disturbance, Harm
from tests.deployments.servers import Nginx
from tests.deployments.site import DeploymentSite

PORT: Final = 7000


def foreign_service(site: DeploymentSite) -> None:
    """The service uses NAT on the node's own address. Each node has its own two clients, so that the replies pass through it."""
    servers = [Nginx(site.add_machine(f"tenant{number}", front=site.address(number))) for number in (70, 71, 72)]
    for index, node in enumerate(site.nodes):
        clients = []
        for number in (73 + 2 * index, 74 + 2 * index):
            host = site.add_machine(f"customer{number}", front=site.address(number))
            clients.append(Client(host.name, host, Http, (node.address, PORT)))
            for server in servers:
                server.machine.configure(f"ip route add {host.address} via {node.address}")
        site.bystanders.append(ForeignService(node.machine, servers, clients))


class ForeignService:
    """A program of the node, which starts before the daemon at every boot."""

    def __init__(self, machine: Machine, servers: list[Nginx], clients: list[Client]) -> None:
        self.name = f"the foreign IPVS service on {machine.name}"
        self._machine = machine
        self._service = f"-t {machine.address}:{PORT}"
        self._drained, self._removed, self._active = (server.address for server in servers)
        self._sticky_client, self._waiting_client = clients
        machine.programs.append(self)
        self.start()

    def start(self) -> None:
        """Give the drained server a persistent client, and the removed server a connection."""
        self._machine.shell(f"ipvsadm -A {self._service} -s rr -p 3600; {self._add(self._drained)}")
        self._connect_sticky_client()
        self._machine.shell(f"ipvsadm -e {self._service} -r {self._drained}:80 -m -w 0; {self._add(self._removed)}")
        self._session = Http(self._waiting_client.send_syn())
        assert self._session.server == self._removed
        self._machine.shell(f"{self._delete(self._removed)}; {self._add(self._active)}")
        self._rules = self._list_rules()

    def kill(self) -> None:
        self._session.sock.close()

    def begin(self) -> None:
        pass

    def examine(self) -> list[Harm]:
        if not self._machine.is_on:
            return []
        if (rules := self._list_rules()) != self._rules:
            harms = [Harm(f"its rules have changed from {self._rules} to {rules}")]
        else:
            harms = [
                *_attempt(self._connect_sticky_client, "the persistent client of the server with weight 0 did not stay"),
                *_attempt(self._resume_session, "the connection to the removed server did not continue"),
            ]
        if harms:  # the next step is judged by its own effects
            self.kill()
            self._machine.shell(f"ipvsadm -D {self._service} || true")
            self.start()
        return harms

    def _connect_sticky_client(self) -> None:
        with self._sticky_client.send_syn() as sock:
            connection = Http(sock)
            connection.quit()
        assert connection.server == self._drained, f"it reached {connection.server}"

    def _resume_session(self) -> None:
        self._session.sock.sendall(b"\r\n")  # IPVS drops this segment for now, and the server ignores an empty line
        self._machine.shell(self._add(self._removed))
        self._session.request()
        self._machine.shell(self._delete(self._removed))

    def _add(self, address: str) -> str:
        return f"ipvsadm -a {self._service} -r {address}:80 -m"

    def _delete(self, address: str) -> str:
        return f"ipvsadm -d {self._service} -r {address}:80"

    def _list_rules(self) -> list[str]:
        return sorted(line for line in self._machine.host.run("ipvsadm", "-Sn").splitlines() if self._service in line)


def _attempt(action: Callable[[], None], failure: str) -> list[Harm]:
    try:
        action()
    except Exception as error:
        return [Harm(f"{failure}: {error!r}", [Disturbance.IPVS_SYSCTLS])]
    return []
