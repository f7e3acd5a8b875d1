"""ECMP across many directors: which connections survive through Maglev hashing, and which need connection sync."""

import pytest

from tests.sim.ecmp_flows import Event, Fabric, run

FLOWS, LASTS_S = 20_000, 90.0
ALL_DIRECTORS = tuple(range(8))


@pytest.fixture(scope="module")
def fabric():
    return Fabric(50, 4093)


def outcome(fabric, *events):
    return run(fabric, [Event(0.0, "start", ALL_DIRECTORS), *events], FLOWS, LASTS_S, seed=1)


def test_director_failure_and_return_break_no_connection(fabric):
    counts = outcome(fabric, Event(60.0, "dies", ALL_DIRECTORS[1:]), Event(120.0, "returns", ALL_DIRECTORS))
    assert counts.moved["dies"] > counts.open_at_event["dies"] / 8, "the router also moves the connections of other directors"
    assert not counts.broken


def test_server_failure_does_not_move_clients_of_other_servers(fabric):
    down = frozenset((7,))
    for client in range(5000):
        before, after = fabric.server_of(client, frozenset()), fabric.server_of(client, down)
        assert after == before or before == 7


def test_only_fallback_connections_break_when_server_and_director_change_together(fabric):
    down = frozenset((7,))
    counts = outcome(fabric, Event(30.0, "fails", ALL_DIRECTORS, down), Event(120.0, "both", ALL_DIRECTORS[:4]))
    share = counts.broken["both"] / counts.open_at_event["both"]
    assert 0 < share < 2 / 50, "only connections on a fallback server that the router moves may break"
    assert counts.broken_synced["both"] < counts.broken["both"] / 5


def test_same_seed_gives_same_result(fabric):
    event = Event(60.0, "dies", ALL_DIRECTORS[1:])
    assert outcome(fabric, event) == outcome(fabric, event)
