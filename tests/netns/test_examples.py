"""The example configurations have no errors, and the active-active example works as documented."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from relevo.config import compile_text
from relevo.lab.backends import LoopbackBackend, NamespaceBackend
from relevo.lab.client import Client
from relevo.lab.cluster import Cluster
from relevo.lab.topology import Host
from relevo.model import Endpoint
from tests.netns.conftest import build, on_backends
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

EXAMPLES = Path(__file__).parents[2] / "examples"
FILES = sorted(EXAMPLES.rglob("*.conf"))


@pytest.mark.parametrize("file", FILES, ids=lambda f: f"{f.parent.name}-{f.stem}")
def test_example_has_no_errors(file: Path) -> None:
    found = compile_text(file.read_text(), file.name).diagnostics
    assert {f.severity.value for f in found} <= {"note", "warning"}


def states(cluster: Cluster, director: Host) -> dict[str, str]:
    return {i.name: i.state for i in cluster.snapshot(director).vrrp.instances}


@pytest.mark.alone
@on_backends("namespaces")
def test_active_active_nodes_hold_one_vip_each_and_fail_over(stage_name: str) -> None:
    files = tuple(str(EXAMPLES / "active-active" / f"director-{n}.conf") for n in (1, 2))
    stage = LoopbackBackend("as requested") if stage_name == "loopback" else NamespaceBackend()
    with build(stage, files, speed_up=1.0) as cluster:
        one, two = cluster.topology.directors
        cluster.start_servers()
        cluster.start_director(one)
        cluster.start_director(two)
        wait_until(lambda: states(cluster, one) == {"WEB_1": "MASTER", "WEB_2": "BACKUP"}, 5.0, "director 1 has one VIP")
        wait_until(lambda: states(cluster, two) == {"WEB_1": "BACKUP", "WEB_2": "MASTER"}, 5.0, "director 2 has the other")
        changes = cluster.backend.changes(cluster.topology, one)
        addresses = [Endpoint(changes.address(f"192.168.6.{n}"), changes.port(80)) for n in (241, 242)]
        client = Client(cluster.backend, cluster.topology.client)
        wait_until(lambda: all(client.identify_server(a) for a in addresses), 10.0, "both VIPs respond")
        cluster.crash_director(two)
        wait_until(lambda: set(states(cluster, one).values()) == {"MASTER"}, 5.0, "director 1 has both VIPs")
        time.sleep(0.2)
        wait_until(lambda: all(client.identify_server(a) for a in addresses), 10.0, "both VIPs respond again")
