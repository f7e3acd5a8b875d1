"""Tests of certificate expiry problems."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from relevo.fsm.check import Result
from relevo.model.active_problem import Problem
from relevo.model.problem_kinds import Kind, Level
from relevo.model.reason import ReasonKind
from relevo.model.snapshot import CheckSnapshot, ServerSnapshot, Snapshot
from relevo.model.tls import Certificate
from relevo.node.balancer.inputs import ProbeFinished
from relevo.observe.balancer_snapshot import ServiceView
from relevo.observe.certificates import replacement_reason
from relevo.observe.health import health_of
from tests.unit.node.balancer.scenario import Scenario
from tests.unit.node.balancer.scenario import server as declared_server
from tests.unit.node.balancer.scenario import service as declared_service
from tests.unit.observe.snapshots import NOW, node, server, service

HOUR, DAY = 3600.0, 86400.0


def certificate(expires_in_s: float, lifetime_s: float = 90 * DAY, name: str = "shop.example.com") -> Certificate:
    """Return a certificate that expires in ``expires_in_s`` seconds."""
    return Certificate(
        name=name, fingerprint_sha256=f"{expires_in_s}", begins_at=NOW + expires_in_s - lifetime_s, ends_at=NOW + expires_in_s
    )


@pytest.mark.parametrize(
    ("lifetime_s", "renewed_s", "late_s"),
    [
        (398 * DAY, 14 * DAY + 1, 14 * DAY),
        (90 * DAY, 30 * DAY, 13.9 * DAY),
        (47 * DAY, 47 / 3 * DAY, 11.7 * DAY),
        (7 * DAY, 7 / 3 * DAY, 1.7 * DAY),
        (6 * HOUR, 2 * HOUR, 1.4 * HOUR),
    ],
    ids=["a year", "90 days", "47 days", "a week", "six hours"],
)
def test_certificate_is_reported_only_after_renewal_is_overdue(lifetime_s: float, renewed_s: float, late_s: float) -> None:
    assert replacement_reason(certificate(renewed_s, lifetime_s), NOW) is None
    assert replacement_reason(certificate(late_s, lifetime_s), NOW) is ReasonKind.CERTIFICATE_EXPIRES
    assert replacement_reason(certificate(0, lifetime_s), NOW) is ReasonKind.CERTIFICATE_EXPIRED
    assert replacement_reason(certificate(lifetime_s + 60, lifetime_s), NOW) is ReasonKind.CERTIFICATE_EARLY


def presenting(number: int, shown: Certificate | None, port: int = 80, **changes: Any) -> ServerSnapshot:
    """Return a server that presented a certificate to a check on ``port``."""
    check = CheckSnapshot(kind="SSL_GET", target=f"10.0.0.{number}:{port}", up=True, state="UP", certificate=shown)
    return server(number, checks=(check,), **changes)


def problems(snapshot: Snapshot) -> list[Problem]:
    listed = health_of(snapshot).problems
    assert {problem.kind for problem in listed} <= {Kind.CERTIFICATE_EXPIRY}
    return list(listed)


def test_certificates_with_same_name_are_one_problem() -> None:
    five_days = [presenting(number, certificate(5 * DAY + number % 2 * HOUR)) for number in range(1, 11)]
    (problem,) = problems(node(service(*five_days), service(*five_days[:3], port=443)))
    assert (problem.level, problem.subject) == (Level.WARNING, "certificate shop.example.com")
    assert problem.reason == (
        "expires on 2027-01-20 08:00 UTC; presented by 10.0.0.1:80, 10.0.0.2:80, 10.0.0.3:80, 10.0.0.4:80, 10.0.0.5:80, …"
    )
    assert (problem.since_at, problem.suggested_command) == (None, "relevo explain 10.0.0.1:80")


def test_expired_certificate_is_reported_separately_from_expiring_ones() -> None:
    servers = [presenting(1, certificate(5 * DAY)), presenting(2, certificate(-DAY)), presenting(3, certificate(80 * DAY))]
    both = problems(node(service(*servers)))
    assert [(problem.level, problem.reason, problem.since_at) for problem in both] == [
        (Level.CRITICAL, "expired on 2027-01-14 08:00 UTC; presented by 10.0.0.2:80", NOW - DAY),
        (Level.WARNING, "expires on 2027-01-20 08:00 UTC; presented by 10.0.0.1:80", None),
    ]


@pytest.mark.parametrize(
    ("shown", "level"),
    [
        (presenting(1, certificate(-DAY)), Level.CRITICAL),
        (presenting(1, certificate(91 * DAY)), Level.CRITICAL),
        (presenting(1, certificate(-DAY), port=8443), Level.WARNING),
        (presenting(1, certificate(-DAY), override="drain", weight=0), Level.WARNING),
        (presenting(1, certificate(-DAY), override="maint", in_plane=False), Level.WARNING),
    ],
    ids=["expired", "not valid yet", "check port only", "drained", "maintenance"],
)
def test_invalid_certificate_served_to_clients_is_critical(shown: ServerSnapshot, level: Level) -> None:
    (problem,) = problems(node(service(server(9), shown, replace(shown, address="10.0.0.8"))))
    assert problem.level is level


def test_local_certificate_is_only_a_warning() -> None:
    shown = node(web_certificate=certificate(-DAY, name="/etc/relevo/web.pem"))
    shown = replace(shown, balancer=replace(shown.balancer, certificates=(certificate(DAY, name="/etc/relevo/check.pem"),)))
    assert [(problem.level, str(problem), problem.suggested_command) for problem in problems(shown)] == [
        (Level.WARNING, "certificate /etc/relevo/web.pem must be replaced: expired on 2027-01-14 08:00 UTC", "relevo reload"),
        (Level.WARNING, "certificate /etc/relevo/check.pem must be replaced: expires on 2027-01-16 08:00 UTC", "relevo reload"),
    ]


def test_check_snapshot_has_presented_certificate() -> None:
    balancer = Scenario(declared_service(declared_server(1))).wait(12.0).host.balancer  # type: ignore[no-untyped-call]
    ((key, runner),) = balancer.services.checks.runners.items()
    runner.running = True
    shown = certificate(DAY)
    balancer.receive(ProbeFinished(key, Result(certificate=shown)), 13.0)
    (check,) = ServiceView(balancer, {}, 0.0).services()[0].servers[0].checks
    assert check.certificate is shown
