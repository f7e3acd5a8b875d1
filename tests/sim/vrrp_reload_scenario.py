"""Applies random reloads and events to a VRRP node, and compares the result with a new start."""

import random

from tests.sim.random_configurations import configuration
from tests.sim.scenario_model import RETRIED_S, SETTLED_S, Run, format_timeline, step

MAX_STEPS = 7


def describe_differences(outcome, expected):
    """Describe the differences between two outcomes."""
    return "; ".join(f"{key}: {outcome[key]} is not {expected[key]}" for key in outcome if outcome[key] != expected[key])


def run_scenario(seed):
    """Run one scenario and return its timeline; on failure, raise ``AssertionError`` with the timeline."""
    rng = random.Random(seed)
    run = Run(configuration(rng))
    timeline = [(0.0, run.configuration)]
    run.wait(rng.choice((0.0, 0.5, 4.5)))
    try:
        for _ in range(rng.randrange(1, MAX_STEPS)):
            name, act = step(rng, run)
            timeline.append((run.simulation.now, name))
            previous = run.configuration
            act(run)
            if run.configuration is not previous:
                timeline.append((run.simulation.now, run.configuration))
            run.check_operations()
            assert run.actual_local_addresses() == run.local_addresses, "a local address was removed"
        run.firewall(False)
        run.reject_vips(False)
        run.plane(True)
        run.wait(RETRIED_S if run.firewalled or run.refused else SETTLED_S)
        fresh = run.fresh()
        fresh.wait(SETTLED_S)
        assert run.outcome() == fresh.outcome(), describe_differences(run.outcome(), fresh.outcome())
        run.check_events()
        fresh.check_events()
        run.check_unchanged_reload()
        run.host.stop()
        run.wait(2.0)
        assert run.outcome()["addresses"] == {
            a for a in fresh.outcome()["addresses"] if (a[0], a[1]) in run.local_addresses or a[0] == "away"
        }, "after the stop"
        assert run.actual_local_addresses() == run.local_addresses, "the stop removed a local address"
        assert not run.outcome()["links"], "a macvlan is left after the stop"
        assert not run.outcome()["routes"], "a route is left after the stop"
    except Exception as error:
        raise AssertionError(f"seed {seed}: {error}\n{format_timeline(timeline)}") from error
    return timeline
