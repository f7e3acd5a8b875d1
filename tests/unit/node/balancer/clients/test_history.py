"""The intervals that the history derives from successive readings."""

import math
from random import Random

import pytest
from msgspec.structs import astuple, replace

from relevo.model import Forwarding, Protocol, ServiceKey
from relevo.model.plane_state import ClientOutcomes, Handshakes, Traffic, increase
from relevo.node.balancer.clients.history import (
    ClientHistory,
    HandshakeTotals,
    Interval,
    ServerInterval,
    ServiceHistory,
    Successes,
)
from relevo.node.balancer.clients.monitor import ClientMonitor
from relevo.node.balancer.inputs import CountersRead
from relevo.observe.traffic_rates import current_rates
from tests.scale import FRESH
from tests.unit.node.balancer.clients.readings import KEY, UDP_KEY, interval, server_state, service_state
from tests.unit.node.balancer.scenario import VIP, Scenario, at, server, service

TRAFFIC = Traffic(connections=2, packets_in=3, packets_out=5, bytes_in=7, bytes_out=11)
CLIENTS = ClientOutcomes(13, 12, 9, 1, 17)
HANDSHAKES = Handshakes(19, 6, 4, 8)


def times(counters, factor):
    return replace(counters, **{name: factor * getattr(counters, name) for name in counters.__struct_fields__})


def reading(factor):
    """Return a state in which each counter has its own value."""
    counters = {"traffic": times(TRAFFIC, factor), "handshakes": times(HANDSHAKES, factor)}
    servers = (server_state(1, ended_without_data=factor, **counters), server_state(2, ended_without_data=2 * factor, **counters))
    refused = {"no_destination": 23 * factor, "table_full": 29}
    return service_state(*servers, traffic=times(TRAFFIC, factor), clients=times(CLIENTS, factor), refused=refused)


def history_of(first, *states):
    history = ServiceHistory(first, 10.0)
    for state in states:
        history.add(state, history.read_at + 4)
    return history


def served(count, **fields):
    return service_state(clients=ClientOutcomes(count, count, count), **fields)


def test_interval_has_the_increase_of_each_counter():
    servers = {at(number): ServerInterval(TRAFFIC, HANDSHAKES, number) for number in (1, 2)}
    latest = history_of(reading(3), reading(4)).latest
    assert latest == Interval(
        10, 14, TRAFFIC, servers, 13, 12, 9, 1, True, {"no_destination": 23}, False, times(HANDSHAKES, 2), 3
    )
    assert latest.seconds == 4
    assert latest.failed == 4
    assert latest.completed_per_s == 2.25


def test_successes_of_earlier_attempts_are_no_negative_failures():
    assert interval(5, attempts=3).failed == 0


def test_unchanged_counters_give_an_idle_interval_that_services_share():
    latest = history_of(reading(3), reading(3)).latest
    assert latest == Interval(10, 14, Traffic(), {}, 0, 0, 0, 0, False, {}, False, Handshakes(), 0, {})
    assert latest is history_of(reading(1), reading(1)).latest
    assert latest.server(at(1)) == ServerInterval(Traffic(), Handshakes(), 0)


def test_idle_servers_of_a_busy_service_are_not_stored():
    assert history_of(served(1), served(2)).latest.servers == {}


@pytest.mark.parametrize(
    ("first", "second", "is_full"),
    [
        ((1, True), (1, True), True),
        ((1, True), (0, False), True),
        ((1, True), (1, False), False),
        ((0, False), (0, False), False),
    ],
)
def test_interval_is_full_if_all_servers_with_a_weight_are_overloaded(first, second, is_full):
    state = service_state(*(server_state(n, weight=weight, overloaded=full) for n, (weight, full) in enumerate((first, second))))
    assert history_of(state, state).latest.is_full is is_full


