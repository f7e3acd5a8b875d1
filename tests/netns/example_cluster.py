"""Adapts and queries a lab cluster that runs the two-node NAT example."""

from __future__ import annotations

import subprocess
import urllib.request
from pathlib import Path

from relevo.api import schema
from relevo.api.client import send_request
from relevo.lab.client import Client
from relevo.lab.cluster import Cluster
from relevo.lab.topology import Host
from relevo.model import Endpoint
from relevo.model.plane_state import SyncState
from tests.conftest import program
from tests.netns.conftest import example_with
from tests.support.waiting import wait_until

WEB = Endpoint("192.168.6.240", 80)
WEB_URL = "http://127.0.0.1:9165"
VIP = "192.168.6.240"


def web(cluster: Cluster) -> Endpoint:
    changes = cluster.backend.changes(cluster.topology, cluster.topology.directors[0])
    return Endpoint(changes.address("192.168.6.240"), changes.port(80))


def client_of(cluster: Cluster) -> Client:
    return Client(cluster.backend, cluster.topology.client)


def served_client(cluster: Cluster, limit_s: float = 10.0) -> Client:
    """Return the client once the web service responds, which it may not do immediately after a takeover."""
    client = client_of(cluster)
    wait_until(lambda: client.identify_server(web(cluster)), limit_s, "the service responds")
    return client


def sync(cluster: Cluster, director: Host) -> SyncState:
    state = send_request(cluster.run_dir(director), schema.Sync(), 10.0).state
    assert state is not None
    return state


def with_web(directory: Path) -> tuple[str, ...]:
    """Write the example's files with a dashboard on 127.0.0.1."""
    token = directory / "token"
    token.write_text("change it\n")
    token.chmod(0o600)
    return example_with(directory, "", f"web {{\n    listen 127.0.0.1\n    write_token {token}\n}}\n")


def use_external_client_address(cluster: Cluster) -> None:
    """Give the client a source address outside the LAN. Otherwise servers would reply directly and bypass the director."""
    client = cluster.topology.client
    with cluster.backend.inside(client):
        argv = ["ip", "route", "replace", f"{VIP}/32", "dev", client.interface, "src", cluster.backend.client_address(7)]
        subprocess.run(argv, check=True)


def get(cluster: Cluster, host: Host, url: str) -> bytes:
    with cluster.backend.inside(host), urllib.request.urlopen(url, timeout=10) as answer:
        return bytes(answer.read())


def start_prometheus(cluster: Cluster, host: Host, directory: Path, configuration: str) -> None:
    """Start Prometheus on port 9090 of a host's loopback address."""
    (directory / "prometheus.yml").write_text(configuration)
    argv = [program("prometheus"), f"--config.file={directory}/prometheus.yml", f"--storage.tsdb.path={directory}/tsdb"]
    cluster.run_in(host, "prometheus", [*argv, "--web.listen-address=127.0.0.1:9090"], directory / "log")
