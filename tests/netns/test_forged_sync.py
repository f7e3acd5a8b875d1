"""Connection sync without a key: a LAN host fills the backup's table with forged entries, and then the master crashes.

``RELEVO_TABLE`` sets the table size (default 8192, for a short test), and ``RELEVO_CLIENTS`` the number of new clients (200).
"""

from __future__ import annotations

import os
import socket
from pathlib import Path

import pytest

from relevo.lab.backends import NamespaceBackend
from relevo.lab.client import still_alive
from relevo.lab.cluster import Cluster
from relevo.wire.sync import ipvs_sync
from tests.netns.conftest import build, example_with, run_all, state_of, wait_for_state
from tests.netns.example_cluster import WEB, served_client, sync
from tests.support.forged_sync import SYNC_ID, forged_entry
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]

TABLE = int(os.environ.get("RELEVO_TABLE", "8192"))
CLIENTS = int(os.environ.get("RELEVO_CLIENTS", "200"))
HELD = 50
BURST = max(2000, TABLE // 32)
"""The number of forged entries to send between checks of whether the backup's table is full."""


def forge(cluster: Cluster, count: int, done: int) -> None:
    """Send ``count`` forged entries."""
    with cluster.backend.inside(cluster.topology.client), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(cluster.topology.client.address))
        numbers = range(done, done + count)
        entries = [forged_entry((0x0A_63_00_00 + (each >> 14)).to_bytes(4, "big"), 1024 + (each & 0x3FFF)) for each in numbers]
        for message in ipvs_sync.assemble(SYNC_ID, entries):
            sock.sendto(message, ("224.0.0.81", 8848))


@pytest.mark.alone
def test_takeover_with_a_full_table_serves_new_clients_and_keeps_connections(ebpf: None, tmp_path: Path) -> None:
    files = example_with(tmp_path, f"data_plane ebpf\nconnection_table_size {TABLE}")
    with build(NamespaceBackend(), files, speed_up=1.0) as cluster:
        run_all(cluster)
        first, second = cluster.topology.directors
        client = served_client(cluster)
        held = client.open_connections(WEB, HELD)
        assert len(held) == HELD
        wait_until(lambda: (sync(cluster, second).received or 0) >= HELD, 20, "the peer has the connections")
        done = 0

        def table_is_full() -> bool:
            nonlocal done
            forge(cluster, BURST, done)
            done += BURST
            assert [still_alive(sock, WEB) for sock in held] == [True] * HELD, "the connections stay alive"
            return sync(cluster, second).refused.get("no_room", 0) > TABLE // 8

        wait_until(table_is_full, 300, "the table is full")
        cluster.crash_director(first)
        wait_for_state(cluster, second, "MASTER")
        # Entries used on this node are kept. Unused entries may be forged, so a new client evicts one from a full bucket.
        assert [still_alive(sock, WEB) for sock in held] == [True] * HELD
        refused = [number for number in range(CLIENTS) if not client.identify_server(WEB, 2000 + number)]
        assert refused == []
        assert [still_alive(sock, WEB) for sock in held] == [True] * HELD
        assert state_of(cluster, second) == "MASTER"
