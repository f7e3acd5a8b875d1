"""Active directors behind the lab's router, which distributes connections over their BGP routes (ECMP)."""

from __future__ import annotations

import secrets
import shutil
import socket
import subprocess
import tempfile
from pathlib import Path

import pytest

from relevo.config import compile_text
from relevo.errors import LabError
from relevo.lab import cluster
from relevo.lab.backends import NamespaceBackend
from relevo.lab.client import Client, still_alive
from relevo.lab.cluster import DIRECTOR_AS, ROUTER_AS, Cluster
from relevo.lab.topology import Host, Topology, plan_topology
from relevo.model import Endpoint
from tests.interop.routing_daemons import RoutingDaemon, run_frr
from tests.netns.load import Load
from tests.support.waiting import wait_until

PREFIX, SERVICE = "192.0.2.80/32", Endpoint("192.0.2.80", 80)
CONF = """
global_defs {{
    router_id director-{number}
    data_plane ebpf
    {sync}
}}
bgp {{
    drain_time 5
    directors {directors}
    key file:{key}
    announce 192.0.2.80
}}
virtual_server 192.0.2.80 80 {{
    protocol TCP
    lb_algo mh
    lb_kind DR
    mh-port
    delay_loop 0.5
    {servers}
}}
"""
SYNC = "lvs_sync_daemon eth0\n    lvs_sysctls {\n        sync_threshold 1 50\n    }"
SERVER = "real_server 192.168.6.{} 80 {{\n        TCP_CHECK {{\n            connect_timeout 1\n        }}\n    }}"


ROUTER_FRR = """
bfd
 profile fast
  detect-multiplier 5
  receive-interval 20
  transmit-interval 20
 exit
exit
router bgp {router_as}
 bgp router-id {router}
 no bgp ebgp-requires-policy
{neighbours}
 address-family ipv4 unicast
  maximum-paths 8
 exit-address-family
"""
NEIGHBOUR_FRR = """ neighbor {0} remote-as {1}
 neighbor {0} timers connect 1
 neighbor {0} bfd
 neighbor {0} bfd profile fast"""


class MixedCluster(Cluster):
    """A lab cluster with the routing daemon ``engine`` on its directors, and BIRD or FRR on its router."""

    def __init__(self, topology: Topology, engine: str, router: str) -> None:
        super().__init__(topology, NamespaceBackend())
        self._router = router
        self._directories = Path(tempfile.mkdtemp(prefix="relevo-bgp-"))  # shared by daemons that run as different users
        self._directories.chmod(0o755)
        self._routing_daemons: dict[str, RoutingDaemon] = {}
        assert topology.router is not None
        for director in topology.directors:
            directory = self._directory_of(director)
            self._routing_daemons[director.name] = RoutingDaemon(self, director, engine, directory, topology.router.address)
        self._started: set[str] = set()

    def _directory_of(self, host: Host) -> Path:
        directory = self._directories / host.name
        directory.mkdir()
        directory.chmod(0o777)
        return directory

    def run_router(self, router: Host) -> None:
        if self._router == "bird":
            super().run_router(router)
            return
        neighbours = "\n".join(NEIGHBOUR_FRR.format(director.address, DIRECTOR_AS) for director in self.topology.directors)
        text = ROUTER_FRR.format(router_as=ROUTER_AS, router=router.address, neighbours=neighbours)
        run_frr(self, router, self._directory_of(router), text)

    def start_routing(self, director: Host) -> dict[str, str]:
        if director.name not in self._started:
            self._started.add(director.name)
            self._routing_daemons[director.name].start()
        return self._routing_daemons[director.name].bgp_settings

    def crash_director(self, director: Host) -> None:
        super().crash_director(director)
        self._routing_daemons[director.name].kill()
        self._started.discard(director.name)

    def close(self) -> None:
        super().close()
        shutil.rmtree(self._directories)


class Rack:
    """Directors with the same configuration, three servers, and a client behind a router."""

    def __init__(self, *, sync: bool, directors: int = 4, engine: str = "bird", router: str = "bird") -> None:
        try:
            cluster.bird_path()
        except LabError as error:
            pytest.skip(str(error))
        self._directory = Path(tempfile.mkdtemp(prefix="relevo-ecmp-"))
        servers = "\n    ".join(SERVER.format(number) for number in (101, 102, 103))
        addresses = " ".join(f"192.168.6.{number}" for number in range(1, directors + 1))
        key = self._directory / "key"
        key.touch(mode=0o600)
        key.write_text(secrets.token_hex(32))
        files = []
        for number in range(1, directors + 1):
            text = CONF.format(number=number, sync=SYNC if sync else "", directors=addresses, key=key, servers=servers)
            file = self._directory / f"{number}.conf"
            file.write_text(text)
            files.append((str(file), compile_text(text, str(file)).configuration))
        self.cluster = MixedCluster(plan_topology(files), engine, router)
        self.directors = self.cluster.topology.directors
        self._client = Client(self.cluster.backend, self.cluster.topology.client)

    def start(self) -> None:
        """Start the servers and directors, and wait until the router has a route to every director."""
        self.cluster.start_servers()
        for director in self.directors:
            self.cluster.start_director(director)
        wait_until(lambda: self.next_hop_count() == len(self.directors), 30, "every director announces its route")

    def next_hop_count(self) -> int:
        """Return the number of next hops over which the router distributes connections."""
        return len(self.cluster.next_hops(PREFIX))

    def route_of(self, director: Host) -> str:
        """Return the route that BIRD on the router has received from a director, or an empty string."""
        assert self.cluster.topology.router is not None
        control = str(self.cluster.bird_control_socket(self.cluster.topology.router))
        argv = ["/usr/sbin/birdc", "-s", control, "show", "route", "protocol", cluster.bgp_session_name(director), "all"]
        shown = subprocess.run(argv, capture_output=True, text=True, check=True).stdout
        return shown if PREFIX in shown else ""

    def load(self) -> Load:
        """Send requests from the client, each on a new connection."""
        return Load(self.cluster, SERVICE)

    def open_connections(self, count: int) -> list[socket.socket]:
        """Open connections and complete one request on each."""
        held = self._client.open_connections(SERVICE, count)
        assert len(held) == count
        return held

    def lost(self, held: list[socket.socket]) -> int:
        """Return how many of the connections no longer respond."""
        return sum(not still_alive(sock, SERVICE) for sock in held)

    def edit_config(self, director: Host, old: str, new: str) -> None:
        """Replace text in a director's configuration file."""
        file = self.cluster.directory / f"{director.name}.conf"
        text = file.read_text()
        assert old in text
        file.write_text(text.replace(old, new))

    def close(self) -> None:
        self.cluster.close()
        shutil.rmtree(self._directory)
