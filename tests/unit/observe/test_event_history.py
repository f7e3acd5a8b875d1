from msgspec import UNSET

from relevo.model.reason import text_reason
from relevo.node.balancer.flood_reports import FloodProtectionEvent
from relevo.observe.event_history import EventKind, EventState, History


def numbers(events):
    return [event.number for event in events]


def test_events_of_all_kinds_are_returned_in_order():
    history = History()
    for number in range(1, 7):
        history.add(float(number), EventKind.SERVER if number % 2 else EventKind.INSTANCE, "VI_1", "UP")
    assert numbers(history.latest(4)) == [3, 4, 5, 6]
    assert numbers(history.after(1, 3)) == [2, 3, 4]
    assert numbers(history.after(6, 3)) == numbers(History().latest(9)) == []


def test_mass_server_failure_does_not_evict_other_events():
    history = History()
    for _ in range(2001):
        history.add(0.0, EventKind.INSTANCE, "VI_1", "MASTER")
    for number in range(10_005):
        history.add(1.0, EventKind.SERVER, "web", "DOWN", server=str(number))
    kept = history.latest(20_000)
    assert (len(kept), kept[0].state, kept[1].number) == (12_000, "MASTER", 3)
    assert len(history.add(2.0, EventKind.PROBLEM, "web", "WARNING", owners=kept[-1].subjects * 101).owners) == 100


def test_only_the_last_matching_event_of_an_instance_is_amended():
    history, old, new = History(), text_reason("old"), text_reason("new")
    for name, reason in (("A", old), ("A", old), ("A", "other"), ("B", old)):
        history.add(0.0, EventKind.INSTANCE, name, "MASTER", reason)
    assert (history.amend("A", old, new).number, history.amend("C", old, new)) == (2, None)
    reasons = [(each.reason, each.why) for each in history.latest(4)]
    assert reasons == [("old", old), ("new", new), ("other", UNSET), ("old", old)]


def test_every_flood_protection_event_has_an_event_state() -> None:
    assert set(FloodProtectionEvent) <= set(EventState)
