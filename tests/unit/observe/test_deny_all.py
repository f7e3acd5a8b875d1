"""Tests of the problem that is raised when all clients are denied."""

from __future__ import annotations

from msgspec.structs import replace

from relevo.model.problems import Kind, Level
from relevo.observe.health import verdict
from relevo.observe.snapshot import Snapshot
from tests.unit.observe.test_health import node, server, service


def denying(version: str) -> Snapshot:
    well = node(service(server(1)))
    return replace(well, balancer=replace(well.balancer, everybody_denied=(version,)))


def test_denying_all_clients_is_critical() -> None:
    (problem,) = verdict(denying("IPv4")).problems
    assert (problem.level, problem.kind) == (Level.CRITICAL, Kind.EVERYBODY_DENIED)
    assert str(problem) == "TCP 192.0.2.80:80 is blocking all clients: every IPv4 client is denied"


def test_denying_ip_version_without_services_is_ok() -> None:
    assert verdict(denying("IPv6")).level is Level.OK
