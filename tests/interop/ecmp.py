"""Active directors behind the lab's router, which distributes connections over their BGP routes (ECMP)."""

from __future__ import annotations

import socket
from functools import partial
from pathlib import Path

from relevo.config import compile_text
from relevo.lab.backends import NamespaceBackend
from relevo.lab.client import Client, still_alive
from relevo.lab.cluster import DIRECTOR_AS, ROUTER_AS, Cluster, bgp_session_name
from relevo.lab.topology import Host, plan_topology
from relevo.model import Endpoint
from tests.interop.routing_daemons import BgpSpeaker, RoutingDaemon, birdc, program
from tests.netns.load import Load
from tests.support.daemon import write_key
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


class EcmpCluster(Cluster):
    """Directors with the same configuration and the routing daemon ``engine``, three servers, and a client behind a router."""

    def __init__(self, directory: Path, *, sync: bool, directors: int = 4, engine: str = "bird", router: str = "bird") -> None:
        program("bird")
        servers = "\n    ".join(SERVER.format(number) for number in (101, 102, 103))
        addresses = " ".join(f"192.168.6.{number}" for number in range(1, directors + 1))
        key = write_key(directory / "key")
        files = []
        for number in range(1, directors + 1):
            text = CONF.format(number=number, sync=SYNC if sync else "", directors=addresses, key=key, servers=servers)
            file = directory / f"{number}.conf"
            file.write_text(text)
            files.append((str(file), compile_text(text, str(file)).configuration))
        super().__init__(plan_topology(files), NamespaceBackend())
        self.directors = self.topology.directors
        self._client = Client(self.backend, self.topology.client)
        self._router_kind = router
        self._router_daemon = RoutingDaemon(partial(self.backend.inside, self.topology.router))
        self._speakers = {
            each.name: BgpSpeaker(partial(self.backend.inside, each), engine, each.address, self.topology.router.address)
            for each in self.directors
        }

    def run_router(self, router: Host) -> None:
        if self._router_kind == "bird":
            super().run_router(router)
            return
        neighbours = "\n".join(NEIGHBOUR_FRR.format(director.address, DIRECTOR_AS) for director in self.directors)
        self._router_daemon.start_frr_for_bgp(
            ROUTER_FRR.format(router_as=ROUTER_AS, router=router.address, neighbours=neighbours)
        )

    def start_routing(self, director: Host) -> dict[str, str]:
        speaker = self._speakers[director.name]
        if not speaker.is_started:
            speaker.start()
        return speaker.bgp_settings

    def crash_director(self, director: Host) -> None:
        super().crash_director(director)
        self._speakers[director.name].kill()

    def start(self) -> None:
        """Start the servers and directors, and wait until the router has a route to every director."""
        self.start_servers()
        for director in self.directors:
            self.start_director(director)
        wait_until(lambda: self.next_hop_count() == len(self.directors), 30, "every director announces its route")

    def next_hop_count(self) -> int:
        """Return the number of next hops over which the router distributes connections."""
        return len(self.next_hops(PREFIX))

    def route_of(self, director: Host) -> str:
        """Return the route that BIRD on the router has received from a director, or an empty string."""
        shown = birdc(self.bird_control_socket(self.topology.router), f"show route protocol {bgp_session_name(director)} all")
        return shown if PREFIX in shown else ""

    def load(self) -> Load:
        """Send requests from the client, each on a new connection."""
        return Load(self, SERVICE)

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
        file = self.directory / f"{director.name}.conf"
        text = file.read_text()
        assert old in text
        file.write_text(text.replace(old, new))

    def close(self) -> None:
        super().close()
        for daemon in (self._router_daemon, *self._speakers.values()):
            daemon.close()
