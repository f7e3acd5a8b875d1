"""A hundred reloads under load: each does what ``relevo plan`` predicted, and unchanged services are not disrupted.

The traffic goes to a service and servers that are in every version of the configuration. Other servers, services, VIPs, instances
and scripts are added, removed and changed.
"""

from __future__ import annotations

import contextlib
import random
import socket
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from relevo.api import schema
from relevo.api.client import send_request
from relevo.lab.backends import NamespaceBackend
from relevo.lab.cluster import Cluster
from relevo.lab.topology import Host
from relevo.model import Endpoint
from relevo.model.reload import Step, StepAction
from tests.netns.conftest import addresses_of, build, run_all
from tests.netns.example_cluster import VIP, use_external_client_address
from tests.netns.load import Load
from tests.scale import sized
from tests.support.clients import counting_results
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

RELOADS = sized(12, 100)

HEAD = """
global_defs {{
    router_id {name}
    {plane}
    script_user root
    enable_script_security
}}
"""
INSTANCE = """
vrrp_instance {name} {{
    state {state}
    interface eth0
    virtual_router_id {number}
    priority {priority}
    advert_int {advert}
    virtual_ipaddress {{
        {addresses}
    }}
    {more}
}}
"""
SERVICE = """
virtual_server {vip} {port} {{
    lb_algo {scheduler}
    lb_kind NAT
    protocol TCP
    delay_loop {delay}
    {servers}
}}
"""


def instance(name: str, number: int, state: str, addresses: list[str], priority: int, advert: float = 1, more: str = "") -> str:
    listed = "\n        ".join(addresses)
    return INSTANCE.format(name=name, number=number, state=state, addresses=listed, priority=priority, advert=advert, more=more)


def service(vip: str, port: int, scheduler: str, servers: list[tuple[str, int]], delay: int = 5) -> str:
    listed = "\n    ".join(f"real_server {ip} 80 {{\n weight {weight}\n TCP_CHECK {{\n }}\n }}" for ip, weight in servers)
    return SERVICE.format(vip=vip, port=port, scheduler=scheduler, servers=listed, delay=delay)


def full_configuration(plane: str, state: str, priority: int) -> str:
    """Return a configuration with every possible server, so that the lab creates all hosts."""
    parts = [HEAD.format(name=f"N{priority}", plane=plane), instance("VI_1", 51, state, [VIP], priority)]
    parts.append(service(VIP, 80, "wrr", [("192.168.6.4", 1), ("192.168.6.5", 1)]))
    parts.append(service(VIP, 81, "rr", [(f"192.168.6.{n}", 1) for n in range(6, 10)]))
    return "".join(parts)


def random_configuration(rng: random.Random, plane: str) -> str:
    """Return a random master configuration. Every version has the service under load and its servers."""
    parts = [HEAD.format(name=rng.choice(("N1", "N2")), plane=plane)]
    scripts = [name for name in ("one", "two") if rng.random() < 0.5]
    for name in scripts:
        parts.append(
            f"vrrp_script {name} {{\n script /bin/true\n interval {rng.choice((1, 2))}\n weight {rng.choice((0, 5))}\n}}\n"
        )
    track = "track_script {\n " + "\n ".join(scripts) + "\n }" if scripts else ""
    extra = [f"192.168.6.{n}" for n in (241, 242, 243) if rng.random() < 0.5]
    parts.append(instance("VI_1", 51, "MASTER", [VIP, *extra], rng.choice((150, 151)), 1, track))
    if rng.random() < 0.5:
        addresses = [f"192.168.6.{n}" for n in (245, 246) if rng.random() < 0.7] or ["192.168.6.247"]
        # An address owner takes over immediately.
        parts.append(instance("VI_2", 52, "MASTER", addresses, 255, rng.choice((1, 2))))
    weights = [("192.168.6.4", rng.choice((1, 2, 3))), ("192.168.6.5", rng.choice((1, 2, 3)))]
    parts.append(service(VIP, 80, rng.choice(("wrr", "wlc", "rr")), weights, rng.choice((5, 6))))
    for port in (81, 82):
        servers = [(f"192.168.6.{n}", rng.choice((1, 2))) for n in range(6, 10) if rng.random() < 0.6]
        if servers:
            parts.append(service(VIP, port, rng.choice(("rr", "mh", "sh")), servers))
    return "".join(parts)


