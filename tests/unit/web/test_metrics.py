"""The metrics never contain duplicate series."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace
from prometheus_client.parser import text_string_to_metric_families

from relevo.model.certificate import Certificate
from relevo.observe.health import health_of
from relevo.observe.snapshot import CheckSnapshot, Snapshot
from relevo.web.metrics import exposition
from tests.unit.observe.test_health import EXPIRED, NOW, node, server, service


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
