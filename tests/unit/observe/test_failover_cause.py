"""Tests of how the new master determines the cause of a failover from earlier and later hellos."""

import pytest

from relevo.model.reason import Reason, Why, in_words
from relevo.observe.failover_cause import Takeovers, cause_of
from relevo.wire.hello import Departure, Hello

MASTER, VRID, NOW = "192.0.2.1", 51, 100.0
SILENT = Reason(Why.MASTER_SILENT, (MASTER, "3.6 s", Reason(Why.SILENT_UNTOLD)))
GAVE_UP = Reason(Why.MASTER_GAVE_UP, (MASTER, Reason(Why.GAVE_UP_UNTOLD)))
BY_ANNA, STOPPED, DIED = Reason(Why.HANDED_OVER_BY, ("anna",)), Reason(Why.STOPPED_BY, ("ben",)), Reason(Why.DAEMON_DIED)


def hello(why=None, ago_s=0.0, *, routers=(VRID,), started_at=1.0, **fields):
    return Hello("lb1", started_at, 1, departures=(Departure(bytes(routers), why, ago_s),) if why else (), **fields)


def cause(reason, before=(), after=(), director=MASTER):
    """Return the kind of the cause after the given timed hellos."""
    takeovers = Takeovers()
    for at, said in before:
        takeovers.hear(director, said, at)
    reason = takeovers.begin("VI_1", VRID, reason, NOW)
    for at, said in after:
        for amended in takeovers.hear(director, said, at):
            assert amended.former == reason
            reason = amended.reason
    return cause_of(reason).kind


LAST = (NOW - 3.5, hello(masters=("VI_1",)))
STORIES = {
    "keepalived stops": (GAVE_UP, [], [], Why.GAVE_UP_UNTOLD),
    "planned failover by an older release": (GAVE_UP, [(99.9, hello())], [(100.9, hello())], Why.GAVE_UP_UNTOLD),
    "reported before the takeover": (GAVE_UP, [(99.4, hello(BY_ANNA))], [], Why.HANDED_OVER_BY),
    "reported just after the takeover": (GAVE_UP, [LAST], [(100.1, hello(BY_ANNA, 0.2))], Why.HANDED_OVER_BY),
    "reported for another instance": (GAVE_UP, [(99.4, hello(BY_ANNA, routers=(52,)))], [], Why.GAVE_UP_UNTOLD),
    "stopped": (GAVE_UP, [(99.4, hello(ending=STOPPED))], [], Why.STOPPED_BY),
    "stopped an hour later": (GAVE_UP, [LAST], [(3700, hello(ending=STOPPED))], Why.GAVE_UP_UNTOLD),
    "master never returns": (SILENT, [LAST], [], Why.SILENT_UNTOLD),
    "adverts are filtered": (SILENT, [(99.5, hello())], [], Why.DAEMON_THERE),
    "hello soon after the takeover": (SILENT, [(98.0, hello())], [(100.2, hello())], Why.DAEMON_THERE),
    "returns after a partition": (SILENT, [LAST], [(160, hello()), (161, hello())], Why.WAS_CUT_OFF),
    "returns after a fault": (SILENT, [LAST], [(160, hello(Reason(Why.FAULTED, ("eth0",)), 63.0))], Why.FAULTED),
    "fault during the partition": (SILENT, [LAST], [(160, hello(Reason(Why.FAULTED, ("eth0",)), 9.0))], Why.WAS_CUT_OFF),
    "returns after a crash": (SILENT, [LAST], [(160, hello(DIED, 1e4, started_at=2.0))], Why.DAEMON_DIED),
    "restarts without reporting a cause": (
        SILENT,
        [LAST],
        [(160, hello(started_at=2.0)), (161, hello(started_at=2.0))],
        Why.SILENT_UNTOLD,
    ),
}


@pytest.mark.parametrize(("reason", "before", "after", "kind"), STORIES.values(), ids=STORIES)
def test_hellos_refine_failover_cause(reason, before, after, kind):
    assert cause(reason, before, after) == kind


def test_hello_from_other_address_applies_only_if_sender_was_master():
    left = (99.4, hello(BY_ANNA))
    assert cause(GAVE_UP, [LAST, left], director="10.0.0.1") == Why.HANDED_OVER_BY
    assert cause(GAVE_UP, [left], director="10.0.0.1") == Why.GAVE_UP_UNTOLD
    assert cause(SILENT, [(50.0, LAST[1]), (99.5, hello())], director="10.0.0.1") == Why.SILENT_UNTOLD


def test_network_evidence_applies_only_if_recent_and_more_specific():
    takeovers = Takeovers()
    takeovers.begin("VI_1", VRID, SILENT, NOW)
    takeovers.begin("VI_2", VRID + 1, GAVE_UP, NOW)

    def learnt(master, kind, at):
        return [amended.instance for amended in takeovers.learn(master, kind, at)]

    assert learnt("192.0.2.9", Why.HOST_THERE, 101) == []
    assert learnt(MASTER, Why.HOST_THERE, 101) == ["VI_1"]
    assert learnt(MASTER, Why.HOST_GONE, 102) == []
    assert learnt(MASTER, Why.DAEMON_GONE, 200) == []
    assert learnt(MASTER, Why.DAEMON_GONE, 106) == ["VI_1", "VI_2"]


def test_reason_from_peer_is_escaped():
    takeovers = Takeovers()
    takeovers.hear(MASTER, hello(Reason("a\nb", (in_words("c\nSubject: \x1b"),))), 99.5)
    assert str(takeovers.begin("VI_1", VRID, GAVE_UP, NOW)).isprintable()
