"""Maintenance of real servers with ``relevo server --wait`` and ``--all-nodes``, under traffic."""

from __future__ import annotations

import contextlib
import re
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from relevo.api import schema
from relevo.api.client import send_request
from relevo.cli import server as cli
from relevo.errors import ControlError
from relevo.model import ServerMode
from relevo.observe.event_history import EventKind
from relevo.wire.cluster import hello
from relevo.wire.cluster.cluster_command import is_command_message
from tests.netns.maintenance_rig import DIRECTORS, DOWNLOAD, REQUEST, TIMEOUT_S, DirectRoutingPair, await_hellos, orders, plane
from tests.support.waiting import wait_until

__all__ = ["plane"]

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

UDP_PAYLOAD_OFFSET = 20 + 8


@pytest.fixture
def rig(tmp_path: Path) -> Iterator[DirectRoutingPair]:
    with contextlib.closing(DirectRoutingPair(tmp_path, 7)) as built:
        yield built


def finish(command: subprocess.Popen[str]) -> tuple[int, list[str]]:
    output, _ = command.communicate(timeout=TIMEOUT_S)
    return command.returncode, output.splitlines()


@pytest.mark.full
def test_drain_waits_for_a_half_closed_download_but_not_for_finished_connections(rig: DirectRoutingPair, plane: str) -> None:
    rig.start("lb1", plane)
    assert {rig.request() for _ in range(21)} == {server.address for server in rig.servers}
    download, address = rig.connect(DOWNLOAD)
    with download:
        download.shutdown(socket.SHUT_WR)
        status, lines = finish(rig.server_command("lb1", "all", address, "drain", "--wait", "--timeout", str(cli.IDLE_S + 3)))
        assert (status, lines[-1].endswith("may still be in use" if plane != "proxy" else "1 connection left")) == (1, True), (
            lines
        )
        next(server for server in rig.servers if server.address == address).end_download.set()
        while download.recv(1 << 16):
            pass
    status, lines = finish(rig.server_command("lb1", "all", address, "drain", "--wait", "--timeout", "30"))
    assert (status, lines[-1]) == (0, "0 connections left")


@pytest.mark.full
def test_drain_does_not_wait_for_a_connection_that_the_server_has_closed(rig: DirectRoutingPair, plane: str) -> None:
    rig.start("lb1", plane)
    sock, address = rig.connect(REQUEST)
    with sock:
        if plane != "proxy":  # with DR, the node sees only the client's FIN
            sock.shutdown(socket.SHUT_WR)
        status, lines = finish(rig.server_command("lb1", "all", address, "drain", "--wait", "--timeout", "30"))
    assert (status, lines[-1]) == (0, "0 connections left")


def start_pair(rig: DirectRoutingPair, plane: str) -> None:
    for name in DIRECTORS:
        rig.start(name, plane)
    await_hellos(rig)


@pytest.mark.full
@pytest.mark.parametrize("plane", ["ebpf", "ipvs"], indirect=True)
def test_rolling_maintenance_of_seven_hosts_takes_two_commands_each_and_fails_no_request(
    rig: DirectRoutingPair, plane: str, record_property
) -> None:
    def maintain(number: int, node: str) -> None:
        server = rig.servers[number]
        served = results[server.address]
        wait_until(lambda: results[server.address] > served, TIMEOUT_S, "the server has traffic")
        started = time.monotonic()
        status, lines = finish(rig.server_command(node, "all", server.address, "drain", "--all-nodes", "--wait"))
        record_property(f"seconds to drain {server.address}", round(time.monotonic() - started, 1))
        assert (status, [orders(rig, name) for name in DIRECTORS]) == (0, [["drain"], ["drain"]]), lines

        server.stop()
        if number == 3:  # the peer must not use the stopped server either
            send_request(rig.daemons["lb1"].run_dir, schema.Failover("V"))
        wait_until(lambda: not any(rig.snapshot(name).balancer.servers[number].up for name in DIRECTORS), TIMEOUT_S, "it is down")
        ready = rig.server_command(node, "all", server.address, "ready", "--all-nodes", "--wait")
        assert any("not in service" in line for line in ready.stdout)
        server.start()
        assert finish(ready)[0] == 0
        assert all(real.gets_connections for name in DIRECTORS for real in rig.snapshot(name).balancer.servers)

    start_pair(rig, plane)
    with rig.traffic() as results:
        for number in range(len(rig.servers)):
            maintain(number, "lb2" if number % 2 else "lb1")  # the backup accepts the commands too
    record_property("requests", results.total())
    assert set(results) == {server.address for server in rig.servers}, results


