"""The conditions under which a backup regards an unreachable master as gone before the master-down time."""

from unittest.mock import Mock

import pytest

from relevo.fsm.base import NextUpdate
from relevo.fsm.heartbeat import Liveness
from relevo.model.vrrp_state import VrrpState
from relevo.node.vrrp.heartbeat import evidence
from relevo.node.vrrp.heartbeat.decision import NONE, WITNESS
from tests.unit.node.vrrp.simulated_host import instance


@pytest.fixture
def view(monkeypatch):
    """A backup's view of a master whose host went down at 100 s. The detection time is 0.5 s."""
    peer = Mock(is_alive=False, refused=False, receives_us=True, liveness=Liveness.LOST, unreachable_since=100.0)
    peer.statuses = [Mock(router=1)]
    router = Mock(instance=instance(), machine=Mock(instance=instance(), state=VrrpState.BACKUP, since=100.0))
    master = Mock(peer=peer, router=router, is_master=True, advert_at=99.5, overdue_at=101.0, advertised_in_silence=False)
    monkeypatch.setattr(evidence, "PeerInstance", lambda *_: master)
    context = Mock(routers={"V": router}, peers=Mock(heartbeats=lambda: [peer]))
    context.configuration.directors.heartbeat_timeout_s = 0.5
    router.machine.master_down_s.return_value = 3.6
    network = Mock(reach={"eth0": WITNESS}, **{"host_replies.return_value": False, "is_probed.return_value": True})
    return Mock(master=master, network=network, collector=evidence.EvidenceCollector(context, Mock(), network, NextUpdate()))


def is_gone(view):
    view.collector.update({"V": 1}, 100.5)
    return view.collector.about(view.master, 100.5, is_fenced=False).all_paths_lost


@pytest.mark.parametrize(
    ("fact", "value"),
    [
        ("master.is_master", False),
        ("master.advert_at", 100.1),
        ("master.peer.unreachable_since", 100.1),
        ("master.peer.receives_us", False),
        ("master.peer.liveness", Liveness.DOUBTED),
        ("master.router.machine.since", 100.1),
        ("master.router.machine.state", VrrpState.FAULT),
        ("network.host_replies.return_value", None),
        ("network.is_probed.return_value", False),
        ("network.reach", {}),
    ],
)
def test_any_missing_evidence_prevents_an_early_takeover(view, fact, value):
    assert is_gone(view)
    view.configure_mock(**{fact: value})
    assert not is_gone(view)


@pytest.mark.parametrize(("replies", "reach"), [(True, WITNESS), (False, NONE)])
def test_contrary_probe_result_applies_until_the_outage_ends(view, replies, reach):
    view.network.host_replies.return_value, view.network.reach["eth0"] = replies, reach
    assert not is_gone(view)
    view.network.host_replies.return_value, view.network.reach["eth0"] = False, WITNESS
    assert not is_gone(view)
    for is_master in (False, True):
        view.master.is_master = is_master
        assert is_gone(view) is is_master
