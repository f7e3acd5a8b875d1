"""``relevo server``: a server is drained under load, and no request fails."""

from __future__ import annotations

import subprocess
import sys

import pytest

from relevo.api import schema
from relevo.api.client import send_request
from relevo.lab.client import still_alive
from relevo.lab.cluster import Cluster
from relevo.lab.namespaces import index_of, netlink
from relevo.model import Endpoint, ServerMode
from tests.netns.conftest import on_backends
from tests.netns.example_cluster import WEB, client_of, served_client
from tests.netns.load import Load
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("master_only")]

DRAINED = "192.168.6.5"


def set_mode(cluster: Cluster, service: str, server: str, mode: ServerMode) -> None:
    send_request(cluster.run_dir(cluster.topology.directors[0]), schema.Server(service, server, mode))


def weight_of(cluster: Cluster, address: str) -> int:
    """Return a server's weight in the data plane. In these tests it is the same in all services."""
    services = cluster.snapshot(cluster.topology.directors[0]).balancer.services
    return next(each.weight for service in services for each in service.servers if each.address == address)


@on_backends("namespaces")
def test_drain_keeps_connections_and_sends_new_ones_to_other_servers(cluster: Cluster) -> None:
    director = cluster.topology.directors[0]
    client = client_of(cluster)
    services = cluster.snapshot(director).balancer.services
    service = next(each for each in services if len(each.servers) > 1 and str(each.port).endswith("80"))
    web, drained, before = Endpoint(service.address, service.port), service.servers[0].address, service.servers[0].weight
    wait_until(lambda: bool(client.identify_server(web)), 15, "the service responds")
    held = client.open_connections(web, 8)
    assert sum(each.active for s in cluster.snapshot(director).balancer.services for each in s.servers if each.address == drained)
    set_mode(cluster, str(web), drained, ServerMode.DRAIN)
    wait_until(lambda: weight_of(cluster, drained) == 0, 10, "the data plane has weight 0")
    assert len({client.identify_server(web, number) for number in range(1, 13)}) == 1, "new clients all reach the other server"
    assert all(still_alive(sock, web) for sock in held)
    command = [sys.executable, "-m", "relevo", "server", "--run-dir", str(cluster.run_dir(director))]
    waiting = subprocess.Popen([*command, str(web), drained, "drain", "--wait"], stdout=subprocess.PIPE, text=True)
    assert waiting.poll() is None
    for sock in held:
        sock.close()
    out, _ = waiting.communicate(timeout=60)
    assert waiting.returncode == 0
    assert out.splitlines()[-1] == "0 connections left"
    set_mode(cluster, "all", drained, ServerMode.READY)
    wait_until(lambda: weight_of(cluster, drained) == before, 15, "the weight is restored")


@pytest.mark.namespaces
@pytest.mark.usefixtures("namespaces")
@on_backends("namespaces")
def test_drain_under_load_fails_no_request(cluster: Cluster) -> None:
    if cluster.backend.name != "namespaces":
        pytest.skip("wrk has one address, which the loopback backend does not route")
    served_client(cluster, 15)
    with cluster.backend.inside(cluster.topology.client), netlink() as ip:  # replies to this address return via the director
        source = cluster.backend.client_address(0)
        ip.route("add", dst=f"{WEB.address}/32", oif=index_of(ip, "eth0"), prefsrc=source)
    load = Load(cluster, WEB)
    for _ in range(2):
        set_mode(cluster, str(WEB), DRAINED, ServerMode.DRAIN)
        wait_until(lambda: weight_of(cluster, DRAINED) == 0, 10, "the server is draining")
        set_mode(cluster, str(WEB), DRAINED, ServerMode.READY)
        wait_until(lambda: weight_of(cluster, DRAINED) != 0, 10, "the server is ready")
    assert load.finish() > 100
    with cluster.backend.inside(cluster.topology.client), netlink() as ip:  # a changed network would end the shared cluster
        ip.route("del", dst=f"{WEB.address}/32")
