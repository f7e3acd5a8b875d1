"""The transfer of the table when the master changes, with real messages on lo."""

from __future__ import annotations

import asyncio
import socket
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from relevo.model.plane_state import SyncRole
from relevo.model.service_table import SyncTask
from relevo.planes.ipvs import listing
from relevo.planes.ipvs.handover import coordinator
from relevo.planes.ipvs.handover.coordinator import ACCEPT_S, Handover
from relevo.planes.ipvs.handover.filter_window import LIMIT_S
from relevo.wire.sync import ipvs_sync
from relevo.wire.sync.sync_notice import UNREQUESTED, Kind, Notice
from tests.unit.planes.ipvs.simulated import CONNECTIONS

pytestmark = pytest.mark.usefixtures("lone_host")


async def receive_entries(peer: socket.socket) -> int:
    """Return the number of entries in the next message that is not a notice."""
    while True:
        if entries := ipvs_sync.decode(await asyncio.get_running_loop().sock_recv(peer, 2000), 1).entries:
            return len(entries)


async def test_each_connection_is_sent_once_per_handover(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(listing, "PROC", tmp_path)
    table = tmp_path / "ip_vs_conn"
    table.write_text(CONNECTIONS)
    with socket.socket(type=socket.SOCK_DGRAM) as peer:
        peer.bind(("127.0.0.1", 8848))
        peer.setblocking(False)
        handover = Handover(Mock(), print, AsyncMock())
        backup = SyncTask(roles=frozenset({SyncRole.BACKUP}), interface="lo", sync_id=1, group="127.0.0.1", port=8848)
        handover.configure(replace(backup, masters=frozenset({"W"})))
        handover.configure(backup)
        async with asyncio.timeout(10):
            first = await receive_entries(peer)
            table.write_text(CONNECTIONS + "TCP 0A010002 0001 0A010064 0050 0A020001 1F90 SYN_RECV 60\n")
            await handover.complete()
            second = await receive_entries(peer)
            handover.configure(replace(backup, masters=frozenset({"W"})))  # the peer restarts, and then preempts
            handover.configure(backup)
            third = await receive_entries(peer)
        handover.configure(None)
    assert [first, second, third] == [6, 1, 7]


@pytest.mark.parametrize(
    ("notices", "accepts_s"),
    [((), ACCEPT_S), ((3,), 3 + ACCEPT_S), ((ACCEPT_S + 1,), ACCEPT_S), (range(200), LIMIT_S)],
    ids=["no transfer", "transfer", "late notice", "endless notices"],
)
async def test_master_accepts_entries_only_after_its_takeover(monkeypatch, notices, accepts_s):
    second = 0
    monkeypatch.setattr(coordinator, "time", SimpleNamespace(monotonic=lambda: second))
    handover = Handover(Mock(), print, AsyncMock())
    master = SyncTask(roles=frozenset({SyncRole.MASTER}), interface="lo", sync_id=1, masters=frozenset({"W"}))
    handover.configure(replace(master, masters=frozenset(), is_backup=True))
    handover.configure(master)
    accepting = []
    for second in range(200):
        if second in notices:
            handover._receive_notice(Notice(Kind.SENDING, UNREQUESTED), "192.0.2.2")
        accepting += [second] * handover.needs_backup_daemon
    handover.configure(None)
    assert accepting == list(range(int(accepts_s)))
