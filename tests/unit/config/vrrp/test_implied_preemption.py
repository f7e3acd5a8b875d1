"""``directors`` and ``lvs_sync_key`` imply the preemption settings without which they would lose service or connections."""

import pytest

from relevo.fsm.preemption import Preemption, PreemptionWait
from tests.unit.config.compile_shortcuts import BODY, instance

DIRECTORS = "global_defs {\ndirectors 10.0.0.1 10.0.0.2\n}\n"
TRACKERS = "vrrp_script disk {\nscript /bin/true\n}\ntrack_file load {\nfile /run/load\n}\n"
WEIGHTED = "track_script {\ndisk weight -10\n}"
SERVICE = f"virtual_server 192.0.2.1 80 {BODY}"


@pytest.mark.parametrize(
    ("above", "body", "is_implied"),
    [
        (DIRECTORS, f"nopreempt\n{WEIGHTED}", True),
        ("", f"nopreempt\n{WEIGHTED}", False),
        (DIRECTORS, WEIGHTED, False),
        (DIRECTORS, "nopreempt\ntrack_script {\ndisk\n}", False),
        (DIRECTORS, "nopreempt\ntrack_file {\nload weight 2\n}", False),
    ],
)
def test_weighted_tracker_causes_a_failover_despite_nopreempt_with_directors(above, body, is_implied):
    assert instance(body, above=above + TRACKERS).preempt_failing_master is is_implied


def preemption(settings, service=SERVICE):
    return Preemption(instance("", service, above=f"global_defs {{\nlvs_sync_daemon eth0 VI\n{settings}\n}}\n"))


def waiting(backup, priority, now):
    backup.evaluate("10.0.0.2", priority, now)
    return backup.waiting


def test_backup_with_a_sync_key_waits_for_the_connections_of_a_working_master_only():
    backup = preemption("lvs_sync_key file:/etc/key")
    assert [waiting(backup, 90, now) for now in (0, 59, 60)] == [*2 * [PreemptionWait.CONNECTIONS], None]
    backup.reset()
    assert [waiting(backup, priority, 70) for priority in (90, 80)] == [PreemptionWait.CONNECTIONS, None]


@pytest.mark.parametrize(
    ("settings", "service"),
    [("", SERVICE), ("lvs_sync_key file:/etc/key", ""), ("lvs_sync_key file:/k\ndata_plane proxy", SERVICE)],
)
def test_backup_that_cannot_become_synced_does_not_wait(settings, service):
    assert waiting(preemption(settings, service), 90, 0) is None
