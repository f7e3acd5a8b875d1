"""Connection sync with a shared key: lossless planned failover, preemption after sync, and rejected messages."""

from __future__ import annotations

import socket
import time
from pathlib import Path

import pytest

from relevo.lab.client import still_alive
from relevo.lab.cluster import Cluster
from relevo.wire.sync import ipvs_sync
from relevo.wire.sync.sync_messages import Message, ResyncRequest, authenticate
from tests.netns.conftest import FILES, StartExample, run_relevo, state_of, wait_for_log, wait_for_state
from tests.netns.example_cluster import WEB, served_client, sync
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

HELD = 200
LIMIT_S = 6
KEY = "a key of thirty-two bytes or so."


def files(directory: Path, keys: tuple[str, str] = (KEY, KEY), *, unicast: bool = False) -> tuple[str, ...]:
    """Write the example's files for the ebpf data plane, each with a sync key and ``preempt_when_synced``."""
    written = []
    for file, key, other in zip(map(Path, FILES), keys, ("192.168.6.250", "192.168.6.251"), strict=True):
        secret = directory / f"{file.stem}.key"
        secret.write_text(key)
        secret.chmod(0o600)
        peer = f" peer {other}" if unicast else ""
        head = f"global_defs {{\n    data_plane ebpf\n    lvs_sync_daemon eth0 VI_1{peer}\n    lvs_sync_key file:{secret}"
        text = file.read_text().replace("    lvs_sync_daemon eth0 VI_1\n", "")
        text = text.replace("vrrp_instance VI_1 {\n", f"vrrp_instance VI_1 {{\n    preempt_when_synced {LIMIT_S}\n")
        changed = directory / file.name
        changed.write_text(text.replace("global_defs {", head, 1))
        written.append(str(changed))
    return tuple(written)


@pytest.fixture
def cluster(ebpf: None, start_example: StartExample, tmp_path: Path) -> Cluster:
    return start_example(files(tmp_path), speed_up=1.0)


def open_connections(cluster: Cluster) -> list[socket.socket]:
    held = served_client(cluster).open_connections(WEB, HELD)
    assert len(held) == HELD
    return held


@pytest.mark.parametrize("unicast", [False, True], ids=["multicast", "unicast"])
def test_planned_failover_loses_no_connection(ebpf: None, start_example: StartExample, unicast: bool, tmp_path: Path) -> None:
    cluster = start_example(files(tmp_path, unicast=unicast), speed_up=1.0)
    first, second = cluster.topology.directors
    held = open_connections(cluster)
    run_relevo(cluster, first, "failover", "VI_1", check=True)
    assert state_of(cluster, second) == "MASTER"
    state = sync(cluster, second)
    assert state.received is not None and state.received >= HELD
    assert not state.refused
    assert [still_alive(sock, WEB) for sock in held] == [True] * HELD


def test_higher_priority_node_preempts_once_it_is_in_sync(cluster: Cluster) -> None:
    first, second = cluster.topology.directors
    cluster.stop_director(first)
    wait_for_state(cluster, second, "MASTER")
    held = open_connections(cluster)
    cluster.start_director(first)
    wait_for_state(cluster, first, "MASTER", 20.0)
    log = cluster.log_text(first).rpartition("Starting Relevo")[2]
    before, complete, _ = log.partition("all of the master's connections are on this node")
    assert complete and "Entering MASTER STATE" not in before
    assert [still_alive(sock, WEB) for sock in held] == [True] * HELD


def test_wrong_key_is_rejected_and_delays_preemption_only_up_to_the_limit(
    ebpf: None, start_example: StartExample, tmp_path: Path
) -> None:
    cluster = start_example(files(tmp_path, (KEY, KEY[::-1])), speed_up=1.0)
    first, second = cluster.topology.directors
    wait_until(lambda: sync(cluster, second).refused.get("bad_tag", 0) > 1, 10, "messages with the wrong key are counted")
    assert sync(cluster, second).in_sync is False
    cluster.stop_director(first)
    wait_for_state(cluster, second, "MASTER")
    begun = time.monotonic()
    cluster.start_director(first)
    wait_for_state(cluster, first, "MASTER", 20.0)
    assert time.monotonic() - begun > LIMIT_S - 1
    wait_for_log(cluster, first, "Waiting up to 6 secs for connection sync from 192.168.6.250 before preempting")


def test_unauthenticated_messages_create_no_connection(cluster: Cluster) -> None:
    """Plain IPVS sync messages, messages with the wrong key and malformed messages are rejected."""
    _, second = cluster.topology.directors
    wait_until(lambda: sync(cluster, second).in_sync is True, 10, "the backup is in sync")
    plain = ipvs_sync.encode(
        ipvs_sync.Entry(
            protocol=6, client=bytes((10, 77, 0, 9)), client_port=9, virtual=bytes((192, 168, 6, 240)), virtual_port=80,
            server=bytes((192, 168, 6, 4)), server_port=80, state=1, seconds=900,
        )
    )  # fmt: skip
    (message,) = ipvs_sync.assemble(51, [plain])
    forged = authenticate(Message(b"attacker", 51, 1, ResyncRequest(b"director")), b"guessed, and wrong of course")
    (server,) = [host for host in cluster.topology.hosts() if host.address == "192.168.6.4"]
    with cluster.backend.inside(server):
        sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    with sock:
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(server.address))
        for datagram in (message, forged, forged[:40], b"", b"RLV1"):
            sock.sendto(datagram, (ipvs_sync.GROUP, ipvs_sync.PORT))
    wait_until(
        lambda: sync(cluster, second).refused == {"unauthenticated": 3, "bad_tag": 2}, 5, "all messages are counted by reason"
    )
    assert sync(cluster, second).entries_received == 0  # the reused table may have a closed connection of another test
    assert sync(cluster, second).in_sync is True
