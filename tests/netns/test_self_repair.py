"""After a fault of the master's data plane or of one of its workers, real clients are served again without an operator."""

import contextlib
import os
import re
import signal
import socket
from http.client import HTTPConnection
from pathlib import Path

import pytest

from relevo.lab.client import still_alive
from relevo.model.problem_kinds import Kind
from relevo.model.web import DEFAULT_PORT
from relevo.observe.health import health_of
from relevo.planes import registry
from relevo.planes.ebpf.loader.pins import remove_pins
from tests.netns.conftest import START_LIMIT_S, addresses_of, example_with, require_plane, state_of, wait_for_log
from tests.netns.example_cluster import WEB, client_of
from tests.netns.failure_scenarios import plane_cannot_be_rebuilt
from tests.scale import sized
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces]

LIMIT_S = 15.0
ROUNDS = sized(1, 10)


def holders(cluster):
    return [director for director in cluster.topology.directors if WEB.address in addresses_of(cluster, director)]


def is_served(cluster):
    """Whether exactly one node has the VIP, and a real server responds through it."""
    return len(holders(cluster)) == 1 and client_of(cluster).identify_server(WEB) in ("web-4", "web-5")


def dashboard_status(cluster):
    """Return the HTTP status of the first node's dashboard. The request waits until a web process has started."""
    connection = HTTPConnection("127.0.0.1", DEFAULT_PORT, timeout=START_LIMIT_S)
    with cluster.backend.inside(cluster.topology.directors[0]), contextlib.closing(connection):
        connection.request("GET", "/")
        return connection.getresponse().status


def wait_until_settled(cluster):
    master = cluster.topology.directors[0]
    wait_until(lambda: holders(cluster) == [master] and is_served(cluster), START_LIMIT_S, "the first node serves clients")


@pytest.mark.usefixtures("ebpf")
def test_removed_pins_are_restored_and_the_peer_takes_over_only_if_that_fails(start_example, tmp_path):
    files = example_with(tmp_path, "data_plane ebpf")
    for file in map(Path, files):
        file.write_text(re.sub("state (MASTER|BACKUP)", "state BACKUP\nnopreempt", file.read_text()))
    cluster = start_example(files)
    master, backup = cluster.topology.directors
    pins = registry.pin_directory(cluster.run_dir(master))
    wait_until_settled(cluster)
    pinned, balancer = set(pins.rglob("*")), cluster.worker_pid(master, "balancer")
    (connection,) = client_of(cluster).open_connections(WEB, 1)
    with connection:
        for _ in range(ROUNDS):
            # This sends a delayed ACK now. While the program is detached, the host would respond to it with a reset.
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
            remove_pins(pins)
            wait_until(lambda: set(pins.rglob("*")) == pinned and is_served(cluster), LIMIT_S, "clients are served again")
            assert still_alive(connection, WEB)
    assert (holders(cluster), cluster.worker_pid(master, "balancer")) == ([master], balancer)
    wait_for_log(cluster, master, "were removed; pinned them again")

    with plane_cannot_be_rebuilt(cluster, master):
        wait_until(lambda: holders(cluster) == [backup] and is_served(cluster), 2 * LIMIT_S, "the peer serves clients")
        wait_for_log(cluster, master, "cannot rebuild")
        assert cluster.worker_pid(master, "balancer") == balancer

        def kinds():
            return {problem.kind for problem in health_of(cluster.snapshot(master)).problems}

        wait_until(lambda: Kind.PLANE_FAILED in kinds(), LIMIT_S, "the failure is reported")
    wait_for_log(cluster, master, "Changing effective priority from 1 to", START_LIMIT_S)
    assert (state_of(cluster, master), holders(cluster), is_served(cluster)) == ("BACKUP", [backup], True)


@pytest.mark.usefixtures("ebpf")
def test_inaccessible_pins_are_only_a_warning(start_example, tmp_path):
    cluster = start_example(example_with(tmp_path, "data_plane ebpf"))
    master = cluster.topology.directors[0]
    pins = registry.pin_directory(cluster.run_dir(master))
    wait_until_settled(cluster)
    balancer = cluster.worker_pid(master, "balancer")

    def subjects():
        return [problem.subject for problem in health_of(cluster.snapshot(master)).problems]

    for _ in range(sized(1, 2)):
        pins.chmod(0)
        wait_until(lambda: subjects() == ["data plane ebpf (pins)"], LIMIT_S, subjects)
        assert (holders(cluster), cluster.worker_pid(master, "balancer"), is_served(cluster)) == ([master], balancer, True)
        pins.chmod(0o700)
        wait_until(lambda: not subjects(), 2 * LIMIT_S, subjects)


@pytest.mark.parametrize(
    ("plane", "role"),
    [
        ("proxy", "vrrp"),
        *(pytest.param("proxy", role, marks=pytest.mark.full) for role in ("balancer", "proxy", "web")),
        *(pytest.param("ebpf", role, marks=pytest.mark.full) for role in ("vrrp", "balancer")),
    ],
)
def test_stopped_worker_is_replaced(plane, role, start_example, tmp_path):
    require_plane(plane)
    cluster = start_example(
        example_with(tmp_path, f"data_plane {plane}", "web {\nlisten 127.0.0.1\n}\n" if role == "web" else "")
    )
    master = cluster.topology.directors[0]

    def restarts():
        return cluster.log_text(master).count("did not respond for 7 s and was killed: restarting it")

    for _ in range(ROUNDS):
        wait_until_settled(cluster)
        wait_until(lambda: Path(f"/proc/{cluster.worker_pid(master, role)}").exists(), START_LIMIT_S, "the worker is running")
        assert role != "web" or dashboard_status(cluster) == 200
        os.kill(pid := cluster.worker_pid(master, role), signal.SIGSTOP)
        process = Path(f"/proc/{pid}")
        wait_until(lambda process=process: not process.exists() and is_served(cluster), LIMIT_S, "clients are served again")
    wait_until_settled(cluster)
    # On ebpf, clients are served without the balancer process, so the log may not have its last restart yet.
    wait_until(lambda: restarts() == ROUNDS, LIMIT_S, lambda: cluster.log_text(master))
    assert "was killed" not in cluster.log_text(cluster.topology.directors[1])
