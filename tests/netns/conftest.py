"""Fixtures that run the two-node NAT example on each lab backend."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from relevo.daemon.config.configuration import compile_file
from relevo.lab.cluster import Cluster
from relevo.lab.topology import Host
from relevo.planes import registry
from tests.netns.shared_clusters import FILES, Standing, build

__all__ = ["FILES", "Article", "build"]

Article = Callable[..., Cluster]
Clusters = dict[tuple[str, str], Standing]


def wait_until(condition: Callable[[], bool], limit_s: float, what: str) -> float:
    """Poll until a condition is true; return the elapsed seconds."""
    begun = asked = time.monotonic()
    while not condition():
        answered = time.monotonic()
        assert answered - begun < limit_s, f"not within {limit_s} s: {what}"
        time.sleep(min(0.2, max(0.01, 4 * (answered - asked))))  # poll expensive conditions less often
        asked = time.monotonic()
    return time.monotonic() - begun


def state_of(cluster: Cluster, director: Host) -> str:
    """Return the state of a node's only instance. It is empty until VRRP starts, which waits for the data plane."""
    instances = cluster.snapshot(director).director.instances
    return instances[0].state if instances else ""


def wait_for_state(cluster: Cluster, director: Host, state: str, limit_s: float = 10.0) -> float:
    return wait_until(lambda: state_of(cluster, director) == state, limit_s, f"{director.name} is {state}")


def wait_for_log(cluster: Cluster, director: Host, text: str, limit_s: float = 10.0) -> None:
    """Wait for a log line. The supervisor writes it after the worker has performed the logged action."""
    wait_until(lambda: text in cluster.log_text(director), limit_s, f"{director.name} logs: {text}")


def on_proxy(folder: Path) -> tuple[str, ...]:
    """Write copies of the example's files that use the proxy data plane."""
    written = []
    for file in map(Path, FILES):
        changed = folder / file.name
        changed.write_text(file.read_text().replace("global_defs {", "global_defs {\n    data_plane proxy", 1))
        written.append(str(changed))
    return tuple(written)


def run_all(cluster: Cluster) -> Cluster:
    """Start all servers and directors that are not running, and wait until the first director is master."""
    if not cluster.all_running():
        cluster.start_servers()
    for director in cluster.topology.directors:
        cluster.start_director(director)
    master, *others = cluster.topology.directors
    wait_for_state(cluster, master, "MASTER")
    for other in others:
        wait_for_state(cluster, other, "BACKUP")
    return cluster


def on(*told: str) -> pytest.MarkDecorator:
    """Run a test on the given lab backends, or on both under ``make proof``."""
    some = [pytest.param(name, marks=() if name in told else pytest.mark.full) for name in ("namespaces", "loopback")]
    return pytest.mark.parametrize("stage_name", some, indirect=True)


@pytest.fixture(params=["namespaces", "loopback"])
def stage_name(request: pytest.FixtureRequest) -> str:
    """Both lab backends; the namespaces backend is skipped if it is unavailable."""
    if request.param == "namespaces":
        request.getfixturevalue("namespaces")
    return str(request.param)


@pytest.fixture(scope="session")
def standing() -> Iterator[Clusters]:
    """The shared clusters, keyed by lab backend and data plane."""
    made: Clusters = {}
    yield made
    for each in made.values():
        each.cluster.close()


@contextlib.contextmanager
def borrowed(standing: Clusters, stage: str, files: tuple[str, ...], speed_up: float) -> Iterator[Cluster]:
    """Provide a shared cluster to a test. The cluster is discarded if it cannot be reset afterwards."""
    key = stage, registry.choose(compile_file(files[0]).configuration).name
    if key not in standing:
        standing[key] = Standing(stage)
    try:
        yield standing[key].use(files, speed_up)
    finally:
        if not standing[key].put_back():
            standing.pop(key).cluster.close()


@pytest.fixture
def cluster(stage_name: str, standing: Clusters) -> Iterator[Cluster]:
    """The two-node NAT example, with the first director as master."""
    with borrowed(standing, stage_name, FILES, 20.0) as lent:
        yield run_all(lent)


@pytest.fixture
def article(namespaces: None, standing: Clusters) -> Iterator[Article]:
    """A function that runs the two-node NAT example in namespaces with the given files. Call it once per test."""
    with contextlib.ExitStack() as lent:

        def run(files: tuple[str, ...] = FILES, speed_up: float = 20.0) -> Cluster:
            return run_all(lent.enter_context(borrowed(standing, "namespaces", files, speed_up)))

        yield run
