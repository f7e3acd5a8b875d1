"""Connections through many directors: what the table keeps together, and what only synchronisation does."""

import pytest

from relevo.sim.ecmp_flows import Event, Fabric, run

FLOWS, LASTS_S = 20_000, 90.0
EVERYBODY = tuple(range(8))


@pytest.fixture(scope="module")
def fabric():
    return Fabric(50, 4093)


def outcome(fabric, *events):
    return run(fabric, [Event(0.0, "start", EVERYBODY), *events], FLOWS, LASTS_S, seed=1)


def test_directors_that_come_and_go_break_nothing(fabric):
    became = outcome(fabric, Event(60.0, "dies", EVERYBODY[1:]), Event(120.0, "returns", EVERYBODY))
    assert became.moved["dies"] > became.crossings["dies"] / 8, "the router moves connections of others too"
    assert not became.broken


def test_a_server_that_fails_moves_no_client_of_another(fabric):
    down = frozenset((7,))
    for client in range(5000):
        before, after = fabric.server_of(client, frozenset()), fabric.server_of(client, down)
        assert after == before or before == 7


def test_only_connections_of_the_stand_in_break_when_server_and_director_change_together(fabric):
    down = frozenset((7,))
    became = outcome(fabric, Event(30.0, "fails", EVERYBODY, down), Event(120.0, "both", EVERYBODY[:4]))
    share = became.broken["both"] / became.crossings["both"]
    assert 0 < share < 2 / 50, "those that another server had taken over, and the router moves"
    assert became.broken_synced["both"] < became.broken["both"] / 5


def test_it_can_be_repeated(fabric):
    event = Event(60.0, "dies", EVERYBODY[1:])
    assert outcome(fabric, event) == outcome(fabric, event)