@pytest.mark.parametrize("plane", ["ebpf", "ipvs"], indirect=True)
def test_starting_node_obtains_the_overrides_of_the_cluster_before_it_preempts(rig: DirectRoutingPair, plane: str) -> None:
    def set_on_all_nodes(number: int, mode: ServerMode, *, keep: bool = False) -> None:
        request = schema.ClusterServer("all", rig.servers[number].address, mode, keep=keep, reason="x" * schema.MAX_REASON)
        send_request(rig.daemons["lb2"].run_dir, request)

    start_pair(rig, plane)
    set_on_all_nodes(0, ServerMode.MAINT, keep=True)
    for number in range(2, 7):  # they need more than one response
        set_on_all_nodes(number, ServerMode.MAINT)
    rig.stop("lb1")
    set_on_all_nodes(0, ServerMode.READY)
    set_on_all_nodes(1, ServerMode.DRAIN)
    offset = len(rig.log("lb1"))
    rig.start("lb1", plane)
    assert rig.log("lb1")[offset:].partition("Entering MASTER STATE")[0].count("obtained from peer") == 7
    rig.daemons["lb2"].wait_for_state("BACKUP")
    assert orders(rig, "lb1") == orders(rig, "lb2") == ["drain", *5 * ["maint"]]
    assert {rig.request() for _ in rig.servers} == {rig.servers[0].address}
    assert rig.snapshot("lb1").balancer.directors[1].differs_in == ()


@pytest.mark.full
@pytest.mark.usefixtures("ebpf")
def test_third_node_joins_under_traffic_and_obtains_the_overrides(rig: DirectRoutingPair) -> None:
    def add_third(text: str) -> str:
        return text.replace("directors 10", "directors 10.73.0.3 10")

    start_pair(rig, "ebpf")
    master, backup = rig.daemons.values()
    send_request(master.run_dir, schema.ClusterServer("all", rig.servers[0].address, ServerMode.MAINT))
    wait_until(lambda: not master.snapshot().balancer.servers[0].in_plane, TIMEOUT_S, "the server is removed")
    with rig.traffic() as results:
        backup.file.write_text(add_third(backup.file.read_text()))
        assert "edited but not loaded" in backup.command("status").stdout
        assert backup.command("reload").returncode == 0
        assert "differs from this node in: directors" in master.command("cluster", "status").stdout
        master.file.write_text(add_third(master.file.read_text()))
        assert master.command("reload").returncode == 0
        wait_until(lambda: master.snapshot().balancer.unreachable_directors, TIMEOUT_S, "the third node is missed")
        rig.add_director("lb3", "10.73.0.3")
        rig.start("lb3", "ebpf", edit=lambda text: add_third(text).replace("priority 100", "priority 50"))
        for daemon in rig.daemons.values():
            wait_until(lambda daemon=daemon: daemon.command("cluster", "status").returncode == 0, TIMEOUT_S, "the nodes agree")
    assert results.keys() == {server.address for server in rig.servers[1:]}
    assert orders(rig, "lb3") == ["maint"]
    assert [daemon.log().count("Entering MASTER STATE") for daemon in rig.daemons.values()] == [1, 0, 0]


def test_command_for_all_nodes_reaches_the_peer_with_its_user_and_node(tmp_path: Path) -> None:
    with contextlib.closing(DirectRoutingPair(tmp_path, 2)) as rig:
        for name in DIRECTORS:
            rig.start(name, "proxy", edit=lambda text: text.replace("priority 150", "priority 255"))
        await_hellos(rig)
        request = schema.ClusterServer("all", "10.73.0.11", ServerMode.WEIGHT, 0, reason="disk swap", by="anna")
        assert send_request(rig.daemons["lb1"].run_dir, request).nodes == [
            schema.NodeResult("lb1", servers=1),
            schema.NodeResult("lb2", DIRECTORS["lb2"], servers=1),
        ]
        assert orders(rig, "lb2") == ["weight 0"]
        events = send_request(rig.daemons["lb2"].run_dir, schema.Events()).events
        assert [event.reason for event in events if event.kind is EventKind.REQUEST] == ["anna on lb1: disk swap"]

        done = CliRunner().invoke(
            cli.server, ["all", "10.73.0.11", "ready", "--all-nodes", "--wait", "--run-dir", str(rig.daemons["lb2"].run_dir)]
        )
        assert (done.exit_code, done.stdout.splitlines()[-2:]) == (0, ["lb2: in service", "lb1 (10.73.0.1): in service"])
        send_request(rig.daemons["lb1"].run_dir, schema.Server("all", "10.73.0.11", ServerMode.DRAIN))
        assert [orders(rig, name) for name in DIRECTORS] == [["drain"], []]
        with pytest.raises(ControlError, match="too long"):
            send_request(
                rig.daemons["lb1"].run_dir, schema.ClusterServer("all", ",".join(200 * ["10.73.0.12"]), ServerMode.DRAIN)
            )
        assert orders(rig, "lb1") == ["drain"]


