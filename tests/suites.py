"""Divides the tests between ``make test`` and ``make e2e``. Every test belongs to exactly one suite."""

from __future__ import annotations

from functools import cache
from pathlib import Path
from typing import Final

TESTS: Final = Path(__file__).parent
LONG: Final = """
    sim/test_balancer_reload_equals_restart.py sim/test_ecmp_flows.py sim/test_heartbeat_vs_vrrp.py sim/test_random_scenarios.py
    sim/test_reload_equals_restart.py sim/test_reload_equals_restart_mutations.py sim/test_heartbeat.py sim/test_recorder.py
    sim/test_recommended_vs_keepalived.py
    unit/daemon/test_upgrade.py unit/lab/test_drill.py unit/scripts/test_run_changed.py test_proof.py
"""
"""Random simulations, drills and tests of the test tools. They need no server program, but exceed the time of ``make test``."""
SUITES: Final = {
    # make test. These tests open no sockets with fixed addresses, so they run in parallel without network namespaces.
    "core": "sim unit/config unit/docs unit/fsm unit/model unit/node unit/observe unit/reload unit/schedulers unit/scripts "
    "unit/wire",
    # make test.
    "host": ". netns/test_failover.py deployments/test_rules.py interop/command_lines",
    # make e2e. Tests with the marker "e2e" belong here too.
    "clusters": f"interop netns deployments/node_faults deployments/soak platforms releases system {LONG}",
    # make e2e. These tests start their own kernels, or need the initial network namespace.
    "outside": "uml test_package.py interop/test_track_process_vs_keepalived.py",
    # make e2e.
    "deployments": "deployments",
}
"""The paths of each suite. The longest matching path decides."""
MARKED_SUITE: Final = "clusters"


@cache
def suite_of(file: Path) -> str:
    matches = {path: suite for suite, paths in SUITES.items() for path in paths.split() if file.is_relative_to(TESTS / path)}
    return matches[max(matches, key=len)]


def may_have_tests(file: Path, suite: str) -> bool:
    """Return whether a file must be collected for a suite. Collecting all files would cost each process ten seconds."""
    if suite_of(file) == suite:
        return True
    return suite == MARKED_SUITE and "mark.e2e" in file.read_text(encoding="utf-8")
