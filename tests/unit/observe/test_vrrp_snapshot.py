"""Every field of the snapshots of VRRP instances and of peers has the value of its source."""

from msgspec.structs import asdict, astuple, fields

from relevo.model import GarpPolicy, Tracked, TrackerKind, VirtualAddress, snapshot
from relevo.model.reason import Reason, ReasonKind
from relevo.model.snapshot import DirectorPeerSnapshot, DroppedSnapshot, InstanceSnapshot, UnreachableDirectorSnapshot
from relevo.node.cluster.hello import Hello
from relevo.node.cluster.hello_exchange import HelloSender
from relevo.node.cluster.peer_table import Peer, PeerTable
from relevo.node.vrrp.router import DroppedAdvert
from relevo.observe.cluster_snapshot import members, unreachable_peers
from relevo.observe.vrrp_snapshot import vrrp_snapshot
from relevo.wire.bfd import SessionState
from tests.unit.node.vrrp.simulated_host import PEER, bfd_packet, instance, receive_advert, started, wait, with_session
from tests.unit.observe.distinct_values import DistinctValues

OFFSET = 70_000.0


def test_instance():
    excluded, values = VirtualAddress(address="10.0.1.9", prefix_length=32, device="eth1"), DistinctValues()
    tracked = tuple(Tracked(TrackerKind.INTERFACE, name, weight, reverse=True) for name, weight in (("eth1", 40), ("eth0", -40)))
    host = started(instance(priority=168, garp=GarpPolicy(delay_s=7.0), excluded_addresses=(excluded,), tracked=tracked))
    receive_advert(host, 200)
    router = host.engine.routers["V"]
    counters = router.machine.counters = values.fill(router.machine.counters, refused=values.counters(["ttl", "type"]))
    router.dropped, reason = DroppedAdvert("10.0.0.3", "ttl", 4.0, 0.25), router.machine.reason
    assert vrrp_snapshot(host.engine, OFFSET, "", 5.0).instances == (
        InstanceSnapshot(
            name="V", state="BACKUP", reason=f"preempted by {PEER} (priority 200)", why=reason, since_at=OFFSET + 5,
            interface="eth0", interface_description="eth0", virtual_router_id=51, version=2, priority=128, base_priority=168,
            advert_interval_s=1, master_interval_s=1, garp_delay_s=7, master_down_s=3.5, takeover_s=3.5, takeover_by="vrrp",
            addresses=("10.0.0.9/24", "10.0.1.9/32"), devices=("eth0", "eth1"), advertised=1, own_address="10.0.0.1",
            master_address=PEER, master_priority=200, dropped=DroppedSnapshot("10.0.0.3", "ttl", OFFSET + 4, 0.25),
            trackers=tuple(
                snapshot.TrackerSnapshot(kind="interface", name=name, weight=weight, reverse=True, value=1, contribution=added)
                for name, weight, added in (("eth1", 40, -40), ("eth0", -40, 0))
            ), **asdict(counters),
        ),
    )  # fmt: skip


def test_bfd_session_and_its_tracker():
    host = with_session()
    wait(host, 2.0)
    for state, ttl in ((SessionState.DOWN, 255), (SessionState.INIT, 255), (SessionState.DOWN, 255), (SessionState.UP, 1)):
        bfd_packet(host, state, ttl=ttl)
    shown, machine = vrrp_snapshot(host.engine, OFFSET, "", 2.0), host.engine.sessions.machines["B"]
    assert [astuple(each) for each in shown.sessions] == [
        ("B", "10.0.0.3", "DOWN", machine.reason, OFFSET + 2, machine.detection_s)
    ]
    assert (shown.refused_bfd, [(each.value, each.fault) for each in shown.instances[0].trackers]) == ({"hops": 1}, [(0, True)])


def test_peers():
    host, table, reason = started(instance()), PeerTable(), Reason(ReasonKind.STARTED)
    reported = {
        "name": "b",
        "services": "s",
        "table": "t",
        "routes": 2,
        "connections": 9,
        "rate": 1.5,
        "problems": 6,
        "why": reason,
    }
    table.rows[PEER] = Peer(since=4.0, hello=Hello(started_at=1.0, number=1, **reported))
    table.rows["10.0.0.3"] = Peer(since=3.0, hello=Hello("c", 1.0, 1, rate=None), down=True, sends_hellos=True)
    own, known, without_rate = members(HelloSender(host.engine.context, "a", 1.0), table, 5.0, OFFSET)
    assert known == DirectorPeerSnapshot(address=PEER, heard_at=OFFSET + 4, **reported)
    assert (own.address, own.heard_at, own.masters) == ("", OFFSET + 5, ("V",))
    assert (without_rate.rate, without_rate.rate_known) == (0, False)
    assert unreachable_peers(table, OFFSET) == (UnreachableDirectorSnapshot(address="10.0.0.3", name="c", since_at=OFFSET + 3),)


def test_field_that_an_older_daemon_omits_is_zero_or_false():
    structs = [each for each in vars(snapshot).values() if getattr(each, "__module__", "") == snapshot.__name__]
    defaults = [(each.name, each.default) for kind in structs for each in fields(kind) if isinstance(each.default, int | float)]
    assert [pair for pair in defaults if pair[1]] == [("pace_s", 1), ("rate_known", True), ("answered", True)]
    assert snapshot.Usage(used=1, peak=1).fraction is None


def test_instance_in_fault_state_names_the_master_while_its_adverts_arrive():
    host = started(instance(tracked=(Tracked(TrackerKind.INTERFACE, "eth1", reverse=True),)))

    def master():
        (shown,) = vrrp_snapshot(host.engine, OFFSET, "", host.simulation.now).instances
        assert shown.state == "FAULT"
        return shown.master_address, shown.master_priority

    assert master() == ("", 0)
    receive_advert(host, 90)
    wait(host, 2.5)
    assert master() == (PEER, 90)
    wait(host, 1.0)
    assert master() == ("", 0), "the adverts have stopped"
    receive_advert(host, 90)
    receive_advert(host, 0)
    assert master() == ("", 0), "the master has resigned"
