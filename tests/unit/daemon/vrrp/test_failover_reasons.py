"""The reasons that a node sends its peers when it steps down, and those that it records for its own takeovers."""

import asyncio

from relevo.daemon.vrrp.failover_reasons import Causes
from relevo.model import Configuration, SyncGroup, VrrpInstance
from relevo.model.reason import Reason, Why, in_words
from relevo.node.balancer.hello_exchange import HelloTaken
from relevo.node.vrrp.effects import DirectorChanged, InstanceChanged
from relevo.observe.event_history import Event, EventKind
from relevo.observe.explain import instance as explained
from relevo.observe.snapshot import DirectorSnapshot
from relevo.wire.hello import Departure, Hello
from tests.unit.daemon.fake_daemon import House
from tests.unit.observe.test_health import NOW, instance

PEER = "192.0.2.2"
GAVE_UP = Reason(Why.MASTER_GAVE_UP, (PEER, Reason(Why.GAVE_UP_UNTOLD)))
FILE = Configuration(
    vrrp_instances=tuple(VrrpInstance(name=f"VI_{n}", interface="eth0", virtual_router_id=n) for n in (1, 2, 3)),
    sync_groups=(SyncGroup(name="VG", members=("VI_1", "VI_2")),),
)


def told(tmp_path, story):
    """Run a scenario on a node that is master of all instances, and return the step-down reasons that it sends."""

    async def work():
        house = House(tmp_path)
        house.configuration = FILE
        causes = Causes(house)
        causes.configure(FILE)
        for declared in FILE.vrrp_instances:
            causes.of_instance(InstanceChanged(declared.name, "MASTER", 100, Reason(Why.OWNER)))
        story(causes, house)
        await asyncio.sleep(0)
        return [[(list(routers), str(why)) for routers, why, _ in parting.left] for parting in house.news]

    return asyncio.run(work())


def test_sync_group_failover_is_one_message_and_names_the_requester(tmp_path):
    def story(causes, _):
        causes.hand_over("VI_1", "anna")
        change = causes.of_instance(InstanceChanged("VI_1", "BACKUP", 100, Reason(Why.HANDED_OVER, (PEER,))))
        assert str(change.reason) == f"planned failover to {PEER} requested by anna"

    assert told(tmp_path, story) == [[([1, 2], "planned failover requested by anna")]]


def test_instance_that_stays_or_becomes_master_has_no_step_down_reason(tmp_path):
    def story(causes, _):
        causes.hand_over("VI_1", "anna")
        causes.stay()
        for name in ("VI_2", "VI_3"):
            causes.of_instance(InstanceChanged(name, "FAULT", 100, in_words("no cable")))
        causes.of_instance(InstanceChanged("VI_3", "MASTER", 100, Reason(Why.OWNER)))

    assert told(tmp_path, story) == [[([2], "it entered FAULT state: no cable")]]


def test_late_reason_amends_the_event_the_status_and_the_peer_event(tmp_path):
    def story(causes, house):
        causes.hear(HelloTaken(PEER, Hello("lb2", 1.0, 1)))
        change = causes.of_instance(InstanceChanged("VI_1", "MASTER", 100, GAVE_UP))
        house.record.add(EventKind.INSTANCE, "VI_1", "MASTER", change.reason)
        causes.hear(HelloTaken(PEER, Hello("lb2", 2.0, 1, departures=(Departure(b"\1", Reason(Why.DAEMON_DIED), 9.0),))))
        died = "its daemon crashed or was killed"
        assert [(event.state, event.reason) for event in house.record.history.latest(9)] == [
            ("MASTER", f"master {PEER} stepped down: {died}"),
            ("EXPLAINED", died),
        ]
        (router,) = causes.of_snapshot(DirectorSnapshot(instances=(instance(why=GAVE_UP),))).instances
        assert router.reason == f"master {PEER} stepped down: {died}"
        assert str(causes.of_director(DirectorChanged(PEER, "lb2", heard=True)).reason) == died

    told(tmp_path, story)


def test_next_daemon_recovers_the_last_takeover_and_reports_a_crash(tmp_path):
    def story(causes, _):
        takeover = Event(number=0, at=NOW - 7200, kind=EventKind.INSTANCE, name="VI_1", state="MASTER", why=GAVE_UP)
        causes.recover([takeover], Reason(Why.MACHINE_DIED))
        (router,) = causes.of_snapshot(DirectorSnapshot(instances=(instance(),))).instances
        assert f"It last took over 2 h 0 min ago: {GAVE_UP}." in map(str, explained(router, NOW))

    assert told(tmp_path, story) == [[([1, 2, 3], "its host went down without a clean shutdown")]]
