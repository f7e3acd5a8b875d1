"""The rate of new connections of a node."""

from __future__ import annotations

from relevo.model import Endpoint, Protocol, ServiceKey
from relevo.model.service_table import ServiceEntry, ServiceState, Traffic
from relevo.observe.connection_rate import MAX_AGE_S, ConnectionRate


def table(*counters: int) -> list[ServiceState]:
    keys = (ServiceKey(Protocol.TCP, Endpoint("192.0.2.80", port)) for port in range(80, 90))
    return [
        ServiceState(service=ServiceEntry(key=key), traffic=Traffic(connections=count))
        for count, key in zip(counters, keys, strict=False)
    ]


def rates(*readings: tuple[float, list[ServiceState]]) -> list[float | None]:
    rate, results = ConnectionRate(), []
    for now, observed in readings:
        rate.sample(observed, now)
        results.append(rate.per_s(now))
    return results


def test_increase_is_divided_by_the_time_between_readings() -> None:
    assert rates((0, table(9000, 0)), (5, table(9060, 40)), (15, table(9060, 40))) == [None, 20, 0]


def test_readings_in_quick_succession_cause_no_spike() -> None:
    assert rates((0, table(0)), (5, table(100)), (5.001, table(101)), (10, table(200))) == [None, 20, 20, 20]


def test_counter_reset_makes_the_rate_unknown_for_one_reading() -> None:
    assert rates((0, table(9000)), (5, table(30)), (10, table(130))) == [None, None, 20]


def test_added_and_removed_services_do_not_affect_the_others() -> None:
    assert rates((0, table(0)), (5, table(100, 9000)), (10, table(200))) == [None, 20, 20]


def test_rate_is_unknown_if_the_counters_cannot_be_read() -> None:
    rate = ConnectionRate()
    rate.sample(table(0), 0)
    rate.sample(table(100), 5)
    assert (rate.per_s(5 + MAX_AGE_S), rate.per_s(6 + MAX_AGE_S)) == (20, None)