def test_six_intervals_are_kept_and_the_last_two_have_their_servers():
    history = history_of(*map(reading, range(9)))
    assert [each.ended_at for each in history.intervals] == [22, 26, 30, 34, 38, 42]
    assert [len(each.servers) for each in history.intervals] == [0, 0, 0, 0, 2, 2]
    assert history.recent == history.intervals[4:]
    assert [len(each.servers) for each in history_of(*map(reading, range(4))).intervals] == [0, 2, 2]


# -- counters that wrap, restart or disappear ----------------------------------------------------------------------------


def test_increase_is_unknown_if_any_counter_has_decreased():
    assert increase(Handshakes(1, 2, 3, 4), Handshakes(1, 4, 6, 8)) == Handshakes(0, 2, 3, 4)
    assert increase(Handshakes(1, 2, 3, 4), Handshakes(9, 9, 2, 9)) is None


@pytest.mark.parametrize(
    "changes",
    [
        *({"traffic": replace(times(TRAFFIC, 3), **{name: 1})} for name in Traffic.__struct_fields__),
        *({"clients": replace(times(CLIENTS, 3), **{name: 1})} for name in ClientOutcomes.__struct_fields__),
        {"refused": {"no_destination": 45, "table_full": 29}},
        {"refused": {"no_destination": 69}},
    ],
)
def test_interval_in_which_a_counter_decreases_is_omitted_and_the_next_begins_there(changes):
    wrapped = replace(reading(3), **changes)
    history = history_of(reading(1), reading(2), wrapped)
    assert [(each.ended_at, each.traffic, each.completed) for each in history.intervals] == [(14, None, 9)]
    assert history.unserved_s == 0
    history.add(wrapped, 22)
    assert history.latest == Interval(18, 22)


def test_restart_keeps_the_earlier_intervals():
    history = history_of(*map(reading, (1, 2, 3, 1)))
    assert [each.traffic for each in history.intervals] == [TRAFFIC, None]


def test_refusals_of_a_new_reason_count_from_zero_and_a_lost_reason_is_a_restart():
    history = history_of(service_state(), service_state(refused={"no_destination": 1}), service_state())
    assert [each.refused for each in history.intervals] == [{"no_destination": 1}]


def test_restart_before_the_first_interval_leaves_the_history_empty():
    assert history_of(reading(2), reading(1)).intervals == ()


def test_server_whose_counters_restart_does_not_hide_the_outcomes_of_its_service():
    later = replace(reading(4), servers=(reading(1).servers[0], reading(4).servers[1]))
    latest = history_of(reading(3), later).latest
    assert latest.servers[at(1)] == ServerInterval(None, Handshakes(), 0)
    assert latest.handshakes == HANDSHAKES
    assert latest.completed == 9


def test_new_server_has_handshakes_but_no_traffic():
    earlier = replace(reading(0), servers=reading(0).servers[:1])
    assert history_of(earlier, reading(1)).latest.servers[at(2)] == ServerInterval(None, HANDSHAKES, 2)


def test_first_reading_is_a_baseline_and_a_new_service_counts_from_zero():
    history = ClientHistory()
    history.add(CountersRead((served(9000),)), 1, begins_period=True)
    history.add(CountersRead((served(9001), served(7, key=UDP_KEY))), 6)
    assert history.services[KEY].intervals == (Interval(1, 6, attempts=1, forwarded=1, completed=1),)
    assert history.services[UDP_KEY].latest._replace(servers={}) == Interval(1, 6, None, attempts=7, forwarded=7, completed=7)
    history.add(CountersRead((served(8, key=UDP_KEY),)), 11)
    assert list(history.services) == [UDP_KEY]


