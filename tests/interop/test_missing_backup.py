"""A master detects that its keepalived backup cannot take over, and clears the problem when the backup is restarted."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from relevo.model.problem_kinds import Kind
from relevo.observe.health import health_of
from tests.conftest import program
from tests.interop.pair import Node, Pair
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.namespaces, pytest.mark.usefixtures("namespaces")]


@pytest.fixture(params=[False, True], ids=["ipv4", "ipv6"])
def pair(request: pytest.FixtureRequest) -> Iterator[Pair]:
    made = Pair(
        ("relevo", "keepalived"), version=3, interval=1, unicast=True, ipv6=request.param, keepalived=program("keepalived")
    )
    try:
        for node in reversed(made.nodes):
            made.start(node)
        made.wait_for_master(made.nodes[0])
        yield made
    finally:
        made.close()


def test_master_reports_that_keepalived_is_stopped_on_the_backup(pair: Pair) -> None:
    assert_problem_raised_and_cleared(pair, pair.stop, "no VRRP daemon is running on the peer", 20)


@pytest.mark.full
def test_master_reports_that_the_backup_host_is_down(pair: Pair) -> None:
    assert_problem_raised_and_cleared(pair, pair.crash, "host unreachable", 30)


def assert_problem_raised_and_cleared(pair: Pair, stop_backup: Callable[[Node], None], reason: str, limit_s: float) -> None:
    master, backup = pair.nodes

    def problems() -> list[tuple[Kind, str]]:
        return [(each.kind, each.reason) for each in health_of(pair.cluster.snapshot(master.host)).problems]

    assert problems() == []
    stop_backup(backup)
    wait_until(lambda: problems() == [(Kind.BACKUP_UNREACHABLE, reason)], limit_s, f"the master reports: {reason}")
    pair.revive(backup)
    wait_until(lambda: problems() == [], 20, "the problem is cleared")
    assert {each.restarts for each in pair.cluster.snapshot(master.host).workers} == {0}
