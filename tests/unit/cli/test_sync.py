"""``relevo sync status``: one line per value, and none for values that the data plane does not provide."""

from __future__ import annotations

import json

import pytest
from click.testing import CliRunner, Result
from msgspec.structs import replace

from relevo.api.schema import SyncReport
from relevo.cli import sync
from relevo.model.plane_state import SyncPeer, SyncRole, SyncState

BARE = SyncState(interface="eth0", sync_id=51, group="224.0.0.81", port=8848)
BACKUP = replace(BARE, roles=(SyncRole.BACKUP,))


def status(monkeypatch: pytest.MonkeyPatch, state: SyncState | None, *options: str) -> Result:
    monkeypatch.setattr(sync, "request_daemon", lambda *_: SyncReport("proxy", 100.0, state))
    return CliRunner().invoke(sync.sync, ["status", *options])


@pytest.mark.parametrize(
    ("state", "title"),
    [
        (BARE, "no role yet on eth0, sync id 51, 224.0.0.81:8848"),
        (
            replace(BARE, roles=tuple(SyncRole), peers=("10.0.0.2",), in_sync=False),
            "master and backup on eth0, sync id 51, 10.0.0.2:8848",
        ),
    ],
)
def test_first_line_shows_roles_interface_and_destination(monkeypatch: pytest.MonkeyPatch, state: SyncState, title: str) -> None:
    assert status(monkeypatch, state).stdout == f"{title}\n"


def peer(here: int, there: int) -> tuple[SyncPeer]:
    return (SyncPeer(address="10.0.0.2", state="synced", heard_at=99.5, missing_here=here, missing_there=there),)


@pytest.mark.parametrize(
    ("facts", "line"),
    [
        ({"local": 0, "received": 4}, "connections: 0 local, 4 from peers"),
        (
            {"local": 3, "received": 0, "waiting": 2},
            "connections: 3 local, 0 from peers, 2 waiting for their real server to be configured",
        ),
        ({"entries_sent": 0, "entries_received": 9}, "entries: 0 sent, 9 received"),
        ({"in_sync": True}, "in sync: all connections of the masters have been received"),
        ({"in_sync": False}, "not in sync"),
        ({"directors": peer(0, 0)}, "10.0.0.2: synced; last message 0.5 s ago"),
        (
            {"directors": peer(2, 3)},
            "10.0.0.2: synced; last message 0.5 s ago, 2 messages behind, 3 of our messages not acknowledged",
        ),
        ({"last_sent_at": 99.0, "local": 1}, "last message sent 1.0 s ago"),
        ({"last_received_at": 98.0, "entries_sent": 1}, "last message received 2.0 s ago"),
        ({"refused": {"short": 2, "forged": 1}}, "dropped: 2 short, 1 forged"),
    ],
)
def test_each_value_has_its_own_line(monkeypatch: pytest.MonkeyPatch, facts: dict[str, object], line: str) -> None:
    done = status(monkeypatch, replace(BACKUP, **facts))
    assert (done.exit_code, done.stdout.splitlines()[1:]) == (0, [f"  {line}"])


def test_missing_or_broken_sync_fails_but_still_prints_json(monkeypatch: pytest.MonkeyPatch) -> None:
    none, broken = status(monkeypatch, None, "-j"), status(monkeypatch, replace(BACKUP, problem="eth0 is down"), "-j")
    assert (none.stdout, "the proxy data plane" in str(none.exception)) == ("null\n", True)
    assert (json.loads(broken.stdout)["sync_id"], str(broken.exception)) == (51, "eth0 is down")