def healthy_readings(rng, protocol):
    """Yield the states of a service whose clients all succeed, and whose counters wrap, restart and disappear."""
    modulus = rng.choice((2**8, 2**10, 2**32))
    offsets = [rng.randrange(modulus) for _ in range(16)]
    total = 0
    previous = None
    for _ in range(40):
        total += 50
        event = rng.random()
        if event < 0.1:
            offsets, total = [0] * 16, rng.randrange(1, 50)
        values = iter([(total + offset) % modulus for offset in offsets])
        traffic = Traffic(**{name: next(values) for name in Traffic.__struct_fields__})
        counters = {"traffic": Traffic(**{name: next(values) for name in Traffic.__struct_fields__})}
        counters["handshakes"] = Handshakes(next(values)) if protocol is Protocol.TCP else None
        clients = ClientOutcomes(next(values) or modulus, next(values), next(values), 0, next(values))
        state = service_state(server_state(**counters), key=ServiceKey(protocol, VIP), traffic=traffic, clients=clients)
        if state == previous:  # after a restart, by chance; these are the readings of a service that has lost its clients
            continue
        previous = state
        if event > 0.95:
            offsets, total = [0] * 16, 0
        yield () if event > 0.95 else (state,)


@pytest.mark.parametrize("protocol", [Protocol.TCP, Protocol.UDP])
@pytest.mark.parametrize("seed", range(FRESH, FRESH + 10))
def test_counters_that_wrap_restart_or_disappear_cause_no_problem_diagnosis_or_spike(protocol, seed):
    monitor = ClientMonitor(Scenario(service(server(1), protocol=protocol)).wait(1).host.balancer.services)
    measured = 0
    for number, table in enumerate(healthy_readings(Random(seed), protocol)):
        now = 5.0 * number
        assert monitor.receive(CountersRead(table), now) == []
        for state in table:
            assert monitor.successes(state).rate in (None, 1)
        for rates in current_rates(monitor.history, now).services.values():
            assert all(0 <= rate <= 10 for rate in astuple(rates))
            measured += 1
    assert measured > 0


# -- periods -------------------------------------------------------------------------------------------------------------


def test_rates_cover_a_new_period_as_soon_as_it_has_an_interval():
    history = history_of(served(0), served(1), served(3))
    history.begin_period(served(100), 19)
    assert [each.completed for each in history.recent] == [1, 2]
    history.add(served(104), 23)
    assert history.recent == (Interval(19, 23, attempts=4, forwarded=4, completed=4),)
    history.add(served(109), 27)
    assert [each.completed for each in history.recent] == [4, 5]


@pytest.mark.parametrize(("now", "intervals"), [(4.9, 0), (5, 1)])
def test_interval_after_the_start_of_a_period_lasts_at_least_two_seconds(now, intervals):
    history = ClientHistory()
    history.add(CountersRead((served(0),)), 0, begins_period=True)
    history.services[KEY].begin_period(served(1), 3)
    history.add(CountersRead((served(2),)), now)
    assert len(history.services[KEY].intervals) == intervals


def test_forgotten_outcomes_keep_their_traffic_and_successes():
    history = history_of(reading(1), reading(2))
    before = history.latest
    history.forget_outcomes()
    assert history.intervals == (Interval(10, 14, TRAFFIC, before.servers, completed=before.completed),)


# -- successes -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("success", [ClientOutcomes(9, 9, 1), ClientOutcomes(9, 9, replies=1)], ids=["handshake", "data"])
def test_time_without_a_served_client_begins_with_the_last_success(success):
    history = history_of(service_state(), service_state(clients=ClientOutcomes(1, 1)))
    assert not history.has_served
    assert history.unserved_s == math.inf
    for now, unserved_s in ((18, 0), (22, 4), (27, 9)):
        history.add(service_state(clients=success), now)
        assert history.has_served
        assert history.unserved_s == unserved_s


@pytest.mark.parametrize(
    ("clients", "has_served"),
    [(ClientOutcomes(2), True), (ClientOutcomes(3), False), (None, False)],
    ids=["more", "own", "unknown"],
)
def test_connections_of_a_peer_show_that_the_service_has_worked(clients, has_served):
    state = service_state(server_state(1, active=1), server_state(2, active=2), clients=clients)
    assert history_of(state, state).has_served is has_served


