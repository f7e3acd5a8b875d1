"""The metrics never contain duplicate series, and describe masters and backups correctly."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace
from prometheus_client.parser import text_string_to_metric_families

from relevo.model.plane_state import SyncRole, SyncState
from relevo.model.snapshot import CheckSnapshot, Snapshot, TrackerSnapshot, Usage, VrrpSnapshot
from relevo.model.tls import Certificate
from relevo.observe.health import health_of
from relevo.web.prometheus_metrics import exposition
from tests.unit.observe.snapshots import BEHIND, EXPIRED, NOW, REFUSED, instance, node, router, server, service

UNKNOWN = TrackerSnapshot(kind="script", name="new", weight=0)


def samples(snapshot: Snapshot, name: str) -> list[tuple[dict[str, str], float]]:
    """Return the series of a metric, with their values."""
    families = text_string_to_metric_families(exposition(snapshot, keepalived=True).decode())
    return [(sample.labels, sample.value) for family in families for sample in family.samples if sample.name == name]


def presenting(number: int, certificate: Certificate, **changes: Any) -> Any:
    check = CheckSnapshot(kind="SSL_GET", target="x", up=True, state="UP", certificate=certificate)
    return server(number, checks=(check,), **changes)


def test_certificate_on_many_servers_is_one_series() -> None:
    own = Certificate(name="/etc/relevo/web.pem", fingerprint_sha256="cd", begins_at=NOW, ends_at=NOW + 1)
    servers = [presenting(number, EXPIRED) for number in range(1, 11)]
    assert samples(node(service(*servers), web_certificate=own), "relevo_certificate_expiry_timestamp_seconds") == [
        ({"use": "web", "name": "/etc/relevo/web.pem", "fingerprint_sha256": "cd"}, NOW + 1),
        ({"use": "server", "name": "shop.example.com", "fingerprint_sha256": "ab"}, NOW - 1),
    ]


def test_two_problems_of_one_subject_are_one_series() -> None:
    """Prometheus reports a duplicate series as a scrape error."""
    soon = replace(EXPIRED, ends_at=NOW + 60)
    shown = node(service(presenting(1, EXPIRED, in_plane=False), presenting(2, soon)))
    assert len(health_of(shown).problems) == 2
    assert samples(shown, "relevo_problem") == [
        ({"level": "warning", "kind": "certificate_expiry", "subject": "certificate shop.example.com"}, 1.0)
    ]


@pytest.mark.parametrize(
    ("sync", "value"),
    [
        (SyncState(roles=(SyncRole.MASTER,), in_sync=False), 1),
        (SyncState(roles=(SyncRole.BACKUP,), in_sync=True), 1),
        (SyncState(roles=(SyncRole.BACKUP,), in_sync=False), 0),
        (SyncState(roles=tuple(SyncRole), in_sync=False, directors=(BEHIND,)), 0),
    ],
)
def test_only_a_node_that_may_be_missing_connections_is_out_of_sync(sync: SyncState, value: int) -> None:
    assert samples(node(balancer={"sync": sync}), "relevo_sync_in_sync") == [({}, value)]
    assert samples(node(balancer={"sync": sync}), "relevo_sync_bidirectional") == [({}, len(sync.roles) == 2)]


@pytest.mark.parametrize(("state", "role", "standby"), [("MASTER", SyncRole.BACKUP, [0, 1]), ("BACKUP", SyncRole.MASTER, [1, 0])])
def test_standby_follows_the_vip_or_else_the_sync_role(state: str, role: SyncRole, standby: list[int]) -> None:
    services = replace(service(server(1)), address="192.0.2.80"), replace(service(server(1)), address="0.0.0.0", mark=7)
    shown = node(*services, balancer={"sync": SyncState(roles=(role,))})
    shown = replace(shown, vrrp=VrrpSnapshot(instances=(instance(state=state),)))
    assert [value for _, value in samples(shown, "relevo_service_standby")] == standby


def test_unknown_value_has_no_series_and_a_failure_is_zero() -> None:
    checks = [replace(REFUSED, up=took != 0.1, duration_s=took) for took in (None, 0.1, 2.5000004)]
    named = server(1, display_name='a"\nb', usage=Usage(used=3, peak=4, limit=8), expected_share=0.25, forwarding="DR")
    others = server(2, usage=Usage(used=1, peak=1), checks=checks), server(3, up=False)
    usage = {"connections": Usage(used=4, peak=5), "descriptors": Usage(used=9, peak=9, limit=1024)}
    balancer = {"usage": usage, "plane_error": "gone", "sync": SyncState(roles=tuple(SyncRole))}
    shown = node(service(named, *others, packets_in=7), balancer=balancer, reload_error="line 3", **router(trackers=(UNKNOWN,)))
    assert [series["server_name"] for series, _ in samples(shown, "relevo_server_info")] == ['a"\nb']
    expected = {
        "server_connections_used": [3], "server_connections_limit": [8], "server_expected_share_ratio": [0.25], "check_up": [0],
        "server_check_duration_seconds": [2.5], "service_incoming_packets_total": [7], "resource_used": [4, 9], "plane_up": [0],
        "resource_limit": [1024], "sync_bidirectional": [1], "config_last_reload_successful": [0], "problems": [1, 2],
    }  # fmt: skip
    absent = "service_info", "service_outgoing_packets_total", "tracker_value", "sync_in_sync", "bgp_up"
    expected |= {name: [] for name in absent}
    assert {name: [value for _, value in samples(shown, f"relevo_{name}")] for name in expected} == expected
    replied = node(service(server(1, forwarding="TUN", bytes_out=1), server(2), packets_out=2, mark=26))
    ((series, value),) = samples(replied, "relevo_service_outgoing_packets_total")
    assert (series["local_mark"], value) == ("0x0000001A", 2)
    assert samples(replace(shown, balancer=replace(shown.balancer, plane="proxy")), "relevo_service_incoming_packets_total") == []


def test_check_for_another_role_counts_only_on_a_server_that_is_out_of_service() -> None:
    other_role = replace(REFUSED, other_role=True)
    with_two_blocks = server(1, checks=(other_role, replace(REFUSED, up=True)))
    standby = server(2, up=False, standby=True, checks=(other_role,))
    assert [value for _, value in samples(node(service(with_two_blocks, standby)), "relevo_check_up")] == [1, 0]


@pytest.mark.parametrize(
    ("state", "master", "number", "known"),
    [("INIT", "m", 0, 0), ("BACKUP", "", 1, 0), ("BACKUP", "m", 1, 1), ("LEAVING", "", 2, 0), ("FAULT", "m", 3, 1)],
)
def test_vrrp_state_and_scripts_of_a_node_that_is_not_master(state: str, master: str, number: int, known: int) -> None:
    trackers = replace(UNKNOWN, name="failed", value=0), UNKNOWN
    excluded = {"addresses": ("::1/128",), "devices": ("lo",), "advertised": 0, "interface_description": "vmac"}
    shown = node(**router(state=state, master_address=master, trackers=trackers, **excluded))
    names = "relevo_vrrp_state relevo_vrrp_master relevo_vrrp_master_known keepalived_exporter_check_script_status"
    values = [value for name in (*names.split(), "keepalived_script_status") for _, value in samples(shown, name)]
    assert values == [*(n == number for n in range(4)), 0, known, 0, 0, 0]
    states = samples(shown, "keepalived_vrrp_state") + samples(shown, "keepalived_vrrp_excluded_state")
    assert [(each["intf"], each["ip_address"], value) for each, value in states] == [("vmac", "", number), ("lo", "::1", number)]


def test_backup_servers_have_their_own_series() -> None:
    shown = node(
        service(server(1), server(2, backup=True, standby=True)),
        service(server(3, backup=True), port=81, uses_backup_servers=True),
    )
    assert [value for _, value in samples(shown, "relevo_service_on_backups")] == [0, 1]
    assert [(labels["remote_address"], value) for labels, value in samples(shown, "relevo_server_standby")] == [("10.0.0.2", 1)]
