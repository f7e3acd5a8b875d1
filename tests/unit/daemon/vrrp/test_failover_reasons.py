"""The reasons that a node sends its peers when it steps down, and those that it records for its own takeovers."""

import asyncio

import pytest

from relevo.daemon.vrrp.failover_reasons import FailoverReasons
from relevo.model import Configuration, SyncGroup, VrrpInstance
from relevo.model.reason import Reason, ReasonKind, text_reason
from relevo.model.snapshot import VrrpSnapshot
from relevo.node.vrrp.effects import InstanceChanged
from relevo.node.vrrp.failover_cause import Amended
from relevo.observe.event_history import Event, EventKind
from relevo.observe.explain import instance as explained
from tests.unit.daemon.fake_daemon import FakeDaemon
from tests.unit.observe.snapshots import NOW, instance, node

PEER = "192.0.2.2"
STEPPED_DOWN = Reason(ReasonKind.MASTER_STEPPED_DOWN, (PEER, Reason(ReasonKind.STEP_DOWN_CAUSE_UNKNOWN)))
FILE = Configuration(
    vrrp_instances=tuple(VrrpInstance(name=f"VI_{n}", interface="eth0", virtual_router_id=n) for n in (1, 2, 3)),
    sync_groups=(SyncGroup(name="VG", members=("VI_1", "VI_2")),),
)


def sent_reasons(tmp_path, scenario):
    """Run a scenario on a node that is master of all instances, and return the step-down reasons that it sends."""

    async def work():
        daemon = FakeDaemon(tmp_path)
        daemon.configuration = FILE
        reasons = FailoverReasons(daemon)
        reasons.configure(FILE)
        for declared in FILE.vrrp_instances:
            reasons.annotate_transition(InstanceChanged(declared.name, "MASTER", 100, Reason(ReasonKind.OWNER)))
        scenario(reasons, daemon)
        await asyncio.sleep(0)
        return [[(list(routers), str(reason)) for routers, reason, _ in notice.left] for notice in daemon.news]

    return asyncio.run(work())


def test_sync_group_failover_is_one_message_and_names_the_requester(tmp_path):
    def scenario(reasons, _):
        reasons.begin_failover("VI_1", "anna")
        change = reasons.annotate_transition(InstanceChanged("VI_1", "BACKUP", 100, Reason(ReasonKind.HANDED_OVER, (PEER,))))
        assert str(change.reason) == f"planned failover to {PEER} requested by anna"

    assert sent_reasons(tmp_path, scenario) == [[([1, 2], "planned failover requested by anna")]]


@pytest.mark.parametrize(("is_stopping", "causes"), [(False, [[([1, 2, 3], "vrrp_script web failed: refused")]]), (True, [])])
def test_service_that_ends_during_a_shutdown_is_not_its_cause(tmp_path, monkeypatch, is_stopping, causes):
    monkeypatch.setattr(FailoverReasons, "_service_failure", lambda *_: Reason("script_failed", ("web", "refused")))

    def scenario(reasons, daemon):
        daemon.stopping = is_stopping
        reasons.announce_failed_services()

    assert sent_reasons(tmp_path, scenario) == causes


def test_instance_that_stays_or_becomes_master_has_no_step_down_reason(tmp_path):
    def scenario(reasons, _):
        reasons.begin_failover("VI_1", "anna")
        reasons.cancel_failover()
        for name in ("VI_2", "VI_3"):
            reasons.annotate_transition(InstanceChanged(name, "FAULT", 100, text_reason("no cable")))
        reasons.annotate_transition(InstanceChanged("VI_3", "MASTER", 100, Reason(ReasonKind.OWNER)))

    assert sent_reasons(tmp_path, scenario)[1:] == [[], [([2], "it entered FAULT state: no cable")]]


def test_late_reason_amends_the_event_and_the_status(tmp_path):
    def scenario(reasons, daemon):
        change = reasons.annotate_transition(InstanceChanged("VI_1", "MASTER", 100, STEPPED_DOWN))
        daemon.history_store.add(EventKind.INSTANCE, "VI_1", "MASTER", change.reason)
        reasons.amend(
            Amended([("VI_1", STEPPED_DOWN, Reason(ReasonKind.MASTER_STEPPED_DOWN, (PEER, Reason(ReasonKind.DAEMON_DIED))))])
        )
        died = str(Reason(ReasonKind.DAEMON_DIED))
        assert [(event.state, event.reason) for event in daemon.history_store.history.latest(9)] == [
            ("MASTER", f"master {PEER} stepped down: {died}"),
            ("CAUSE FOUND", died),
        ]
        (router,) = reasons.annotate_snapshot(VrrpSnapshot(instances=(instance(why=STEPPED_DOWN),))).instances
        assert router.reason == f"master {PEER} stepped down: {died}"

    sent_reasons(tmp_path, scenario)


def test_next_daemon_recovers_the_last_takeover_and_reports_a_crash(tmp_path):
    def scenario(reasons, _):
        takeover = Event(number=0, at=NOW - 7200, kind=EventKind.INSTANCE, name="VI_1", state="MASTER", why=STEPPED_DOWN)
        reasons.recover([takeover], Reason(ReasonKind.HOST_CRASHED))
        (router,) = reasons.annotate_snapshot(VrrpSnapshot(instances=(instance(),))).instances
        assert f"It last took over 2 h 0 min ago: {STEPPED_DOWN}." in map(str, explained(router, node()))

    assert sent_reasons(tmp_path, scenario) == [[([1, 2, 3], "its host went down without a clean shutdown")]]