@pytest.fixture(params=["", "data_plane proxy"], ids=["packets", "proxy"])
def pair(request: pytest.FixtureRequest, tmp_path: Path, namespaces: None) -> Iterator[Cluster]:
    files = []
    for name, state, priority in (("master", "MASTER", 150), ("backup", "BACKUP", 100)):
        file = tmp_path / f"{name}.conf"
        file.write_text(full_configuration(request.param, state, priority))
        files.append(str(file))
    with build(NamespaceBackend(), (files[0], files[1]), speed_up=1.0) as cluster:
        yield run_all(cluster)


@contextlib.contextmanager
def transfer(cluster: Cluster) -> Iterator[Counter[str]]:
    """Send requests on one connection to the permanent service, and count their results."""

    def request() -> str | None:
        sock.sendall(b"GET / HTTP/1.1\r\nHost: lab\r\n\r\n")
        return None if b"200 OK" in sock.recv(65536) else "no response"

    with cluster.backend.inside(cluster.topology.client):
        sock = socket.create_connection((VIP, 80), 5.0)
    with sock, counting_results(request) as results:
        yield results


def table_of(run_dir: Path) -> dict[str, dict[str, int]]:
    view = send_request(run_dir, schema.Table()).table
    assert view is not None
    return {str(s.service.key): {str(each.server.endpoint): each.server.weight for each in s.servers} for s in view.services}


def is_settled(cluster: Cluster, director: Host) -> bool:
    """Return whether the node is in a steady state. A plan describes only what a reload would do at that moment."""
    instances = cluster.snapshot(director).vrrp.instances
    return all(each.state == "MASTER" and all(t.value is not None for t in each.trackers) for each in instances)


def names(steps: list[Step], do: StepAction) -> set[str]:
    return {step.name for step in steps if step.do is do}


def server_names(before: dict[str, dict[str, int]], after: dict[str, dict[str, int]], word: str) -> set[str]:
    return {f"{server} {word} {key}" for key in after for server in after[key] if server not in before.get(key, {})}


def reload_as_planned(pair: Cluster, master: Host) -> int:
    """Verify that a reload does what its plan has predicted, and return the number of its steps."""
    run_dir = pair.run_dir(master)
    addresses, table = addresses_of(pair, master), table_of(run_dir)
    planned = send_request(run_dir, schema.Plan())
    assert not planned.refused and not planned.problems
    reloaded = send_request(run_dir, schema.Reload())
    assert not reloaded.problems
    assert reloaded.steps == planned.steps
    after = addresses_of(pair, master)
    changed = {f"{each}/32 dev eth0" for each in after - addresses}, {f"{each}/32 dev eth0" for each in addresses - after}
    assert (names(planned.steps, StepAction.ADD_ADDRESS), names(planned.steps, StepAction.REMOVE_ADDRESS)) == changed
    present = table_of(run_dir)
    assert names(planned.steps, StepAction.ADD_SERVER) == server_names(table, present, "to")
    gone = {key: servers for key, servers in table.items() if key in present}  # other servers go with their service
    assert names(planned.steps, StepAction.DELETE_SERVER) == server_names(present, gone, "of")
    assert names(planned.steps, StepAction.DELETE_SERVICE) == set(table) - set(present)
    return len(reloaded.steps)


def test_reloads_match_their_plans_and_disrupt_no_unchanged_service(pair: Cluster) -> None:
    master, backup = pair.topology.directors
    file, run_dir = Path(pair.snapshot(master).file), pair.run_dir(master)
    plane = "data_plane proxy" if "data_plane proxy" in file.read_text() else ""
    wait_until(lambda: len(table_of(run_dir).get(f"TCP {VIP}:80", {})) == 2, 10.0, "the table is filled")
    use_external_client_address(pair)
    load = Load(pair, Endpoint(VIP, 80), connections=8)
    rng = random.Random(20261130)
    done = 0
    with transfer(pair) as results:
        for _ in range(RELOADS):
            wait_until(lambda: is_settled(pair, master), 10.0, "every instance is master, and every script has a result")
            file.write_text(random_configuration(rng, plane))
            done += reload_as_planned(pair, master)
    assert results.keys() == {"ok"}, results
    assert results["ok"] > RELOADS
    assert load.finish() > RELOADS
    snapshot = pair.snapshot(master)
    assert next(each for each in snapshot.vrrp.instances if each.name == "VI_1").became_master == 1
    assert pair.snapshot(backup).vrrp.instances[0].became_master == 0
    assert done > RELOADS
