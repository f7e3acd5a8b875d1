"""``backup_real_server``: when the backup servers replace the primary ones, and how that is reported."""

import pytest

from relevo.fsm.events import FailoverChanged, QuorumChanged
from relevo.model import ServerMode, ServerOverride
from relevo.node.balancer.inputs import UseOverrides
from tests.recordings import decisions, segments
from tests.unit.node.balancer.fallback_servers import Host, configuration
from tests.unit.node.balancer.scenario import NAME, at

SORRY = "sorry_server 10.0.0.9 80"


@pytest.mark.parametrize("start", ["", "alpha", "inhibit_on_failure"])
@pytest.mark.parametrize(
    ("settings", "failed", "expected"),
    [
        ("", "12", "3"),
        ("", "123", "45"),
        (SORRY, "1234", "5"),
        (SORRY, "12345", "9"),
        ("failover_threshold 33", "1", "45"),
        ("failover_threshold 34", "1", "23"),
        ("failover_threshold 50", "1245", "3"),
        ("quorum 2", "12", "3"),
        (f"quorum 2\n{SORRY}", "12", "45"),
    ],
)
def test_backup_servers_take_over_at_the_threshold_and_before_the_sorry_server(start, settings, failed, expected):
    host = Host(f"{start}\n{settings}")
    assert [host.serving(failed), host.serving(), host.serving(failed)] == [expected, "123", expected]


def test_start_with_alpha_is_no_failover_and_quorum_counts_only_primary_servers():
    host = Host("alpha")
    for failed in ("", "123", ""):
        host.serving(failed)
    assert decisions(segments(balancer=host.recording), FailoverChanged, QuorumChanged) == [
        FailoverChanged(NAME, uses_backups=False, has_quorum=False),
        QuorumChanged(NAME, up=True, weight=1),
        QuorumChanged(NAME, up=False, weight=0, uses_backups=True),
        FailoverChanged(NAME, uses_backups=True, has_quorum=False),
        QuorumChanged(NAME, up=True, weight=1),
        FailoverChanged(NAME, uses_backups=False, has_quorum=True),
    ]


def test_max_unavailable_counts_only_primary_servers():
    host = Host("max_unavailable 34%")
    assert [host.serving("45"), host.serving("145"), host.serving("1245")] == ["123", "23", "23"]


def test_last_primary_server_keeps_its_connections_when_it_is_drained():
    host = Host()
    host.balancer.receive(UseOverrides((ServerOverride(NAME, str(at(3)), ServerMode.DRAIN),)), 0.0)
    assert host.serving("12") == "45"
    assert at(3) in {entry.endpoint for entry in host.balancer.table.desired()[0].servers}


def test_reload_starts_and_ends_a_failover_as_planned():
    host = Host()
    host.serving("1")
    for backups, expected in (((4,), "4"), ((), "23")):
        changed = configuration("failover_threshold 1", backups)
        assert host.plan(changed) == host.configure(changed)
        assert host.serving("1") == expected
