"""A loss of connection sync reaches VRRP at once, and is logged unless this node has taken over."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import AsyncMock

import pytest

from relevo.daemon.balancer import connection_sync
from relevo.daemon.balancer.ipc_messages import SyncChanged
from relevo.fsm.events import Log
from relevo.model.plane_state import SyncRole, SyncState
from relevo.node.vrrp.inputs import Synced

LOGGED = [Log("connection sync: this node may be missing connections"), SyncChanged(in_sync=False)]


@pytest.mark.parametrize(("role", "later"), [(SyncRole.MASTER, []), (SyncRole.BACKUP, LOGGED)])
async def test_loss_of_sync_is_logged_only_on_a_backup(monkeypatch: pytest.MonkeyPatch, role: SyncRole, later: list[Any]) -> None:
    monkeypatch.setattr(connection_sync, "TAKEOVER_S", 0)
    sent: list[object] = []
    plane = AsyncMock()
    plane.sync_state.return_value = SyncState(roles=(role,), in_sync=False)

    before = asyncio.all_tasks()
    await connection_sync.SyncControl(plane, sent.append).configure(None)
    _, report = plane.synchronise.call_args.args
    report(False)
    assert sent == [Synced(False)]
    await asyncio.gather(*asyncio.all_tasks() - before)
    assert sent[1:] == later
