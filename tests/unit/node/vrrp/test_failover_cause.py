"""Tests of how the new master determines the cause of a failover from earlier and later hellos."""

import pytest

from relevo.model.reason import Reason, ReasonKind, text_reason
from relevo.node.cluster.hello import Hello, StepDownReport
from relevo.node.cluster.peer_table import PeerTable
from relevo.node.vrrp.effects import HostProbed, InstanceChanged, PeerChanged
from relevo.node.vrrp.failover_cause import Takeovers, cause_of
from relevo.node.vrrp.inputs import HelloReceived
from relevo.node.vrrp.router import Router
from tests.unit.node.vrrp.simulated_host import instance

MASTER, VRID, NOW = "192.0.2.1", 51, 100.0
TIMED_OUT = Reason(ReasonKind.MASTER_TIMED_OUT, (MASTER, "3.6 s", Reason(ReasonKind.TIMEOUT_CAUSE_UNKNOWN)))
STEPPED_DOWN = Reason(ReasonKind.MASTER_STEPPED_DOWN, (MASTER, Reason(ReasonKind.STEP_DOWN_CAUSE_UNKNOWN)))
BY_ANNA, STOPPED, DIED = (
    Reason(ReasonKind.HANDED_OVER_BY, ("anna",)),
    Reason(ReasonKind.STOPPED_BY, ("ben",)),
    Reason(ReasonKind.DAEMON_DIED),
)


def hello(reason=None, ago_s=0.0, *, routers=(VRID,), started_at=1.0, **fields):
    return Hello("lb1", started_at, 1, departures=(StepDownReport(bytes(routers), reason, ago_s),) if reason else (), **fields)


class Observer:
    """A peer table and the takeovers that read it."""

    def __init__(self):
        self.table = PeerTable()
        self.takeovers = Takeovers(self.table)

    def take_over(self, reason, name="VI_1", vrid=VRID):
        """Return the reason that is reported for a takeover. The last master that timed out was silent for 3.6 s."""
        router = Router(instance(name, virtual_router_id=vrid), grouped=False, utc=lambda: 0.0)
        router.machine.silence_s = 3.6
        (change,) = self.takeovers.explain(InstanceChanged(name, "MASTER", 100, reason), {name: router}, NOW)
        return change.reason

    def receive(self, address, message, now):
        amended = self.takeovers.receive(address, message, now)
        self.table.receive(HelloReceived(address, message), now)
        return [takeover for each in amended for takeover in each.takeovers]


def cause(reason, before=(), after=(), director=MASTER):
    """Return the kind of the cause after the given timed hellos."""
    node = Observer()
    for at, message in before:
        node.receive(director, message, at)
    reason = node.take_over(reason)
    for at, message in after:
        for _, previous, amended in node.receive(director, message, at):
            assert previous == reason
            reason = amended
    return cause_of(reason).kind


LAST = (NOW - 3.5, hello(masters=("VI_1",)))
SCENARIOS = {
    "keepalived stops": (STEPPED_DOWN, [], [], ReasonKind.STEP_DOWN_CAUSE_UNKNOWN),
    "planned failover by an older release": (
        STEPPED_DOWN,
        [(99.9, hello())],
        [(100.9, hello())],
        ReasonKind.STEP_DOWN_CAUSE_UNKNOWN,
    ),
    "reported before the takeover": (STEPPED_DOWN, [(99.4, hello(BY_ANNA))], [], ReasonKind.HANDED_OVER_BY),
    "reported just after the takeover": (STEPPED_DOWN, [LAST], [(100.1, hello(BY_ANNA, 0.2))], ReasonKind.HANDED_OVER_BY),
    "reported for another instance": (
        STEPPED_DOWN,
        [(99.4, hello(BY_ANNA, routers=(52,)))],
        [],
        ReasonKind.STEP_DOWN_CAUSE_UNKNOWN,
    ),
    "stopped": (STEPPED_DOWN, [(99.4, hello(ending=STOPPED))], [], ReasonKind.STOPPED_BY),
    "stopped 5 s later": (STEPPED_DOWN, [LAST], [(105, hello(ending=STOPPED))], ReasonKind.STOPPED_BY),
    "reported a second later": (STEPPED_DOWN, [LAST], [(102, hello(BY_ANNA, 1))], ReasonKind.HANDED_OVER_BY),
    "another step-down": (STEPPED_DOWN, [LAST], [(102, hello(BY_ANNA, 0.5))], ReasonKind.STEP_DOWN_CAUSE_UNKNOWN),
    "stopped even later": (STEPPED_DOWN, [LAST], [(105.5, hello(ending=STOPPED))], ReasonKind.STEP_DOWN_CAUSE_UNKNOWN),
    "master never returns": (TIMED_OUT, [(98.8, hello(ending=STOPPED))], [], ReasonKind.TIMEOUT_CAUSE_UNKNOWN),
    "adverts are filtered": (TIMED_OUT, [(98.9, hello())], [], ReasonKind.DAEMON_UP),
    "hello soon after the takeover": (TIMED_OUT, [(98.7, hello())], [(100.2, hello())], ReasonKind.DAEMON_UP),
    "returns after a partition": (TIMED_OUT, [LAST], [(160, hello()), (161, hello())], ReasonKind.WAS_PARTITIONED),
    "returns after a fault": (TIMED_OUT, [LAST], [(160, hello(Reason(ReasonKind.FAULTED, ("eth0",)), 63.0))], ReasonKind.FAULTED),
    "fault during the partition": (
        TIMED_OUT,
        [LAST],
        [(160, hello(Reason(ReasonKind.FAULTED, ("eth0",)), 9.0))],
        ReasonKind.WAS_PARTITIONED,
    ),
    "returns after a crash": (TIMED_OUT, [LAST], [(160, hello(DIED, 1e4, started_at=2.0))], ReasonKind.DAEMON_DIED),
    "restarts without reporting a cause": (
        TIMED_OUT,
        [LAST],
        [(160, hello(started_at=2.0)), (161, hello(started_at=2.0))],
        ReasonKind.TIMEOUT_CAUSE_UNKNOWN,
    ),
}


