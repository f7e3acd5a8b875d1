"""Fixtures that run the two-node NAT example on each lab backend."""

from __future__ import annotations

import contextlib
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from relevo.daemon.config.compile_file import compile_file
from relevo.lab.backends import plane_in_lab
from relevo.lab.cluster import Cluster
from relevo.lab.namespaces import netlink
from relevo.lab.topology import Host
from relevo.planes import registry
from tests.netns.shared_clusters import FILES, SharedCluster, build
from tests.support.network import CurrentHost
from tests.support.site import Node
from tests.support.waiting import wait_until

__all__ = ["FILES", "StartExample", "build"]

StartExample = Callable[..., Cluster]
Clusters = dict[tuple[str, str], SharedCluster]
START_LIMIT_S = 60.0
"""Limit for the start of a daemon, which needs seconds of CPU time and competes for it with the other tests."""


def state_of(cluster: Cluster, director: Host) -> str:
    """Return the state of a node's only instance. It is empty until VRRP starts, which waits for the data plane."""
    instances = cluster.snapshot(director).vrrp.instances
    return instances[0].state if instances else ""


def wait_for_state(cluster: Cluster, director: Host, state: str, limit_s: float = 10.0) -> float:
    return wait_until(lambda: state_of(cluster, director) == state, limit_s, f"{director.name} is {state}")


def wait_for_log(cluster: Cluster, director: Host, text: str, limit_s: float = 10.0) -> None:
    """Wait for a log line. The supervisor writes it after the worker has performed the logged action."""
    wait_until(lambda: text in cluster.log_text(director), limit_s, f"{director.name} logs: {text}")


def run_relevo(cluster: Cluster, director: Host, *words: str, check: bool = False) -> subprocess.CompletedProcess[str]:
    """Run a command against the daemon of a director."""
    argv = [sys.executable, "-m", "relevo", *words, "--run-dir", str(cluster.run_dir(director))]
    return subprocess.run(argv, capture_output=True, text=True, check=check, timeout=60)


def addresses_of(cluster: Cluster, host: Host) -> set[str]:
    with cluster.backend.inside(host), netlink() as ip:
        return {str(each.get_attr("IFA_ADDRESS")) for each in ip.get_addr(family=socket.AF_INET)}


def edited_example(directory: Path, edit: Callable[[str], str]) -> tuple[str, ...]:
    """Write edited copies of the example's files, and return their paths."""
    for file in map(Path, FILES):
        (directory / file.name).write_text(edit(file.read_text()))
    return tuple(str(directory / Path(file).name) for file in FILES)


def example_with(directory: Path, global_defs: str, top_level: str = "") -> tuple[str, ...]:
    """Write copies of the example's files with further lines."""
    return edited_example(directory, lambda text: text.replace("global_defs {", f"global_defs {{\n{global_defs}", 1) + top_level)


def proxy_configs(directory: Path) -> tuple[str, ...]:
    return example_with(directory, "data_plane proxy")


def run_all(cluster: Cluster, *, backups: bool = True) -> Cluster:
    """Start all servers and directors that are not running, and wait until the first director is master."""
    if not cluster.all_running():
        cluster.start_servers()
    master, *others = cluster.topology.directors[: None if backups else 1]
    for director in (master, *others):
        cluster.start_director(director)
    wait_for_state(cluster, master, "MASTER", START_LIMIT_S)
    for other in others:
        wait_for_state(cluster, other, "BACKUP", START_LIMIT_S)
    return cluster


def on_backends(*backends: str) -> pytest.MarkDecorator:
    """Run a test on the given lab backends, or on both under ``make proof``."""
    params = [pytest.param(name, marks=() if name in backends else pytest.mark.full) for name in ("namespaces", "loopback")]
    return pytest.mark.parametrize("stage_name", params, indirect=True)


@pytest.fixture(params=["namespaces", "loopback"])
def stage_name(request: pytest.FixtureRequest) -> str:
    """Both lab backends; the namespaces backend is skipped if it is unavailable."""
    if request.param == "namespaces":
        request.getfixturevalue("namespaces")
    return str(request.param)


@pytest.fixture
def node() -> Iterator[Node]:
    """A node in the network namespace of the test. Unlike ``tmp_path``, its directory is short and readable for all users."""
    with tempfile.TemporaryDirectory(prefix="r-") as directory, contextlib.ExitStack() as stack:
        created = Node(CurrentHost(), Path(directory), "127.0.0.1", vip="")
        stack.callback(created.host.kill_programs)
        stack.callback(created.stop)
        yield created


def require_plane(plane: str) -> None:
    if reason := registry.unavailable_reason(plane):
        pytest.skip(f"no {'eBPF' if plane == 'ebpf' else plane} data plane: {reason}")


@pytest.fixture(params=["ebpf", "ipvs", "proxy"])
def plane(request: pytest.FixtureRequest, namespaces: None) -> str:
    require_plane(request.param)
    return str(request.param)


@pytest.fixture(scope="session")
def shared_clusters() -> Iterator[Clusters]:
    """The shared clusters, keyed by lab backend and data plane."""
    clusters: Clusters = {}
    yield clusters
    for each in clusters.values():
        each.cluster.close()


@pytest.fixture(scope="module", autouse=True)
def release_loopback_addresses(shared_clusters: Clusters) -> Iterator[None]:
    """Close the loopback clusters after each module, because the labs of other modules listen on the same addresses."""
    yield
    for backend, plane in list(shared_clusters):
        if backend == "loopback":
            shared_clusters.pop((backend, plane)).cluster.close()


@contextlib.contextmanager
def use_shared_cluster(shared_clusters: Clusters, stage: str, files: tuple[str, ...], speed_up: float) -> Iterator[Cluster]:
    """Provide a shared cluster to a test. The cluster is discarded if it cannot be reset afterwards."""
    key = stage, plane_in_lab(compile_file(files[0]).configuration)
    if key not in shared_clusters:
        shared_clusters[key] = SharedCluster(stage)
    try:
        yield shared_clusters[key].use(files, speed_up)
    finally:
        if not shared_clusters[key].reset():
            shared_clusters.pop(key).cluster.close()


@pytest.fixture
def master_only() -> None:
    """Make ``cluster`` and ``start_example`` leave out the backup, which halves the cost of a test that does not involve it."""


@pytest.fixture
def cluster(request: pytest.FixtureRequest, stage_name: str, shared_clusters: Clusters) -> Iterator[Cluster]:
    """The two-node NAT example, with the first director as master."""
    with use_shared_cluster(shared_clusters, stage_name, FILES, 20.0) as shared:
        yield run_all(shared, backups="master_only" not in request.fixturenames)


@pytest.fixture
def start_example(request: pytest.FixtureRequest, namespaces: None, shared_clusters: Clusters) -> Iterator[StartExample]:
    """A function that runs the two-node NAT example in namespaces with the given files. Call it once per test."""
    with contextlib.ExitStack() as stack:

        def run(files: tuple[str, ...] = FILES, speed_up: float = 20.0) -> Cluster:
            shared = stack.enter_context(use_shared_cluster(shared_clusters, "namespaces", files, speed_up))
            return run_all(shared, backups="master_only" not in request.fixturenames)

        yield run
