"""A starting node obtains the overrides that were given for all nodes, and the nodes compare them."""

from __future__ import annotations

import asyncio
import math
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from relevo.api import schema
from relevo.daemon.balancer import OverridesChanged
from relevo.daemon.cluster.peer_overrides import PeerOverrides
from relevo.daemon.cluster.publish_digests import DigestPublisher
from relevo.daemon.vrrp.ipc_messages import PeerAvailable
from relevo.host.files.secret_files import Key
from relevo.model import GlobalDefs, ServerMode, ServerOverride
from relevo.model.cluster_commands import AgedOverride, CommandStamp, Outcome, PeerOutcome, ReadOverrides
from relevo.model.configuration import Directors
from relevo.node.cluster import cluster_command
from relevo.node.cluster.hello import MAX_HELLO
from tests.unit.daemon.fake_daemon import FakeDaemon
from tests.unit.daemon.overrides_harness import Daemon

MAINT = ServerOverride("[192.0.2.1]:tcp:80", "10.0.0.1:80", ServerMode.MAINT, all_nodes=True)


def set_on_all_nodes(node: Daemon, number: int, mode: ServerMode) -> None:
    request = schema.Server("all", f"10.0.0.{number}", mode, reason="€" * schema.MAX_REASON)
    node.overrides.apply(request, node.configuration, "anna", CommandStamp(time.monotonic()))


@pytest.mark.parametrize(
    ("own", "offered", "age_s", "expected"),
    [
        ("drain", "maint", 0.0, [("maint", True)]),
        ("drain", "ready", 0.0, []),
        ("drain", "maint", 600.0, [("drain", False)]),
        ("ready", "maint", 600.0, []),
        ("maint", "maint", 600.0, [("maint", False)]),
    ],
)
def test_later_command_wins(tmp_path: Path, own: str, offered: str, age_s: float, expected: list[tuple[str, bool]]) -> None:
    node = Daemon(tmp_path, 1)
    node.report("10.0.0.1", own)
    node.overrides.adopt([AgedOverride(replace(MAINT, mode=ServerMode(offered)), age_s)], node.configuration, "lb2")
    assert [(str(override), override.all_nodes) for override in node.passed] == expected


def test_invalid_overrides_are_skipped_and_a_kept_one_is_stored(tmp_path: Path) -> None:
    node = Daemon(tmp_path, 1)
    invalid = [
        AgedOverride(replace(MAINT, weight=-1), 0),
        AgedOverride(replace(MAINT, server="x"), 0),
        AgedOverride(MAINT, math.nan),
    ]
    node.overrides.adopt(invalid, node.configuration, "lb2")
    assert node.passed == ()
    for age_s in 900, 600:
        node.overrides.adopt([AgedOverride(replace(MAINT, keep=True, by="a\nb"), age_s)], node.configuration, "lb2")
    (line,) = node.lines
    assert line.endswith("obtained from lb2")
    assert "\n" not in line
    (stored,) = Daemon(tmp_path, 1).overrides.for_all_nodes(("", ""))
    assert 600 <= stored.age_s < 700


async def test_all_pages_are_read_once_and_again_only_after_a_failure(tmp_path: Path) -> None:
    async def send_to_peers(request: ReadOverrides, _at: float, peers: tuple[str]) -> list[PeerOutcome]:
        outcome = Outcome(error, overrides=cluster_command.first_page(peer.overrides.for_all_nodes(request.after)))
        assert len(cluster_command.encode(cluster_command.CommandResponse(2**63, 2**31, outcome), b"key", "a", "b")) <= MAX_HELLO
        pages.append(len(outcome.overrides))
        return [PeerOutcome(*peers, "lb2", outcome)]

    node, peer, pages = Daemon(tmp_path, *range(1, 7)), Daemon(tmp_path, *range(1, 7)), []
    for number in range(1, 6):
        set_on_all_nodes(peer, number, ServerMode.DRAIN if number > 1 else ServerMode.READY)
    peer.report("10.0.0.5", "drain")  # a repetition remains valid for all nodes
    peer.report("10.0.0.6", "drain")
    daemon = FakeDaemon(tmp_path, SimpleNamespace(overrides=node.overrides, send_to_peers=send_to_peers))
    daemon.configuration, component = node.configuration, PeerOverrides(daemon)
    for attempt in range(3):
        error = "" if attempt else "no response"
        component.receive(PeerAvailable("10.0.0.99"))
        await asyncio.gather(*daemon._tasks)
    assert daemon.lines == ["cannot obtain the server overrides from peer 10.0.0.99: no response"]
    assert pages == [3, 3, 2, 0]
    assert [override.server for override in node.passed] == [f"10.0.0.{number}:80" for number in range(2, 6)]


def test_digests_cover_the_keys_and_only_the_overrides_for_all_nodes(tmp_path: Path) -> None:
    def changed_sections() -> tuple[str, ...]:
        publisher.receive(OverridesChanged())
        return daemon.news[0].differing(daemon.news[-1].tags(b"key"), [b"key"])

    node = Daemon(tmp_path, 1, 2)
    daemon = FakeDaemon(tmp_path, node)
    publisher = DigestPublisher(daemon)
    publisher.configure(node.configuration)
    publisher.receive(OverridesChanged())
    assert daemon.news == []
    clustered = replace(node.configuration, global_defs=GlobalDefs(directors=Directors(("10.0.0.99",), "key")))
    publisher.configure(clustered)
    assert daemon.news[0].has_secrets
    node.report("10.0.0.1", "drain")
    assert changed_sections() == ()
    set_on_all_nodes(node, 2, ServerMode.DRAIN)
    assert changed_sections() == ("overrides",)
    daemon.keys.loaded["secondary_key"] = Key(b"new")
    publisher.configure(clustered)
    assert changed_sections() == ("keys", "overrides")
