"""Tests for every machine's table: consistency of the table, and a walk through all of its pairs."""

from itertools import product

import pytest

from relevo.errors import ImpossibleTransition
from relevo.fsm.base import diagram, find_rule


class Recording(dict):
    """A transition table that notes which pairs a machine looks up."""

    def __init__(self, table):
        super().__init__(table)
        self.seen = []

    def get(self, pair, default=None):
        self.seen.append(pair)
        return super().get(pair, default)


def walk(monkeypatch, kind, reach, feed):
    """Bring a machine of this ``kind`` into each state, give it each symbol, and compare what follows with the table.

    ``reach`` maps a state to a function that makes a machine there; ``feed`` gives a machine a symbol. Every pair of the
    table must be met; every absent pair must raise.
    """
    table = Recording(kind.TRANSITIONS)
    monkeypatch.setattr(kind, "TRANSITIONS", table)
    met = set()
    for state, symbol in product(reach, symbols_of(table)):
        machine = reach[state]()
        assert machine.state is state
        if (state, symbol) in table:
            feed(machine, symbol)
            assert table.seen[-1] == (state, symbol)
            assert machine.state in table[state, symbol].targets, f"{state} on {symbol}"
            met.add((state, symbol))
        else:
            with pytest.raises(ImpossibleTransition, match=f"no transition from {state} on {symbol}"):
                feed(machine, symbol)
    assert met == set(table)


def force(machine, timer, now=1000.0):
    """Let ``timer`` fire, whether or not the machine would have set it."""
    machine._timers.clear()
    machine._timers.set(timer, now)
    return machine.expire(now)


def symbols_of(table):
    """All symbols of a machine, also those that its table does not list."""
    return type(next(iter(table))[1])


def assert_sound(kind, start, states):
    """Assert that ``states`` are all reachable, that absent pairs raise and that the diagram shows each change."""
    table = kind.TRANSITIONS
    assert reachable(table, start) == set(states)
    for pair in set(product(states, symbols_of(table))) - set(table):
        with pytest.raises(ImpossibleTransition):
            find_rule(table, *pair, "test")
    drawn = {tuple(line.split(":")[0].split(" --> ")) for line in diagram(table, "test").splitlines() if " --> " in line}
    changes = {(state.name, target.name) for (state, _), rule in table.items() for target in rule.targets if target is not state}
    assert {(state.strip(), target) for state, target in drawn} == changes


def reachable(table, start):
    """States that can follow ``start``, and those."""
    found, fresh = set(start), set(start)
    while fresh:
        fresh = {t for (state, _), rule in table.items() if state in fresh for t in rule.targets} - found
        found |= fresh
    return found