@pytest.mark.parametrize(("reason", "before", "after", "kind"), SCENARIOS.values(), ids=SCENARIOS)
def test_hellos_refine_failover_cause(reason, before, after, kind):
    assert cause(reason, before, after) == kind


def test_hello_from_other_address_applies_only_if_sender_was_master():
    left = (99.4, hello(BY_ANNA))
    assert cause(STEPPED_DOWN, [(95.0, LAST[1]), left], director="10.0.0.1") == ReasonKind.HANDED_OVER_BY
    assert cause(STEPPED_DOWN, [left], director="10.0.0.1") == ReasonKind.STEP_DOWN_CAUSE_UNKNOWN
    assert cause(TIMED_OUT, [(95.0, LAST[1]), (99.5, hello())], director="10.0.0.1") == ReasonKind.DAEMON_UP
    assert cause(TIMED_OUT, [(50.0, LAST[1]), (99.5, hello())], director="10.0.0.1") == ReasonKind.TIMEOUT_CAUSE_UNKNOWN


def test_network_evidence_applies_only_if_recent_and_more_specific():
    node = Observer()
    node.take_over(TIMED_OUT)
    node.take_over(STEPPED_DOWN, "VI_2", VRID + 1)

    def amended_by(master, kind, at):
        return [name for amended in node.takeovers.add_evidence(master, kind, at) for name, *_ in amended.takeovers]

    assert amended_by("192.0.2.9", ReasonKind.HOST_UP, 101) == []
    assert amended_by(MASTER, ReasonKind.HOST_UP, 101) == ["VI_1"]
    assert amended_by(MASTER, ReasonKind.HOST_DOWN, 102) == amended_by(MASTER, ReasonKind.HOST_UP, 102) == []
    assert amended_by(MASTER, ReasonKind.DAEMON_DOWN, 130.5) == []
    assert amended_by(MASTER, ReasonKind.DAEMON_DOWN, 130) == ["VI_1", "VI_2"]


def test_reason_from_peer_is_escaped():
    node = Observer()
    node.receive(MASTER, hello(Reason("a\nb", (text_reason("c\nSubject: \x1b"),))), 99.5)
    assert str(node.take_over(STEPPED_DOWN)).isprintable()


def test_peer_events_carry_the_reason_from_its_last_hello():
    node = Observer()

    def reason(*, heard):
        (change,) = node.takeovers.explain(PeerChanged(MASTER, "lb1", heard), {}, NOW)
        return change.reason

    node.receive(MASTER, hello(ending=STOPPED), 90.0)
    assert reason(heard=False) == STOPPED
    node.take_over(TIMED_OUT)
    node.receive(MASTER, hello(DIED, 1e4, started_at=2.0), 160.0)
    assert reason(heard=True) == DIED


def test_probes_and_icmp_errors_explain_a_timeout():
    errors = [PeerChanged(MASTER, "", False, Reason(kind)) for kind in (ReasonKind.HOST_UNREACHABLE, ReasonKind.NO_VRRP_DAEMON)]
    events = *errors, HostProbed(MASTER, False), HostProbed(MASTER, True)
    for event, kind in zip(
        events, (ReasonKind.HOST_DOWN, ReasonKind.DAEMON_DOWN, ReasonKind.HOST_DOWN, ReasonKind.HOST_UP), strict=True
    ):
        node = Observer()
        node.take_over(Reason(TIMED_OUT.kind, ("192.0.2.9", *TIMED_OUT.values[1:])), "other")
        node.take_over(TIMED_OUT)
        amended, *passed_on = node.takeovers.explain(event, {}, NOW)
        assert ([cause_of(new).kind for *_, new in amended.takeovers], passed_on) == ([kind], [event] * (event in errors))