@pytest.mark.parametrize(
    ("clients", "has_served"), [(ClientOutcomes(1, 1, 1), True), (ClientOutcomes(1, 1), False), (None, False)]
)
def test_successes_under_a_previous_daemon_show_that_the_service_has_worked(clients, has_served):
    history = history_of(service_state())
    history.begin_period(service_state(clients=clients), 11)
    assert history.has_served is has_served


@pytest.mark.parametrize(
    ("intervals", "expected"),
    [
        ([], (0, None)),
        ([interval(99), interval(1, 1), interval(0, 1)], (3, 0.3333)),
        ([interval(6, ended_without_data=1, refused={"no_destination": 2, "table_full": 50})], (8, 0.625)),
        ([interval(5, attempts=2)], (2, 1)),
        ([interval(1, ended_without_data=2)], (1, 0)),
    ],
)
def test_success_rate_is_a_share_of_the_recent_attempts(intervals, expected):
    assert Successes.of(ServiceHistory(service_state(), 0, tuple(intervals))) == expected


# -- data planes without outcomes, and UDP -------------------------------------------------------------------------------


@pytest.mark.parametrize("clients", [None, ClientOutcomes()], ids=["no observer", "other interface"])
@pytest.mark.parametrize(
    ("key", "second", "packets_out", "completed", "carries_data"),
    [
        (KEY, Forwarding.FULLNAT, 3, 3, False),
        (KEY, Forwarding.NAT, 9, 5, False),
        (KEY, Forwarding.DR, 0, 5, False),
        (replace(KEY, mark=1), Forwarding.NAT, 0, 5, False),
        (UDP_KEY, Forwarding.NAT, 3, 3, True),
    ],
)
def test_traffic_counters_give_an_upper_limit_of_the_successes(clients, key, second, packets_out, completed, carries_data):
    earlier = service_state(server_state(1), server_state(2, second), key=key, clients=clients)
    latest = history_of(earlier, replace(earlier, traffic=Traffic(connections=5, packets_out=packets_out))).latest
    assert latest.attempts == latest.forwarded == 5
    assert latest.completed == completed
    assert latest.carries_data is carries_data


def test_outcomes_count_from_zero_when_the_data_plane_begins_to_report_them():
    assert history_of(service_state(clients=None), served(1, traffic=Traffic(connections=9))).latest.completed == 1


@pytest.mark.parametrize(
    ("key", "traffic", "clients", "attempts"),
    [
        (UDP_KEY, Traffic(packets_in=7, bytes_in=99), ClientOutcomes(2), 7),
        (UDP_KEY, Traffic(packets_in=1, bytes_in=99), ClientOutcomes(2), 2),
        (UDP_KEY, Traffic(bytes_in=99), ClientOutcomes(), 1),
        (UDP_KEY, Traffic(packets_in=7), ClientOutcomes(2), 2),
        (UDP_KEY, Traffic(packets_in=7, bytes_in=99, bytes_out=1), ClientOutcomes(2), 2),
        (UDP_KEY, Traffic(packets_in=7, bytes_in=99), ClientOutcomes(2, replies=1), 2),
        (KEY, Traffic(packets_in=7, bytes_in=99), ClientOutcomes(2), 2),
    ],
)
def test_udp_packets_are_attempts_while_there_is_no_reply(key, traffic, clients, attempts):
    assert (
        history_of(service_state(key=key), service_state(key=key, traffic=traffic, clients=clients)).latest.attempts == attempts
    )


@pytest.mark.parametrize(
    ("key", "counters", "count"),
    [
        (KEY, {"handshakes": Handshakes(100), "ended_without_data": 80}, 80),
        (KEY, {"handshakes": Handshakes(100), "ended_without_data": 79}, None),
        (KEY, {"ended_without_data": 3}, None),
        (KEY, {"traffic": Traffic(connections=3)}, None),
        (UDP_KEY, {"traffic": Traffic(connections=3)}, 3),
        (UDP_KEY, {"traffic": Traffic(connections=3, bytes_out=1)}, None),
        (UDP_KEY, {"number": 2, "traffic": Traffic(connections=3)}, None),
    ],
)
def test_server_is_silent_if_nearly_all_of_its_new_connections_have_no_data(key, counters, count):
    latest = history_of(service_state(key=key), service_state(server_state(**counters), key=key)).latest
    assert latest.silent_servers == ({at(1): count} if count else {})


