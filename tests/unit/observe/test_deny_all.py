"""Tests of the problem that is raised when all clients are denied."""

from __future__ import annotations

from msgspec.structs import replace

from relevo.model.problem_kinds import Kind, Level
from relevo.observe.health import health_of
from relevo.observe.snapshot import Snapshot
from tests.unit.observe.test_health import node, server, service


def denying(version: str) -> Snapshot:
    healthy = node(service(server(1)))
    return replace(healthy, balancer=replace(healthy.balancer, everybody_denied=(version,)))


def test_denying_all_clients_is_critical() -> None:
    (problem,) = health_of(denying("IPv4")).problems
    assert (problem.level, problem.kind) == (Level.CRITICAL, Kind.ALL_CLIENTS_DENIED)
    assert str(problem) == "TCP 192.0.2.80:80 is blocking all clients: every IPv4 client is denied"


def test_denying_ip_version_without_services_is_ok() -> None:
    assert health_of(denying("IPv6")).level is Level.OK
