"""The metrics never contain duplicate series, and describe masters and backups correctly."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace
from prometheus_client.parser import text_string_to_metric_families

from relevo.model.certificate import Certificate
from relevo.model.service_table import SyncRole, SyncState
from relevo.observe.health import health_of
from relevo.observe.snapshot import CheckSnapshot, Snapshot, Usage, VrrpSnapshot
from relevo.web.metrics import exposition
from tests.unit.observe.test_health import BEHIND, EXPIRED, NOW, instance, node, server, service


def samples(snapshot: Snapshot, name: str) -> list[tuple[dict[str, str], float]]:
    """Return the series of a metric, with their values."""
    families = text_string_to_metric_families(exposition(snapshot, keepalived=False).decode())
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
        ({"level": "warning", "kind": "certificate_ends", "subject": "certificate shop.example.com"}, 1.0)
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


@pytest.mark.parametrize(("state", "role", "standby"), [("MASTER", SyncRole.BACKUP, [0, 1]), ("BACKUP", SyncRole.MASTER, [1, 0])])
def test_standby_follows_the_vip_or_else_the_sync_role(state: str, role: SyncRole, standby: list[int]) -> None:
    services = replace(service(server(1)), address="192.0.2.80"), replace(service(server(1)), address="0.0.0.0", mark=7)
    shown = node(*services, balancer={"sync": SyncState(roles=(role,))})
    shown = replace(shown, director=VrrpSnapshot(instances=(instance(state=state),)))
    assert [value for _, value in samples(shown, "relevo_service_standby")] == standby


def test_check_statistics_are_exported_and_an_unknown_duration_has_no_series() -> None:
    checks = tuple(CheckSnapshot(kind="TCP_CHECK", target="x", up=True, state="up", duration_s=took) for took in (2.5, 0.1, None))
    shown = node(service(server(1, checks=checks, failed_checks=83, state_changes=2, downtime_s=9.5), server(2, checks=())))
    names = "check_duration_seconds", "checks_failed_total", "state_changes_total", "downtime_seconds_total"
    assert [[value for _, value in samples(shown, f"relevo_server_{name}")] for name in names] == [
        [2.5],
        [83, 0],
        [2, 0],
        [9.5, 0],
    ]


def test_names_limits_and_replies_have_a_series_only_if_they_exist() -> None:
    named = server(1, display_name='a"\nb', usage=Usage(used=3, peak=4, limit=8), expected_share=0.25, forwarding="DR")
    shown = node(service(named, server(2, usage=Usage(used=1, peak=1)), packets_in=7))
    usage = {"connections": Usage(used=4, peak=5), "descriptors": Usage(used=9, peak=9, limit=1024)}
    shown = replace(shown, balancer=replace(shown.balancer, plane="ebpf", usage=usage))
    assert [series["server_name"] for series, _ in samples(shown, "relevo_server_info")] == ['a"\nb']
    expected = {
        "service_info": [],
        "server_connections_used": [3],
        "server_connections_limit": [8],
        "server_expected_share_ratio": [0.25],
        "service_incoming_packets_total": [7],
        "service_outgoing_packets_total": [],
        "resource_used": [4, 9],
        "resource_limit": [1024],
    }
    assert {name: [value for _, value in samples(shown, f"relevo_{name}")] for name in expected} == expected
