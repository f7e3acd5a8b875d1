"""A verified reload ends before its fixed watch only if all its effects are known."""

import pytest
from msgspec.structs import replace

from relevo.config import compile_text
from relevo.model.readiness import CheckedPort
from relevo.reload.reload_phases import Symbol
from tests.unit.observe.snapshots import node, router
from tests.unit.reload.reloads import watch_of

TEXT = """
global_defs { router_id a }
vrrp_script S { TCP_CHECK { connect_port 80 } }
vrrp_instance VI_1 { interface eth0 \n virtual_router_id 51 \n virtual_ipaddress { 192.0.2.80/24 } \n track_script { S } }
"""
NEW_VIP = ("192.0.2.80/24", "192.0.2.80/24 \n 192.0.2.81/24")
UNICAST = TEXT.replace("interface eth0", "interface eth0 \n unicast_peer { 192.0.2.2 }")
BALANCER = TEXT + "virtual_server 192.0.2.80 80 { protocol TCP \n real_server 10.0.0.1 80 { weight 1 } }"
MASTER, BACKUP = node(**router()), node(**router(state="BACKUP"))
CLOSED_PORT = (CheckedPort("tcp 192.0.2.81:80", "192.0.2.81", False, "a rule drops its clients"),)


def seconds_until_verified(edit=NEW_VIP, *, text=TEXT, before=MASTER, after=None, has_results=True, **options):
    previous, new = (compile_text(each, "file").configuration for each in (text, text.replace(*edit)))
    assert previous != new
    watch = watch_of(before, previous, new, 0.0)
    verdicts = (watch.judge(after or before, float(second), has_results=has_results, **options) for second in range(60))
    return next(second for second, verdict in enumerate(verdicts) if verdict.symbol is Symbol.PASSED)


@pytest.mark.parametrize(
    ("text", "edit", "seconds"),
    [
        (TEXT, NEW_VIP, 0),
        (TEXT, ("connect_port 80", "connect_port 81"), 0),
        (TEXT, ("router_id a", "router_id a \n notification_email { ops@example.com }"), 0),
        (TEXT, ("virtual_router_id 51", "virtual_router_id 52"), 8),
        (TEXT, ("interface eth0", "interface eth1"), 8),
        (TEXT, ("{ S }", "{ S weight 10 }"), 8),
        (UNICAST, NEW_VIP, 8),
        (BALANCER, NEW_VIP, 8),
    ],
    ids=["VIP", "check", "alerts", "VRID", "interface", "weight", "VIP with unicast", "virtual server"],
)
def test_only_a_change_with_local_effects_is_verified_at_once(text, edit, seconds):
    assert seconds_until_verified(edit, text=text) == seconds


@pytest.mark.parametrize(
    "doubt",
    [{"has_results": False}, {"after": replace(MASTER, checked_ports=CLOSED_PORT)}, {"after": node(**router(priority=90))}],
    ids=["no results", "closed port", "other priority"],
)
def test_any_doubt_needs_the_whole_watch(doubt):
    assert seconds_until_verified(**doubt) == 8


def test_backup_without_evidence_keeps_the_master_under_watch():
    assert seconds_until_verified(before=BACKUP, has_results=False) == 2
    assert seconds_until_verified(before=BACKUP, has_results=False, is_on_all_nodes=True) == 8
    assert seconds_until_verified(before=BACKUP, is_on_all_nodes=True) == 0
