"""What the node that took over says of the cause, by what it hears before and afterwards."""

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
    """The kind of the cause after hellos, each at its time."""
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
    "a former release hands over": (GAVE_UP, [(99.9, hello())], [(100.9, hello())], Why.GAVE_UP_UNTOLD),
    "said before": (GAVE_UP, [(99.4, hello(BY_ANNA))], [], Why.HANDED_OVER_BY),
    "said just after": (GAVE_UP, [LAST], [(100.1, hello(BY_ANNA, 0.2))], Why.HANDED_OVER_BY),
    "said of another router": (GAVE_UP, [(99.4, hello(BY_ANNA, routers=(52,)))], [], Why.GAVE_UP_UNTOLD),
    "stopped": (GAVE_UP, [(99.4, hello(ending=STOPPED))], [], Why.STOPPED_BY),
    "stopped an hour later": (GAVE_UP, [LAST], [(3700, hello(ending=STOPPED))], Why.GAVE_UP_UNTOLD),
    "never back": (SILENT, [LAST], [], Why.SILENT_UNTOLD),
    "adverts are filtered": (SILENT, [(99.5, hello())], [], Why.DAEMON_THERE),
    "heard soon after": (SILENT, [(98.0, hello())], [(100.2, hello())], Why.DAEMON_THERE),
    "back from a cut": (SILENT, [LAST], [(160, hello()), (161, hello())], Why.WAS_CUT_OFF),
    "back from a fault": (SILENT, [LAST], [(160, hello(Reason(Why.FAULTED, ("eth0",)), 63.0))], Why.FAULTED),
    "a fault during the cut": (SILENT, [LAST], [(160, hello(Reason(Why.FAULTED, ("eth0",)), 9.0))], Why.WAS_CUT_OFF),
    "back from death": (SILENT, [LAST], [(160, hello(DIED, 1e4, started_at=2.0))], Why.DAEMON_DIED),
    "back without a word": (SILENT, [LAST], [(160, hello(started_at=2.0)), (161, hello(started_at=2.0))], Why.SILENT_UNTOLD),
}


@pytest.mark.parametrize(("reason", "before", "after", "kind"), STORIES.values(), ids=STORIES)
def test_hellos_say_what_adverts_cannot(reason, before, after, kind):
    assert cause(reason, before, after) == kind


def test_a_director_with_another_address_counts_only_if_it_was_the_master():
    left = (99.4, hello(BY_ANNA))
    assert cause(GAVE_UP, [LAST, left], director="10.0.0.1") == Why.HANDED_OVER_BY
    assert cause(GAVE_UP, [left], director="10.0.0.1") == Why.GAVE_UP_UNTOLD
    assert cause(SILENT, [(50.0, LAST[1]), (99.5, hello())], director="10.0.0.1") == Why.SILENT_UNTOLD


def test_the_network_counts_soon_after_and_only_with_better_news():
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


def test_the_words_of_another_host_stay_in_one_line():
    takeovers = Takeovers()
    takeovers.hear(MASTER, hello(Reason("a\nb", (in_words("c\nSubject: \x1b"),))), 99.5)
    assert str(takeovers.begin("VI_1", VRID, GAVE_UP, NOW)).isprintable()
