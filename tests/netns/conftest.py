"""Fixtures: the article's cluster, running on each stage."""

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
    """Wait for a condition of the outside world; return the seconds it took."""
    begun = asked = time.monotonic()
    while not condition():
        answered = time.monotonic()
        assert answered - begun < limit_s, f"not within {limit_s} s: {what}"
        time.sleep(min(0.2, max(0.01, 4 * (answered - asked))))  # what is dear to ask is asked less often
        asked = time.monotonic()
    return time.monotonic() - begun


def state_of(cluster: Cluster, director: Host) -> str:
    """State of a director's only instance; empty before VRRP starts, which waits for the plane."""
    instances = cluster.snapshot(director).director.instances
    return instances[0].state if instances else ""


def wait_for_state(cluster: Cluster, director: Host, state: str, limit_s: float = 10.0) -> float:
    return wait_until(lambda: state_of(cluster, director) == state, limit_s, f"{director.name} is {state}")


def wait_for_log(cluster: Cluster, director: Host, text: str, limit_s: float = 10.0) -> None:
    """Wait for a line of the log. The supervisor writes it after a worker did what the line says."""
    wait_until(lambda: text in cluster.log_text(director), limit_s, f"{director.name} logs: {text}")


def on_proxy(folder: Path) -> tuple[str, ...]:
    """Copies of the article's files with the proxy plane."""
    written = []
    for file in map(Path, FILES):
        changed = folder / file.name
        changed.write_text(file.read_text().replace("global_defs {", "global_defs {\n    data_plane proxy", 1))
        written.append(str(changed))
    return tuple(written)


def run_all(cluster: Cluster) -> Cluster:
    """Start everything that does not run, and wait for the first director to be master."""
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
    """Run a test on these stages; in ``make proof`` on both."""
    some = [pytest.param(name, marks=() if name in told else pytest.mark.full) for name in ("namespaces", "loopback")]
    return pytest.mark.parametrize("stage_name", some, indirect=True)


@pytest.fixture(params=["namespaces", "loopback"])
def stage_name(request: pytest.FixtureRequest) -> str:
    """Both stages; namespaces only where they can be made."""
    if request.param == "namespaces":
        request.getfixturevalue("namespaces")
    return str(request.param)


@pytest.fixture(scope="session")
def standing() -> Iterator[Clusters]:
    """The clusters that stand, by stage and data plane."""
    made: Clusters = {}
    yield made
    for each in made.values():
        each.cluster.close()


@contextlib.contextmanager
def borrowed(standing: Clusters, stage: str, files: tuple[str, ...], speed_up: float) -> Iterator[Cluster]:
    """Lend a standing cluster to a test. One that cannot be put back is given up."""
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
    """The article's cluster, with the first director as master."""
    with borrowed(standing, stage_name, FILES, 20.0) as lent:
        yield run_all(lent)


@pytest.fixture
def article(namespaces: None, standing: Clusters) -> Iterator[Article]:
    """Runs the article's cluster in namespaces with other files, once a test."""
    with contextlib.ExitStack() as lent:

        def run(files: tuple[str, ...] = FILES, speed_up: float = 20.0) -> Cluster:
            return run_all(lent.enter_context(borrowed(standing, "namespaces", files, speed_up)))

        yield run
