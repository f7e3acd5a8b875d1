"""A pair of the current release and the working tree: heartbeats, connection sync, cluster commands and the rolling upgrade."""

from __future__ import annotations

import contextlib
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from relevo.api import schema
from relevo.api.client import send_request
from tests.netns.fullnat_pair import FullnatPair, exchange_data
from tests.netns.maintenance_rig import DIRECTORS, PORT, REQUEST, TIMEOUT_S, VIP, DirectRoutingPair, await_hellos, orders
from tests.releases.builds import WORKING_TREE, built_release
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.full, pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces", "ebpf")]

CONNECTIONS = 20


class Pair:
    """Two directors that each run the commands of their own release. lb1 has the higher priority."""

    def __init__(self, rig: DirectRoutingPair) -> None:
        self.rig = rig
        self._sources: dict[str, Path] = {}

    def start(self, name: str, source: Path) -> None:
        def with_keyed_sync(text: str) -> str:
            text = text.replace("router_id lb", f"lvs_sync_key file:{self.rig.directory}/key\nrouter_id lb")
            return text.replace("virtual_router_id", "preempt_when_synced\nvirtual_router_id")

        self._sources[name] = source
        self.rig.start(name, "ebpf", source, with_keyed_sync)

    def run(self, name: str, *words: str) -> None:
        command = [sys.executable, "-m", "relevo", *words, f"--run-dir={self.rig.daemons[name].run_dir}"]
        subprocess.run(command, cwd=self._sources[name], timeout=TIMEOUT_S, check=True)

    def wait_for_master(self, master: str) -> None:
        """Wait until this node is master, and its peer is ready to take over by heartbeats with all connections."""

        def is_settled() -> bool:
            snapshots = {name: self.rig.snapshot(name) for name in DIRECTORS}
            states = {name: snapshot.vrrp.instances[0].state for name, snapshot in snapshots.items()}
            (backup,) = (snapshot for name, snapshot in snapshots.items() if name != master)
            has_roles = all(state == ("MASTER" if name == master else "BACKUP") for name, state in states.items())
            return has_roles and backup.balancer.sync is not None and bool(backup.balancer.sync.in_sync)

        wait_until(is_settled, TIMEOUT_S, f"{master} is master, and its peer is in sync")
        await_hellos(self.rig)

    @contextlib.contextmanager
    def surviving_connections(self, *, wait_for_sync: bool = False) -> Iterator[None]:
        """Open connections before the block, and send their requests after it. Until then, they have only their handshake."""
        with contextlib.ExitStack() as stack:
            with self.rig.network.inside("client"):
                held = [stack.enter_context(socket.create_connection((VIP, PORT), TIMEOUT_S)) for _ in range(CONNECTIONS)]
            if wait_for_sync:
                self._wait_for_sync(held)
            yield
            for sock in held:
                sock.sendall(REQUEST)
            assert {sock.recv(100).decode() for sock in held} <= {server.address for server in self.rig.servers}

    def _wait_for_sync(self, held: list[socket.socket]) -> None:
        """A master sends a connection at the client's third packet, which is a keepalive probe here."""

        def has_connections(name: str) -> bool:
            table = send_request(self.rig.daemons[name].run_dir, schema.Connections(limit=10_000)).connections
            return {sock.getsockname()[1] for sock in held} <= {connection.client.port for connection in table}

        for sock in held:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        wait_until(lambda: all(map(has_connections, DIRECTORS)), TIMEOUT_S, "both nodes have the connections")


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[Pair]:
    with contextlib.closing(DirectRoutingPair(tmp_path, 7)) as rig:
        yield Pair(rig)
        assert [name for name in DIRECTORS if "Traceback" in rig.log(name)] == []


def test_rolling_upgrade_with_failovers_in_both_directions_loses_no_connection(pair: Pair) -> None:
    for name in DIRECTORS:
        pair.start(name, built_release())
    pair.wait_for_master("lb1")
    with pair.surviving_connections(), pair.rig.traffic() as results:
        pair.rig.stop("lb2")
        pair.start("lb2", WORKING_TREE)
        pair.wait_for_master("lb1")
        for words, master in ((["V"], "lb2"), (["V", "--back"], "lb1"), (["V"], "lb2")):
            with pair.surviving_connections():
                pair.run("lb1", "failover", *words)
                pair.wait_for_master(master)
        with pair.surviving_connections():
            pair.rig.stop("lb1")
            pair.start("lb1", WORKING_TREE)
            pair.wait_for_master("lb1")
    assert results.keys() == {server.address for server in pair.rig.servers}, results


@pytest.mark.parametrize("released", DIRECTORS)
def test_backup_takes_over_by_heartbeats_with_the_connections_of_a_crashed_master(pair: Pair, released: str) -> None:
    for name in DIRECTORS:
        pair.start(name, built_release() if name == released else WORKING_TREE)
    pair.wait_for_master("lb1")
    with pair.surviving_connections(wait_for_sync=True):
        (current,) = DIRECTORS.keys() - {released}
        wait_until(lambda: pair.rig.snapshot(current).vrrp.instances[0].takeover_by == "heartbeats", TIMEOUT_S, "heartbeats")
        for name in DIRECTORS:
            pair.run(name, "cluster", "status")  # exits with 1 if the digests of the tables differ
        pair.rig.kill("lb1")
        wait_until(lambda: pair.rig.snapshot("lb2").vrrp.instances[0].state == "MASTER", TIMEOUT_S, "lb2 is master")


def test_cluster_commands_work_in_both_directions(pair: Pair) -> None:
    pair.start("lb1", built_release())
    pair.start("lb2", WORKING_TREE)
    await_hellos(pair.rig)
    for name in DIRECTORS:
        for mode, expected in (("drain", ["drain"]), ("ready", [])):
            pair.run(name, "server", "all", pair.rig.servers[0].address, mode, "--all-nodes", "--wait")
            assert [orders(pair.rig, each) for each in DIRECTORS] == [expected, expected]


@pytest.mark.parametrize("older", ["lb1", "lb2"])
def test_fullnat_connections_survive_a_failover_from_and_to_the_release(tmp_path: Path, older: str) -> None:
    source = built_release()
    with FullnatPair(tmp_path, 4) as pair:
        for name in ("lb1", "lb2"):
            pair.start(name, source if name == older else WORKING_TREE)
        pair.wait_for_master("lb1")
        sessions = pair.open_sessions()
        pair.fail_over()
        exchange_data(sessions)
        assert not any("Traceback" in daemon.log() for daemon in pair.daemons.values())