# -- counters of the node and of removed servers -------------------------------------------------------------------------


@pytest.mark.parametrize(("counts_refusals", "expected"), [(True, [0, 3, 0, 11, 1]), (False, [0, 1, 0, 1, 1])])
def test_discarded_packets_have_a_time_only_after_an_increase(counts_refusals, expected):
    history, discarded, increased_at = ClientHistory(), [], []
    history.add(CountersRead((), discarded=8), 0, begins_period=True)
    for now, count in enumerate((8, 11, 11, 0, 1), 1):
        history.add(CountersRead((), counts_refusals=counts_refusals, discarded=count), now)
        discarded.append(history.discarded)
        increased_at.append(history.discarded_at)
    assert discarded == expected
    assert increased_at == [None, 2, 2, 2, 5]


def test_handshakes_of_a_server_add_up_across_removals_until_it_leaves_the_configuration():
    totals, present = HandshakeTotals(), [service_state(server_state(1, handshakes=HANDSHAKES), server_state(2))]
    for table in (present, [service_state(server_state(2))], present, []):
        totals.record(table, lambda _: True)
    assert totals.of(KEY, at(1), None) == times(HANDSHAKES, 2)
    assert totals.of(KEY, at(1), HANDSHAKES) == times(HANDSHAKES, 3)
    assert totals.of(KEY, at(2), None) is None
    totals.record(present, lambda _: False)
    assert totals.of(KEY, at(1), None) == HANDSHAKES
    assert totals.of(KEY, at(1), times(HANDSHAKES, 5)) == times(HANDSHAKES, 5)


@pytest.mark.parametrize(("errors", "silent"), [(0, None), (5, None), (6, 7)])
def test_udp_server_is_silent_if_most_of_its_packets_are_icmp_errors(errors, silent):
    def state(factor):
        traffic = Traffic(connections=7 * factor, packets_out=10 * factor, bytes_out=600 * factor)
        return service_state(server_state(1, traffic=traffic, icmp_errors=errors * factor), key=UDP_KEY, traffic=traffic)

    assert history_of(state(1), state(2)).latest.silent_servers.get(at(1)) == silent


@pytest.mark.parametrize(
    ("changes", "refused"),
    [
        ({}, 3),
        ({"scheduler": "dh"}, 3),
        ({"weight": 1, "overloaded": True}, 3),
        ({"weight": 1}, 0),
        ({"forwarded": 8}, 0),
        ({"scheduler": "wrr"}, 0),
        ({"flags": ("sh-fallback",)}, 0),
        ({"counts_refusals": True}, 0),
        ({"key": UDP_KEY}, 0),
    ],
)
def test_attempts_that_ipvs_hashes_to_an_unavailable_server_are_refused(changes, refused):
    case = {"scheduler": "sh", "flags": (), "weight": 0, "overloaded": False, "forwarded": 7, "key": KEY} | changes
    unavailable = server_state(2, overloaded=case["overloaded"])
    unavailable = replace(unavailable, server=replace(unavailable.server, weight=case["weight"]))
    idle = service_state(server_state(1), unavailable, key=case["key"])
    idle = replace(idle, service=replace(idle.service, scheduler=case["scheduler"], scheduler_flags=case["flags"]))
    history = ClientHistory()
    for now, clients in ((1, ClientOutcomes()), (6, ClientOutcomes(10, case["forwarded"], 7))):
        history.add(CountersRead((replace(idle, clients=clients),), counts_refusals=case.get("counts_refusals", False)), now)
    latest = history.services[case["key"]].latest
    assert latest.refused.get("no_destination", 0) == refused
    assert latest.attempts == 10 - refused
