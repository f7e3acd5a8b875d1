"""The key rotation of the guide: heartbeats, sync, cluster commands and fencing work after every reload."""

from __future__ import annotations

import os
import re
import signal
import socket
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from relevo.api import schema
from relevo.model import ServerMode
from relevo.observe.event_history import EventKind
from tests.netns.maintenance_rig import DOWNLOAD, DirectRoutingSite, client_ports, stop_without_notice
from tests.scale import sized
from tests.support.clients import counting_results
from tests.support.daemon import LIMIT_S, write_key
from tests.support.site import Node
from tests.support.two_switch_pair import YIELD, TwoSwitchPair
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]


def reload_with_keys(daemon: Node, signing: Path, secondary: Path | None = None) -> schema.Reloaded:
    text = re.sub(r"secondary_key \S+\n", "", daemon.file.read_text())
    text = re.sub(r"_key file:\S+", f"_key file:{signing}", text)
    if secondary is not None:
        text = text.replace("directors_key file", f"secondary_key file:{secondary}\ndirectors_key file")
    daemon.file.write_text(text)
    return daemon.request(schema.Reload())


def rotate(daemons: Sequence[Node], old: Path, new: Path) -> Iterator[None]:
    """Pause after each reload. The nodes must report different keys exactly until the last one has completed a step."""

    def all_report(sections: tuple[str, ...]) -> bool:
        return all([peer.differs_in for peer in each.snapshot().balancer.directors[1:]] == [sections] for each in daemons)

    for keys in (old, new), (new, old), (new,):
        for daemon in daemons:
            assert reload_with_keys(daemon, *keys).problems == []
            expected = () if daemon is daemons[-1] else ("keys",)
            wait_until(lambda expected=expected: all_report(expected), LIMIT_S, f"the nodes differ in {expected}")
            yield


def await_heartbeats(backup: Node) -> None:
    wait_until(lambda: backup.snapshot().vrrp.instances[0].takeover_by != "vrrp", LIMIT_S, "heartbeats")


def start_synchronised_pair(rig: DirectRoutingSite, plane: str) -> None:
    # The kernel's sync has no key. The timeout tolerates a busy host.
    settings = "heartbeat_timeout 2\n" + (f"lvs_sync_key file:{rig.key}\n" if plane == "ebpf" else "")
    _, backup = rig.start_all(plane, edit=lambda text: text.replace("data_plane", f"{settings}data_plane"))
    await_heartbeats(backup)
    backup.wait_for(lambda snapshot: snapshot.balancer.sync.in_sync is not False)


def open_synchronised_download(rig: DirectRoutingSite) -> socket.socket:
    sock, _ = rig.open_request(DOWNLOAD)
    port = sock.getsockname()[1]
    wait_until(lambda: port in client_ports(rig.nodes[1]), LIMIT_S, "the backup has the connection", interval_s=0.2)
    return sock


def assert_commands_reach_both_nodes(rig: DirectRoutingSite) -> None:
    for daemon in rig.nodes:
        nodes = daemon.request(schema.ClusterServer("all", rig.servers[0].address, ServerMode.READY)).nodes
        assert [node.error for node in nodes] == ["", ""]


def transitions(rig: DirectRoutingSite) -> list[tuple[str, str]]:
    events = (event for daemon in rig.nodes for event in daemon.request(schema.Events(limit=0)).events)
    return [(event.name, event.state) for event in events if event.kind in (EventKind.INSTANCE, EventKind.DIRECTOR)]


@pytest.mark.parametrize("plane", ["ebpf", "ipvs"], indirect=True)
def test_key_rotation_loses_no_connection_and_moves_no_vip(tmp_path: Path, plane: str) -> None:
    with DirectRoutingSite(tmp_path, 2) as rig:
        start_synchronised_pair(rig, plane)
        master, backup = rig.nodes
        before, old, downloads = transitions(rig), tmp_path / "key", []
        with counting_results(rig.request, 0.2) as results:
            for number, order in enumerate([(backup, master), (master, backup)][: sized(1, 2)]):
                new = write_key(tmp_path / f"key-{number}")
                for _ in rotate(order, old, new):
                    downloads.append(open_synchronised_download(rig))
                    assert_commands_reach_both_nodes(rig)
                    await_heartbeats(backup)
                old = new
            wait_until(lambda: len(results) >= len(rig.servers), LIMIT_S, "every server has replied")
        assert results.keys() == {server.address for server in rig.servers}, results
        assert transitions(rig) == before
        for daemon in master, backup:
            assert "bad_tag" not in daemon.snapshot().balancer.sync.refused
            assert "another key" not in daemon.log()

        stop_without_notice(master)
        backup.wait_for_state("MASTER")
        for server in rig.servers:
            server.end_download.set()
        for sock in downloads:
            sock.settimeout(LIMIT_S)
            while sock.recv(1 << 16):  # a lost connection raises an error
                pass


@pytest.mark.full
@pytest.mark.usefixtures("ebpf")
def test_unusable_key_file_fails_the_reload_and_restarted_workers_keep_the_loaded_key(tmp_path: Path) -> None:
    with DirectRoutingSite(tmp_path, 2) as rig:
        start_synchronised_pair(rig, "ebpf")
        backup = rig.nodes[1]
        write_key(tmp_path / "key").chmod(0o644)
        assert [backup.command(name).returncode for name in ("plan", "reload")] == [7, 7]
        assert "the loaded keys" in backup.command("status").stdout
        for worker in backup.snapshot().workers:
            os.kill(worker.pid, signal.SIGKILL)
        wait_until(lambda: all(each.restarts and each.answered for each in backup.snapshot().workers), LIMIT_S, "new workers")
        rig.wait_for_hellos()
        open_synchronised_download(rig)
        assert_commands_reach_both_nodes(rig)


@pytest.fixture
def fencing_pair() -> Iterator[TwoSwitchPair]:
    settings = f'{YIELD}\nscript_user root\nfence_timeout 5\nfence_script "/bin/sh -c true"'
    with TwoSwitchPair("relevo", extra_config=settings) as pair:
        pair.settle(0)
        await_heartbeats(pair.b)
        yield pair


def assert_backup_fences_before_its_takeover(pair: TwoSwitchPair) -> None:
    backup = pair.b
    offset = len(backup.log())
    with pair.unplugged("a"):
        wait_until(lambda: "Entering MASTER STATE" in backup.log()[offset:], LIMIT_S, "b is master")
    assert "running fence_script" in backup.log()[offset:].partition("Entering MASTER STATE")[0]


@pytest.mark.full
def test_fencing_works_after_every_reload_of_a_key_rotation(fencing_pair: TwoSwitchPair) -> None:
    pair, directory = fencing_pair, fencing_pair.directory
    for _ in rotate([pair.b, pair.a], directory / "key", write_key(directory / "new")):
        assert_backup_fences_before_its_takeover(pair)
        pair.settle(0)


@pytest.mark.full
def test_fencing_works_after_a_key_is_replaced_without_an_overlap(fencing_pair: TwoSwitchPair) -> None:
    backup = fencing_pair.b
    reload_with_keys(backup, write_key(fencing_pair.directory / "new"))
    wait_until(lambda: backup.snapshot().balancer.unreachable_directors, LIMIT_S, "the hellos of a are rejected")
    backup.run("cluster", "status", status=1)
    assert_backup_fences_before_its_takeover(fencing_pair)