def test_drain_on_the_backup_waits_for_a_connection_through_the_master(rig: DirectRoutingPair) -> None:
    start_pair(rig, "proxy")
    download, address = rig.connect(DOWNLOAD)
    with download:
        status, lines = finish(rig.server_command("lb2", "all", address, "drain", "--all-nodes", "--wait", "--timeout", "1"))
    assert (status, lines[-2:]) == (1, ["lb2: 0 connections left", "lb1 (10.73.0.1): 1 connection left"])


@pytest.mark.full
def test_wait_fails_when_a_peer_stops(rig: DirectRoutingPair) -> None:
    start_pair(rig, "proxy")
    download, address = rig.connect(DOWNLOAD)
    with download:
        waiting = rig.server_command("lb2", "all", address, "drain", "--all-nodes", "--wait")
        wait_until(lambda: bool(orders(rig, "lb1")), TIMEOUT_S, "lb1 has the override")
        rig.kill("lb1")
        status, lines = finish(waiting)
    assert (status, lines[-1].endswith("is unknown: the node is down or unreachable")) == (1, True), lines


@pytest.mark.full
@pytest.mark.parametrize(
    ("peer", "error"),
    [
        ("stopped", "the node is down or unreachable"),
        ("without a key", "it needs the same directors_key"),
        ("without the server", "all has no real server 10.73.0.11"),
    ],
)
def test_peer_that_cannot_apply_a_command_is_reported(rig: DirectRoutingPair, peer: str, error: str) -> None:
    rig.start("lb1", "proxy")
    if peer == "without a key":
        rig.start("lb2", "proxy", edit=lambda text: re.sub("directors_key .*", "", text))
    elif peer == "without the server":
        rig.start("lb2", "proxy", edit=lambda text: text.replace("10.73.0.11", "10.73.0.99"))
    if peer == "without a key":
        wait_until(lambda: "another key" in rig.log("lb1"), TIMEOUT_S, "a hello is rejected")
    elif peer != "stopped":
        await_hellos(rig)
    status, lines = finish(rig.server_command("lb1", "all", "10.73.0.11", "drain", "--all-nodes", "--wait"))
    assert (status, lines[1], "FAILED" in lines[2] and error in lines[2]) == (1, "lb1: applied to 1 server", True), lines
    assert orders(rig, "lb1") == ["drain"]
    if peer != "stopped":
        assert orders(rig, "lb2") == []


@pytest.mark.full
def test_captured_command_is_rejected_and_counted_also_after_restarts(rig: DirectRoutingPair) -> None:
    def send(payload: bytes, sender: str, receiver: str, reason: str) -> None:
        before = rig.snapshot(receiver).vrrp.refused_commands.get(reason, 0)
        with rig.network.inside(sender), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
            sock.sendto(payload, (DIRECTORS[receiver], hello.PORT))
        wait_until(lambda: rig.snapshot(receiver).vrrp.refused_commands.get(reason, 0) > before, TIMEOUT_S, reason)
        assert orders(rig, receiver) == []

    start_pair(rig, "proxy")
    with rig.network.inside("lb2"), socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_UDP) as capture:
        assert finish(rig.server_command("lb1", "all", "10.73.0.11", "drain", "--all-nodes"))[0] == 0
        capture.settimeout(TIMEOUT_S)
        while not is_command_message(command := capture.recv(2000)[UDP_PAYLOAD_OFFSET:]) or b"drain" not in command:
            pass
    assert finish(rig.server_command("lb1", "all", "10.73.0.11", "ready", "--all-nodes"))[0] == 0
    send(command, "lb1", "lb2", "replayed")
    send(command, "lb2", "lb1", "unauthenticated")
    send(command.replace(b"drain", b"maint"), "lb1", "lb2", "unauthenticated")
    for name, reason in (("lb1", "replayed"), ("lb2", "other_session")):
        rig.stop(name)
        rig.start(name, "proxy")
        await_hellos(rig)
        send(command, "lb1", "lb2", reason)
        assert finish(rig.server_command("lb1", "all", "10.73.0.11", "ready", "--all-nodes"))[0] == 0
