"""ECMP across many directors: which connections survive through Maglev hashing, and which need connection sync."""

import pytest

from relevo.sim.ecmp_flows import Event, Fabric, run

FLOWS, LASTS_S = 20_000, 90.0
EVERYBODY = tuple(range(8))


@pytest.fixture(scope="module")
def fabric():
    return Fabric(50, 4093)


def outcome(fabric, *events):
    return run(fabric, [Event(0.0, "start", EVERYBODY), *events], FLOWS, LASTS_S, seed=1)


def test_director_failure_and_return_break_no_connection(fabric):
    became = outcome(fabric, Event(60.0, "dies", EVERYBODY[1:]), Event(120.0, "returns", EVERYBODY))
    assert became.moved["dies"] > became.crossings["dies"] / 8, "the router also moves the connections of other directors"
    assert not became.broken


def test_server_failure_does_not_move_clients_of_other_servers(fabric):
    down = frozenset((7,))
    for client in range(5000):
        before, after = fabric.server_of(client, frozenset()), fabric.server_of(client, down)
        assert after == before or before == 7


def test_only_fallback_connections_break_when_server_and_director_change_together(fabric):
    down = frozenset((7,))
    became = outcome(fabric, Event(30.0, "fails", EVERYBODY, down), Event(120.0, "both", EVERYBODY[:4]))
    share = became.broken["both"] / became.crossings["both"]
    assert 0 < share < 2 / 50, "only connections on a fallback server that the router moves may break"
    assert became.broken_synced["both"] < became.broken["both"] / 5


def test_same_seed_gives_same_result(fabric):
    event = Event(60.0, "dies", EVERYBODY[1:])
    assert outcome(fabric, event) == outcome(fabric, event)
