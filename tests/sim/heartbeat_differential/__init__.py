"""Runs generated scenarios in the simulator with and without ``directors``, and compares the service that clients get.

    python -m tests.sim.heartbeat_differential 0-9999    prints each scenario that is worse with heartbeats, and a summary
    python -m tests.sim.heartbeat_differential 17        prints one scenario with both timelines

``generate`` draws a scenario, ``network`` builds it, ``measure`` runs it once, and ``compare`` judges two runs.
"""
